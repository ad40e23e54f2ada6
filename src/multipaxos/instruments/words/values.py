"""Formats names, numbers, values and times, with length limits: a trace may hold anything."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from multipaxos.trace import describe_link, describe_state, printable, quoted
from multipaxos.trace.text import NOTHING, describe_change

NAME_LENGTH_MAX = 24
REQUEST_LENGTH_MAX = 48
VALUE_LENGTH_MAX = 40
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


def name(uid: object) -> str:
    """Return the name of a server, a client or a chain, safe to show."""
    return printable(str(uid), length_max=NAME_LENGTH_MAX)


def brief_name(uid: object) -> str:
    """Return the compact form of a server's or client's name."""
    return printable(str(uid), length_max=BRIEF_NAME_MAX)


def request_name(request_id: object) -> str:
    """Return a request id, safe to show and usually long enough to keep its sequence number."""
    return printable(str(request_id), length_max=REQUEST_LENGTH_MAX)


def number(proposal_id: object) -> str:
    """Return a proposal number, safe to show, or ``nothing`` for the lowest."""
    return "nothing" if proposal_id == NOTHING else name(proposal_id)


def phrase(words: Sequence[str]) -> str:
    """Return *words* as one phrase: ``A, B and C``."""
    return words[0] if len(words) == 1 else f"{', '.join(words[:-1])} and {words[-1]}"


def joined(uids: Collection[object]) -> str:
    """Return names as one phrase: ``A, B and C``."""
    shown = [name(uid) for uid in list(uids)[:NAMES_MAX]]
    if len(uids) > NAMES_MAX:
        shown.append(f"{len(uids) - NAMES_MAX} more")
    return phrase(shown) if shown else "nobody"


def value(link: Any) -> str:  # noqa: PLR0911 - one case per kind
    """Describe a link, or a bare role's value: ``"x"``, ``A as master for 2 s``."""
    match link:
        case None:
            return "an unstated value"
        case str():
            return quoted(link, length_max=VALUE_LENGTH_MAX)
        case {"type": "NewMaster", "uid": uid, "lease_seconds": seconds}:
            return f"{name(uid)} as master for {seconds:g} s"
        case {"type": "Nothing"}:
            return "nothing (a no-op link)"
        case {"type": "Founding", "chain_id": chain_id}:
            return f"the founding of chain {name(chain_id)}"
        case {"type": "Updates", "updates": [*updates]} if len(updates) > UPDATES_MAX:
            first = describe_link({"type": "Updates", "updates": updates[:UPDATES_MAX]})
            return clipped(first, LINK_LENGTH_MAX) + f", ... ({len(updates)} updates)"
        case _:
            return clipped(describe_link(link, length_max=VALUE_LENGTH_MAX), LINK_LENGTH_MAX)


def decided(link: Any) -> str:
    """Describe a decided link, where ``nothing`` needs no explanation."""
    return "nothing" if link == {"type": "Nothing"} else value(link)


def brief(link: Any) -> str:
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


def state(plain_state: Any) -> str:
    """Return the state of a state machine, shortened."""
    return clipped(describe_state(plain_state), LINK_LENGTH_MAX)


def acceptance(proposal_id: object, link: Any) -> str:
    """Describe an acceptance: ``2.A with "x"``, or ``nothing``."""
    if proposal_id == NOTHING:
        return "nothing"
    return f"{number(proposal_id)} with {value(link)}"


def votes_in_words(saved: Mapping[str, Any], *, none: str) -> str:
    """Return what a *saved* state has promised and accepted in its link; *none* if nothing."""
    promised, accepted = saved["promised"], saved["accepted"]
    if promised == NOTHING:
        return none
    return f"promised {number(promised)}, accepted {acceptance(accepted, saved['value'])}"


def founders_in_words(fields: Mapping[str, Any]) -> str:
    """List the founders in the *fields* of a ``founded`` event, without their births."""
    return joined(
        [one[0] if isinstance(one, list | tuple) and one else one for one in fields["founders"]]
    )


def call(fields: Mapping[str, Any], *, length_max: int = VALUE_LENGTH_MAX) -> str:
    """Return what a client asks for: ``set "hello"``."""
    arguments = list(fields["arguments"])
    change = describe_change([str(fields["operation"]).upper(), *arguments])
    if change is not None:
        return clipped(change, LINK_LENGTH_MAX)
    shown = [quoted(item, length_max=length_max) for item in arguments[:UPDATES_MAX]]
    rest = [f"... ({len(arguments)} arguments)"] * (len(arguments) > UPDATES_MAX)
    return clipped(" ".join([name(fields["operation"]), *shown, *rest]), LINK_LENGTH_MAX)


def duration(seconds: float) -> str:
    """Format a duration: ``5.0 ms``, ``9.80 s``."""
    if abs(seconds) < 1:
        return f"{seconds * 1000:.1f} ms"
    return f"{seconds:.2f} s"


def text(said: object, length_max: int = SENTENCE_LENGTH_MAX) -> str:
    """Return text from a trace, escaped and truncated."""
    return printable(str(said), length_max=length_max)


def counted(count: int, noun: str) -> str:
    """Return *count* with *noun* in the right number: ``1 link``, ``2 links``."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def clipped(said: str, length_max: int) -> str:
    """Truncate *said* to *length_max* characters."""
    return said if len(said) <= length_max else f"{said[: length_max - 3]}..."
