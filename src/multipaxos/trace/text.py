"""Formats the messages, links and values of a trace for people."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from multipaxos.machines import pipelines

LENGTH_MAX = 40
"""Longer values are truncated in compact output."""
ARGUMENTS_MAX = 6
"""The number of a command's arguments shown in compact output."""
PIPELINED_MAX = 4
"""The number of a pipeline's commands shown in compact output."""
REASON_LENGTH_MAX = 200
NOTHING = "0."
"""How a trace writes :data:`composable_paxos.LOWEST`, which means no proposal."""

_IN_THE_NAME = ("type", "proposal_id")
_BYTE = re.compile(r"\\U0010ff([89a-f][0-9a-f])")
"""A character that stands for a byte: see :mod:`multipaxos.machines.texts`."""


def printable(value: str, *, length_max: int | None = None) -> str:
    """
    Return *value* with control and non-printing characters escaped.

    A value longer than *length_max* is truncated, and its full length is shown.
    """
    shown = value if length_max is None else value[:length_max]
    escaped = shown if shown.isprintable() else "".join(map(_escaped, shown))
    return escaped if len(shown) == len(value) else f"{escaped}... ({len(value)} characters)"


def _escaped(character: str) -> str:
    return character if character.isprintable() else character.encode("unicode_escape").decode()


def quoted(value: object, *, length_max: int | None = LENGTH_MAX) -> str:
    """Return *value* escaped and in quotes, or ``no value`` for None."""
    if value is None:
        return "no value"
    shown = _BYTE.sub(r"\\x\1", printable(str(value), length_max=length_max))
    if length_max is not None and len(str(value)) > length_max:
        shown, dots, length = shown.rpartition("...")
        return f'"{shown}"{dots}{length}'
    return f'"{shown}"'


def describe_state(state: Any, *, length_max: int | None = LENGTH_MAX) -> str:
    """Describe a state machine's plain *state*: ``"hello"``, or ``a "1", b "2"``."""
    match state:
        case None | str():
            return quoted(state, length_max=length_max)
        case dict():
            held = [
                f"{printable(key)} {describe_state(state[key], length_max=length_max)}"
                for key in sorted(state)
            ]
            return ", ".join(held) or "no key"
        case _:
            return printable(str(state), length_max=length_max)


def describe_link(link: Any, *, length_max: int | None = LENGTH_MAX) -> str:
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
        case {"command": ["PIPELINE" | "READS" | "TRANSACTION", *_] as words}:
            commands = pipelines.commands_of(tuple(words))
            told = commands if length_max is None else commands[:PIPELINED_MAX]
            shown = (_describe_command(each, length_max) for each in told)
            rest = [f"... ({len(commands)} commands)"] * (len(told) < len(commands))
            return " | ".join((*shown, *rest))
        case {"command": [str(), *_] as words}:
            return _describe_command(words, length_max)
        case _:
            return printable(str(update), length_max=length_max)


def describe_change(command: Sequence[Any]) -> str | None:
    """Return how *command* changes a chain's members or rules: ``add D``; None if it does not."""
    match command:
        case ["MULTIPAXOS", "MEMBERS", "ADD", _, uid, *_]:
            said = f"add {uid}"
        case ["MULTIPAXOS", "MEMBERS", "REPLACE", _, old, uid, *_]:
            said = f"replace {old} by {uid}"
        case ["MULTIPAXOS", "MEMBERS", "REMOVE", _, uid]:
            said = f"remove {uid}"
        case ["MULTIPAXOS", "NAME", uid, _, before]:
            said = f"{uid} is a member{' anew' if before else ''}"
        case ["MULTIPAXOS", "RULES", "SET", _, rule, value]:
            said = f"the rule {rule} is {value}"
        case ["MULTIPAXOS", "BEGIN", *words]:
            uids = [str(word).partition(":")[0] for word in words if "=" not in str(word)]
            said = f"the members are {', '.join(uids)}"
        case _:
            return None
    return printable(said)


def _describe_command(command: Sequence[Any], length_max: int | None) -> str:
    change = describe_change(command)
    if change is not None:
        return change
    match command:
        case ["SET", value]:
            return quoted(value, length_max=length_max)
        case ["GET"]:
            return "a read"
        case [name, *arguments]:
            told = arguments if length_max is None else arguments[:ARGUMENTS_MAX]
            shown = (quoted(argument, length_max=length_max) for argument in told)
            rest = [f"... ({len(arguments)} arguments)"] * (len(told) < len(arguments))
            return " ".join((printable(str(name)), *shown, *rest))
        case _:
            return printable(str(command), length_max=length_max)


def describe_message(message: Mapping[str, Any]) -> str:
    """Return the plain *message* in the words of the paper: ``Accept 2.A  "hello"``."""
    return "  ".join(filter(None, (message_name(message), message_content(message))))


def message_name(message: Mapping[str, Any]) -> str:
    """Return the name of the plain *message*: ``Accept 2.A``."""
    name = printable(str(message["type"]))
    return f"{name} {_number(message['proposal_id'])}" if "proposal_id" in message else name


