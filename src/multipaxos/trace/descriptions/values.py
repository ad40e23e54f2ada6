"""
Formats the names, numbers, values and times in a trace for display.

Values come in their plain (JSON) form. A trace may contain anything, so they are escaped and
truncated.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from multipaxos.machines import pipelines
from multipaxos.machines.keyspace.databases import split_database, split_qualified_key
from multipaxos.machines.texts import BASE64_PREFIX, as_text, byte_length, is_base64

NAME_LENGTH_MAX = 24
REQUEST_LENGTH_MAX = 48
LINK_LENGTH_MAX = 120
SENTENCE_LENGTH_MAX = 400
PARAGRAPH_LENGTH_MAX = 1500
NAMES_MAX = 9
"""The number of servers listed; the rest are only counted."""
UPDATES_MAX = 3
"""The number of a link's updates listed; the rest are only counted."""

BRIEF_NAME_MAX = 16
BRIEF_VALUE_MAX = 24
BRIEF_CHAIN_MAX = 8
"""Length limits for compact output, such as diagrams."""

VALUE_LENGTH_MAX = 40
"""Longer values are truncated in compact output."""
ARGUMENTS_MAX = 6
"""The number of a command's arguments shown in compact output."""
PIPELINED_MAX = 4
"""The number of a pipeline's commands shown in compact output."""
NO_PROPOSAL = "0."
"""How a trace writes :data:`composable_paxos.LOWEST`, which means no proposal."""

_BYTE = re.compile(r"\\U0010ff([89a-f][0-9a-f])")
"""An escaped character that encodes a raw byte: see :mod:`multipaxos.machines.texts`."""


def printable(value: str, *, length_max: int | None = None) -> str:
    """
    Return *value* with control and non-printing characters escaped.

    A value longer than *length_max* is truncated, and its full length is shown.
    """
    prefix = value if length_max is None else value[:length_max]
    escaped = prefix if prefix.isprintable() else "".join(map(_escape, prefix))
    if len(prefix) == len(value):
        return escaped
    return f"{escaped}... ({len(value)} characters)"


def _escape(character: str) -> str:
    return character if character.isprintable() else character.encode("unicode_escape").decode()


def quoted(value: object, *, length_max: int | None = VALUE_LENGTH_MAX) -> str:
    """Return *value* escaped and in quotes, or ``no value`` for None."""
    if value is None:
        return "no value"
    database, text = split_qualified_key(str(value))
    if database:
        return f"{quoted(text, length_max=length_max)} in database {database}"
    length = len(text)
    if is_base64(text):
        length = byte_length(text)
        # Decoding all of a long value would slow down a server that prints it.
        encoded_length_max = length_max and len(BASE64_PREFIX) + 8 * length_max
        text = as_text(text[:encoded_length_max])
    escaped = _BYTE.sub(r"\\x\1", printable(text[:length_max]))
    if text[:length_max] != text:
        return f'"{escaped}"... ({length} characters)'
    return f'"{escaped}"'


def describe_state(state: Any, *, length_max: int | None = VALUE_LENGTH_MAX) -> str:
    """Describe a state machine's plain *state*: ``"hello"``, or ``a "1", b "2"``."""
    match state:
        case None | str():
            return quoted(state, length_max=length_max)
        case dict():
            entries = [
                f"{printable(key)} {describe_state(state[key], length_max=length_max)}"
                for key in sorted(state)
            ]
            return ", ".join(entries) or "no key"
        case _:
            return printable(str(state), length_max=length_max)


def describe_link(link: Any, *, length_max: int | None = VALUE_LENGTH_MAX) -> str:
    """Describe the plain *link*: ``"hello"``, or ``A is master for 2 s``."""
    match link:
        case {"type": "Updates", "updates": [*updates]}:
            return ", ".join(_describe_update(update, length_max) for update in updates)
        case {"type": "NewMaster", "uid": uid, "lease_seconds": seconds}:
            return f"{printable(str(uid))} is master for {seconds:g} s"
        case {"type": "Founding", "chain_id": chain_id, "machine_kind": kind}:
            return f"a new chain: {printable(str(kind))} {printable(str(chain_id))}"
        case {"type": "Nothing"}:
            return "nothing"
        case _:
            return printable(str(link), length_max=length_max)


