"""Formats links, states and proposal numbers for the messages of invariant violations."""

from collections.abc import Callable

from composable_paxos import LOWEST, ProposalID
from multipaxos.chain.links import Updates
from multipaxos.machines.keyspace.databases import split_database, split_qualified_key
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command, Failure, Result, State
from multipaxos.trace.descriptions.values import describe_link, describe_state, printable, quoted
from multipaxos.trace.plain import plain


def format_link(link: object) -> str:
    """Describe *link* from its JSON ("plain") form, as traces do: ``"hello"``."""
    return describe_link(plain(link))


def format_differing_links(first: object, second: object) -> tuple[str, str]:
    """Describe two different links in enough detail to tell them apart."""
    formatters: tuple[Callable[[object], str], ...] = (
        format_link,
        _format_with_request_ids,
        _format_with_time,
        lambda link: str(plain(link)),
    )
    pairs = [(formatter(first), formatter(second)) for formatter in formatters]
    for first_text, second_text in pairs:
        if first_text != second_text:
            return first_text, second_text
    return pairs[0]


def format_command(command: Command) -> str:
    """Format *command* with its arguments in quotes: ``SET "x"``."""
    (name, *arguments), database = split_database(command)
    where = f" in database {database}" if database else ""
    return " ".join((printable(name), *(quoted(argument) for argument in arguments))) + where


def format_result(result: Result) -> str:
    """Describe the result of a command."""
    match result:
        case None:
            return "nothing"
        case bool():
            return "done" if result else "not done"
        case Failure(text=text):
            return printable(text)
        case tuple():
            return f"[{', '.join(map(format_result, result))}]"
        case str():
            return quoted(result)
        case _:
            return str(result)


def format_state(state: State) -> str:
    """Describe a state machine's state: ``"hello"``, or ``a "1", b "2"``."""
    return describe_state(plain(state))


def format_differing_states(first: State, second: State) -> tuple[str, str]:
    """Describe two different states; for dictionaries, only the keys that differ."""
    if isinstance(first, Map) and isinstance(second, Map) and first != second:
        keys = {key for key in (*first, *second) if first.get(key) != second.get(key)}
        first = Map({_format_key(key): first.get(key) for key in keys})
        second = Map({_format_key(key): second.get(key) for key in keys})
    return format_state(first), format_state(second)


def format_upper_bound(proposal_id: ProposalID, noun: str) -> str:
    """Describe the highest vote: ``no promise above 2.A`` (server A's proposal number 2)."""
    return f"no {noun} at all" if proposal_id == LOWEST else f"no {noun} above {proposal_id}"


def _format_with_request_ids(link: object) -> str:
    if not isinstance(link, Updates):
        return format_link(link)
    requests = ", ".join(str(update.request_id) for update in link.updates)
    return f"{format_link(link)} of request {requests}"


def _format_with_time(link: object) -> str:
    if not isinstance(link, Updates):
        return format_link(link)
    elapsed_microseconds = link.passed
    seconds = elapsed_microseconds / 1e6
    return f"{format_link(link)} with {seconds:.3f} s since the link before"


def _format_key(stored_key: object) -> object:
    if not isinstance(stored_key, str):
        return stored_key
    database, key = split_qualified_key(stored_key)
    return f"{key} in database {database}" if database else key