def _number(proposal_id: Any) -> str:
    return printable(str(proposal_id), length_max=LENGTH_MAX)


def message_content(  # noqa: C901, PLR0911 - one case per message
    message: Mapping[str, Any], say: Callable[[Any], str] = describe_link
) -> str:
    """Describe the content of the plain *message*, using *say* for links."""
    match message["type"]:
        case "Promise" if message["accepted_id"] == NOTHING:
            return "nothing accepted"
        case "Promise":
            return f"accepted {_number(message['accepted_id'])} {say(message['accepted_value'])}"
        case "Accept" | "Accepted" if message["value"] is not None:
            return say(message["value"])
        case "Nack":
            return f"promised {_number(message['promised_id'])}"
        case "CatchUp":
            return f"value {describe_state(message['snapshot']['value'])}"
        case "Decided":
            return links_in_words([link["number"] for link in message["links"]])
        case "SnapshotPart" | "FetchPart":
            return f"{message['number']} of the state at link {message['at']}"
        case "Forward":
            return say({"type": "Updates", "updates": message["updates"]})
        case "Answered":
            return f"{_describe_read(message['result'])} as of link {message['link']}"
        case "IAmAt":
            return describe_place(message)
        case "Prepare" | "Accept" | "Accepted" | "Sync" | "WhereAreYou":
            return ""
        case _:
            named = ((name, value) for name, value in message.items() if name not in _IN_THE_NAME)
            return ", ".join(f"{printable(name)} {_field(value, say)}" for name, value in named)


def _field(value: Any, say: Callable[[Any], str]) -> str:
    """Describe the plain *value* of a field in a message that has no wording of its own."""
    match value:
        case {"type": "Updates" | "NewMaster" | "Founding" | "Nothing"}:
            return say(value)
        case {"type": "Update"}:
            return say({"type": "Updates", "updates": [value]})
        case {"type": "DecidedLink"}:
            return links_in_words([value["number"]])
        case {"type": "Snapshot"}:
            return describe_state(value["value"])
        case list():
            shown = [_field(item, say) for item in value[:ARGUMENTS_MAX]]
            return f"[{', '.join(shown + ['...'] * (len(shown) < len(value)))}]"
        case _:
            return printable(str(value), length_max=LENGTH_MAX)


def links_in_words(numbers: Sequence[Any]) -> str:
    """Describe the consecutive link *numbers*: ``link 3``, or ``links 3 to 5``."""
    if not numbers:
        return "no links"
    first, last = numbers[0], numbers[-1]
    return f"link {first}" if first == last else f"links {first} to {last}"


def describe_result(result: Any) -> str:
    """Describe a command's plain *result*; a mere acknowledgement gives an empty string."""
    match result:
        case None | True:
            return ""
        case False:
            return "not done"
        case {"text": text}:
            return printable(str(text), length_max=LENGTH_MAX)
        case list():
            items = ("nothing" if item is None else describe_result(item) for item in result)
            return f"[{', '.join(items)}]"
        case int():
            return str(result)
        case _:
            return quoted(result)


def _describe_read(result: Any) -> str:
    # For a read, None is a real result and must be shown.
    return quoted(result) if result is None or isinstance(result, str) else describe_result(result)


def describe_place(message: Mapping[str, Any]) -> str:
    """Describe the sender's position in an ``IAmAt``, and any vote of the receiver's it reports."""
    if message["newborn"]:
        return "new too"
    if not message.get("release"):
        return f"may have voted on link {message['may_have_voted_on']}"
    heard = message["heard"]
    of_yours = (
        "" if heard is None else f", heard of your vote {_number(heard[1])} on link {heard[0]}"
    )
    return f"at link {message['may_have_voted_on']}{of_yours}"


def why_refused(fields: Mapping[str, Any]) -> str:
    """Return only the reason from the *fields* of a ``refused`` event."""
    return printable(str(fields["text"]).partition(": ")[2])


def describe_refusal(
    fields: Mapping[str, Any],
    describe: Callable[[Mapping[str, Any]], str] = describe_message,
) -> str:
    """Describe the ``refused`` event with these *fields*."""
    message, sender = describe(fields["message"]), printable(str(fields["sender"]))
    return f"refuses {message} of {sender}: {why_refused(fields)}"


def describe_strange_datagram(fields: Mapping[str, Any]) -> str:
    """Describe the ``datagram refused`` event with these *fields*."""
    reason = printable(str(fields["reason"]), length_max=REASON_LENGTH_MAX)
    return f"dropped traffic with {printable(str(fields['address']))}: {reason}"


def how_resolved(fields: Mapping[str, Any]) -> str:
    """Describe how the server of a ``resolved`` event learned what was chosen."""
    if fields["acceptors"]:
        return f"accepted by {', '.join(printable(str(uid)) for uid in fields['acceptors'])}"
    # A server that is told that the proposal it accepted was chosen counts no votes.
    return f"told that {_number(fields['proposal_id'])} was chosen"