def _describe_update(update: Any, length_max: int | None) -> str:
    match update:
        # These internal commands each wrap a list of a client's commands.
        case {"command": ["PIPELINE" | "READS" | "TRANSACTION", *_] as arguments}:
            commands = pipelines.commands_of(tuple(arguments))
            listed = commands if length_max is None else commands[:PIPELINED_MAX]
            formatted = [_describe_command(command, length_max) for command in listed]
            if len(listed) < len(commands):
                formatted.append(f"... ({len(commands)} commands)")
            return " | ".join(formatted)
        case {"command": [str(), *_] as arguments}:
            return _describe_command(arguments, length_max)
        case _:
            return printable(str(update), length_max=length_max)


def describe_reconfiguration(command: Sequence[Any]) -> str | None:
    """Describe a change of the members or shared settings (``add D``); None for other commands."""
    match command:
        case ["MULTIPAXOS", "MEMBERS", "ADD", _, uid, *_]:
            description = f"add {uid}"
        case ["MULTIPAXOS", "MEMBERS", "REPLACE", _, old, uid, *_]:
            description = f"replace {old} by {uid}"
        case ["MULTIPAXOS", "MEMBERS", "REMOVE", _, uid]:
            description = f"remove {uid}"
        case ["MULTIPAXOS", "NAME", uid, _, old_incarnation]:  # Admits a server's incarnation.
            description = f"{uid} is a member"
            if old_incarnation:
                description += " anew"
        case ["MULTIPAXOS", "RULES", "SET", _, rule, value]:
            description = f"the rule {rule} is {value}"
        case ["MULTIPAXOS", "BEGIN", *arguments]:
            uids = [
                str(argument).partition(":")[0]
                for argument in arguments
                if "=" not in str(argument)
            ]
            description = f"the members are {', '.join(uids)}"
        case _:
            return None
    return printable(description)


def _describe_command(command: Sequence[Any], length_max: int | None) -> str:
    change = describe_reconfiguration(command)
    if change is not None:
        return change
    if command:
        _, database = split_database((str(command[-1]),))
        if database:
            return f"{_describe_command(command[:-1], length_max)} in database {database}"
    match command:
        case ["SET", value] | ["SET", "", value]:  # The value that has no key.
            return quoted(value, length_max=length_max)
        case ["GET"]:
            return "a read"
        case [name, *arguments]:
            listed = arguments if length_max is None else arguments[:ARGUMENTS_MAX]
            formatted = [quoted(argument, length_max=length_max) for argument in listed]
            if len(listed) < len(arguments):
                formatted.append(f"... ({len(arguments)} arguments)")
            return " ".join((printable(str(name)), *formatted))
        case _:
            return printable(str(command), length_max=length_max)


def describe_link_range(numbers: Sequence[Any]) -> str:
    """Describe the consecutive link *numbers*: ``link 3``, or ``links 3 to 5``."""
    if not numbers:
        return "no links"
    first = numbers[0]
    last = numbers[-1]
    return f"link {first}" if first == last else f"links {first} to {last}"


def describe_result(result: Any) -> str:
    """Describe a command's plain *result*; a mere acknowledgement gives an empty string."""
    match result:
        case None | True:
            return ""
        case False:
            return "not done"
        case {"text": text}:
            return printable(str(text), length_max=VALUE_LENGTH_MAX)
        case list():
            items = []
            for item in result:
                if item is None:
                    items.append("nothing")
                else:
                    items.append(describe_result(item))
            return f"[{', '.join(items)}]"
        case int():
            return str(result)
        case _:
            return quoted(result)


def format_name(uid: object) -> str:
    """Return the name of a server, a client or a chain, safe to show."""
    return printable(str(uid), length_max=NAME_LENGTH_MAX)


def brief_name(uid: object) -> str:
    """Return the compact form of a server's or client's name."""
    return printable(str(uid), length_max=BRIEF_NAME_MAX)


def request_name(request_id: object) -> str:
    """Return a request id, safe to show and usually long enough to keep its sequence number."""
    return printable(str(request_id), length_max=REQUEST_LENGTH_MAX)


def format_proposal(proposal_id: object) -> str:
    """Return a proposal number, safe to show, or ``nothing`` for the lowest."""
    return "nothing" if proposal_id == NO_PROPOSAL else format_name(proposal_id)


def join_with_and(words: Sequence[str]) -> str:
    """Return *words* as one phrase: ``A, B and C``."""
    if len(words) == 1:
        return words[0]
    return f"{', '.join(words[:-1])} and {words[-1]}"


def join_names(uids: Collection[object]) -> str:
    """Return names as one phrase: ``A, B and C``."""
    names = [format_name(uid) for uid in list(uids)[:NAMES_MAX]]
    if len(uids) > NAMES_MAX:
        names.append(f"{len(uids) - NAMES_MAX} more")
    return join_with_and(names) if names else "nobody"


def join_names_with_has_or_have(uids: Collection[str]) -> str:
    """Return names in order, as the subject of a sentence: ``A has``, ``A and B have``."""
    verb = "has" if len(uids) == 1 else "have"
    return f"{join_names(sorted(uids))} {verb}"


def describe_value(link: Any) -> str:  # noqa: PLR0911 - one case per kind
    """Describe a link, or a value of single-decree Paxos: ``"x"``, ``A as master for 2 s``."""
    match link:
        case None:
            return "an unstated value"
        case str():
            return quoted(link, length_max=VALUE_LENGTH_MAX)
        case {"type": "NewMaster", "uid": uid, "lease_seconds": seconds}:
            return f"{format_name(uid)} as master for {seconds:g} s"
        case {"type": "Nothing"}:
            return "nothing (a no-op link)"
        case {"type": "Founding", "chain_id": chain_id}:
            return f"the founding of chain {format_name(chain_id)}"
        case {"type": "Updates", "updates": [*updates]} if len(updates) > UPDATES_MAX:
            first = describe_link({"type": "Updates", "updates": updates[:UPDATES_MAX]})
            return truncate(first, LINK_LENGTH_MAX) + f", ... ({len(updates)} updates)"
        case _:
            return truncate(describe_link(link, length_max=VALUE_LENGTH_MAX), LINK_LENGTH_MAX)


def describe_decided(link: Any) -> str:
    """Describe a decided link, where ``nothing`` needs no explanation."""
    return "nothing" if link == {"type": "Nothing"} else describe_value(link)


def brief_link(link: Any) -> str:
    """Describe a link compactly: ``"x"``, ``master A``."""
    match link:
        case {"type": "NewMaster", "uid": uid}:
            return f"master {brief_name(uid)}"
        case str():
            return quoted(link, length_max=BRIEF_VALUE_MAX)
        case {"type": "Founding", "chain_id": chain_id}:
            return f"chain {printable(str(chain_id)[:BRIEF_CHAIN_MAX])}"
        case _:
            return describe_link(link, length_max=BRIEF_VALUE_MAX)


def brief_state(plain_state: Any) -> str:
    """Return the state of a state machine, shortened."""
    return truncate(describe_state(plain_state), LINK_LENGTH_MAX)


def describe_acceptance(proposal_id: object, link: Any) -> str:
    """Describe an acceptance: ``2.A with "x"`` (server A's proposal number 2), or ``nothing``."""
    if proposal_id == NO_PROPOSAL:
        return "nothing"
    return f"{format_proposal(proposal_id)} with {describe_value(link)}"


def describe_call(fields: Mapping[str, Any], *, length_max: int = VALUE_LENGTH_MAX) -> str:
    """Describe the client request in a trace event's *fields*: ``set "hello"``."""
    arguments = list(fields["arguments"])
    change = describe_reconfiguration([str(fields["operation"]).upper(), *arguments])
    if change is not None:
        return truncate(change, LINK_LENGTH_MAX)
    formatted = [quoted(item, length_max=length_max) for item in arguments[:UPDATES_MAX]]
    if len(arguments) > UPDATES_MAX:
        formatted.append(f"... ({len(arguments)} arguments)")
    description = " ".join([format_name(fields["operation"]), *formatted])
    return truncate(description, LINK_LENGTH_MAX)


def safe_text(raw: object, length_max: int = SENTENCE_LENGTH_MAX) -> str:
    """Return text from a trace, escaped and truncated."""
    return printable(str(raw), length_max=length_max)


def pluralize(count: int, noun: str) -> str:
    """Return *count* with *noun* in the singular or plural: ``1 link``, ``2,000 links``."""
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def truncate(string: str, length_max: int) -> str:
    """Truncate *string* to *length_max* characters."""
    return string if len(string) <= length_max else f"{string[: length_max - 3]}..."
