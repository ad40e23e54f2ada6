"""
The trace schema: the kinds of events, their fields, and validation.

docs/reference/formats.md introduces the schema. Readers can rely on it: :func:`check_event`
rejects missing fields, extra fields and wrong types.

Notes for a tool that reads traces:

- The header ``trace`` is repeated after each restart.
- Real servers give messages no ``id``. To pair their events, match equal messages, oldest first.
- A request that one server has ``refused`` may still be applied by another.
- A ``pipeline``, ``reads`` or ``transaction`` is one operation. Its arguments give each command's
  number of words, and then those words. Commands without a request id get a client ``coalesced-…``.
- A lease's ``seconds`` are on the server's clock, but ``from`` and ``until`` are trace times.
- To count votes, use the latest ``members``, or else the header's ``servers``. ``quorums`` in
  ``about`` overrides the quorum sizes. An ``Accepted`` may omit its value.
- A command that is refused at once, because no majority answers, does not appear.
- ``resolved`` has no ``acceptors`` if the server was told which proposal won.
- Events that depend on a save follow its ``saved``. A timer's ``after`` counts from the start of
  the event that set it.
- If writing fails, the trace ends and the server continues.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from math import isfinite
from typing import Any, TypeAlias

from composable_paxos import ProposalID
from multipaxos.chain.events import Reason
from multipaxos.chain.links import DecidedLink, Outcome, RequestID
from multipaxos.errors import MultipaxosError
from multipaxos.machines.charter import Charter
from multipaxos.trace.events import VERSION, TraceEvent
from multipaxos.trace.quorums import quorums_from_header
from multipaxos.trace.unplain import TRACED_VALUE, parse_message, unplain

_Check: TypeAlias = Callable[[object], bool]

ENGINES = ("server", "simulation", "scenario", "exploration")
"""What writes traces: a real server, a random or a scripted simulation, or the model checker."""
STATUSES = ("ok", "refused", "unknown")
DISK_FAULTS = ("full", "mended", "lost writes", "torn write", "failing")

_MESSAGE = {
    "sender": "uid",
    "receiver": "uid",
    "chain": "text",
    "instance": "count",  # A link's number.
    "id?": "count",
    "message": "message",
}
_CALL = {"client": "text", "request": "request", "operation": "text", "arguments": "list"}
_PROTOCOL_EVENT = {"instance": "count", "text": "text"}

KINDS: Mapping[str, Mapping[str, str]] = {
    "trace": {
        "version": "count",
        "engine": "engine",
        "cluster": "text",
        "servers": "uids",
        "clock": "text",
        "about": "object",  # Metadata of the run.
    },
    # A server's I/O and life cycle.
    "sent": _MESSAGE,
    "delivered": _MESSAGE,
    "saved": {
        "chain": "text",
        "instance": "count",
        "promised": "proposal",
        "accepted": "proposal",
        "value": "value",
        "votes_from": "count",  # The first link on which the server may vote.
        "decided": "decided",
    },
    "timer set": {"timer": "text", "after": "seconds"},
    "timer cancelled": {"timer": "text"},
    "timer fired": {"timer": "text"},
    "answered": {"request": "request", "outcome": "outcome"},
    "started": {"memory": "boolean"},  # Whether the server has a saved state.
    "stopped": {},
    "halted": {"reason": "text"},
    "datagram refused": {"reason": "text", "address": "text"},
    # What clients do.
    "called": _CALL,
    "returned": {
        **_CALL,
        "status": "status",
        "result": "plain",
        "link": "count or none",
        "reason": "text",
    },
    # Protocol events.
    "promised": {**_PROTOCOL_EVENT, "proposal_id": "proposal", "accepted_id": "proposal"},
    "accepted": {
        **_PROTOCOL_EVENT,
        "proposal_id": "proposal",
        "value": "value",
        "was_early?": "boolean",
    },
    # A pipelined vote, cast before the previous link is decided.
    "accepted early": {
        **_PROTOCOL_EVENT,
        "proposal_id": "proposal",
        "after": "text",
        "value": "value",
    },
    "refused": {
        **_PROTOCOL_EVENT,
        "sender": "uid",
        "message": "message",
        "reason": "text",
        "promised_id?": "proposal",
        "master?": "uid or none",
        "votes_from?": "count",
        "chain?": "text",
        "links?": "count",  # How many links a snapshot would skip.
        "asked?": "count",  # The link that the message is about.
    },
    # The server has counted a quorum of acceptances.
    "resolved": {
        **_PROTOCOL_EVENT,
        "link": "value",
        "proposal_id": "proposal",
        "acceptors": "uids",
    },
    "learned": {**_PROTOCOL_EVENT, "link": "value", "told_by": "uid"},
    "caught up": {**_PROTOCOL_EVENT, "value": "plain"},
    "round lost": {**_PROTOCOL_EVENT, "proposal_id": "proposal", "promised_id": "proposal"},
    # The server completes another server's stalled proposal.
    "takeover": {**_PROTOCOL_EVENT, "accepted_id": "proposal"},
    "forwarded": {**_PROTOCOL_EVENT, "request_id": "request", "master": "uid"},
    "lease began": {
        **_PROTOCOL_EVENT,
        "lease": "text",
        "seconds": "seconds",
        "from": "seconds",
        "until": "seconds",
    },
    "lease ended": {**_PROTOCOL_EVENT, "lease": "text"},
    # The server honours another server's lease.
    "foreign lease": {
        **_PROTOCOL_EVENT,
        "master": "uid",
        "seconds": "seconds",
        "from": "seconds",
        "until": "seconds",
    },
    "waiting": {**_PROTOCOL_EVENT, "waits_for": "uids"},
    # The founders have bootstrapped a new chain.
    "founded": {**_PROTOCOL_EVENT, "founders": "list"},
    "rejoined": {**_PROTOCOL_EVENT, "votes_from": "count"},
    "members": {**_PROTOCOL_EVENT, "charter": "charter"},
    # The disk was rolled back and may lack votes. The witness is the server that revealed this.
    "forgot": {**_PROTOCOL_EVENT, "witness": "uid", "voted": "count"},
    # The server's state has diverged from that of the others.
    "differs": {**_PROTOCOL_EVENT, "others": "uids"},
    # Events from engines that see all servers, such as the simulator.
    "chosen": {
        "instance": "count",
        "proposal_id": "proposal",
        "value": "value",
        "acceptors": "uids",
    },
    "dropped": {**_MESSAGE, "reason": "text"},
    "duplicated": _MESSAGE,
    "crashed": {},
    "wiped": {},
    "paused": {},
    "resumed": {},
    "clock rate": {"rate": "seconds"},
    "disk": {"fault": "disk fault"},
    "wires": {"blocked": "pairs"},  # The network paths that are blocked.
    "violated": {
        "name": "text",
        "link": "count or none",
        "explanation": "text",
        "text": "text",
    },
}
"""The fields of each kind and the type of each field; a field with a ``?`` may be missing."""


EMPTY_TRACE_ERROR = "the trace is empty"


class TraceError(MultipaxosError, ValueError):
    """The input is not a valid trace of this version; the message says where and why."""


REFUSAL_FIELDS: Mapping[str, str] = {
    Reason.PROMISED: "promised_id",
    Reason.LEASE: "master",
    Reason.NUMBER_ONE: "master",  # Proposal number 1 is reserved for the master.
    Reason.VOTES_FROM: "votes_from",
    Reason.OTHER_CHAIN: "chain",
    Reason.OTHER_FOUNDING: "chain",  # A snapshot comes with a different bootstrap link.
    Reason.TOO_FAR: "links",
    Reason.BEHIND: "asked",
    Reason.AHEAD: "asked",
}
"""The extra field that each refusal reason requires; other reasons have none."""


def check_event(event: TraceEvent) -> None:
    """Raise TraceError unless *event* matches the schema."""
    if not _is_number(event.seconds):
        raise TraceError("an event's time must be a number of seconds")
    if not all(isinstance(name, str) for name in (event.server, event.kind)):
        raise TraceError("an event's server and kind must be strings")
    if event.kind not in KINDS:
        raise TraceError(f"{event.kind!r} is not a kind of event")
    fields = KINDS[event.kind]
    matched_count = 0
    for name, field_type in fields.items():
        key = name.removesuffix("?")
        if key not in event.fields:
            if key == name:
                raise TraceError(f"{event.kind!r} without its field {key!r}")
            continue
        matched_count += 1
        check, expected = _CHECKS[field_type]
        if not check(event.fields[key]):
            raise TraceError(f"field {key!r} of {event.kind!r} is not {expected}")
    if matched_count < len(event.fields):
        unknown_fields = [name for name in event.fields if not {name, f"{name}?"} & fields.keys()]
        raise TraceError(f"{event.kind!r} has no field {unknown_fields[0]!r}")
    if event.kind in _CONSTRAINTS:
        _CONSTRAINTS[event.kind](event.fields)


def _check_quorums(fields: Mapping[str, Any]) -> None:
    if not fields["servers"]:
        raise TraceError("the header lists no servers")
    try:
        quorums_from_header(fields)
    except ValueError as error:
        raise TraceError(f"the header's quorums are invalid: {error}") from error


def _check_refusal(fields: Mapping[str, Any]) -> None:
    reason = fields["reason"]
    required_field = REFUSAL_FIELDS.get(reason)
    if required_field is not None and required_field not in fields:
        raise TraceError(f"'refused' for {reason!r} without its field {required_field!r}")
    if reason == Reason.PROMISED and "proposal_id" not in fields["message"]:
        raise TraceError(f"'refused' for {reason!r} is about a message without a proposal")


_CONSTRAINTS = {"refused": _check_refusal, "trace": _check_quorums}
"""The checks between the fields of an event, by kind."""


def check_trace(events: Iterable[TraceEvent]) -> Iterator[TraceEvent]:
    """
    Validate and yield *events*; the first must be a header.

    Raises TraceError with the position of the invalid event, counted from 1.
    """
    line_number = 0
    for line_number, event in enumerate(events, start=1):
        try:
            check_next_event(event, is_first=line_number == 1)
        except TraceError as error:
            raise TraceError(f"line {line_number}: {error}") from error
        yield event
    if line_number == 0:
        raise TraceError(EMPTY_TRACE_ERROR)


def check_next_event(event: TraceEvent, *, is_first: bool) -> None:
    """Raise TraceError unless *event* may come next; the first must be a header of this version."""
    if event.kind == "trace":
        version = event.fields.get("version")
        if version != VERSION or isinstance(version, bool):
            raise TraceError(
                f"it is a trace of version {version!r}; this program reads version {VERSION}"
            )
    elif is_first:
        raise TraceError("a trace begins with an event of kind 'trace', which says its version")
    check_event(event)


# -------------------------------------------------------------------------------------- field types


def _is_number(value: object) -> bool:
    # Python's JSON parser accepts NaN and Infinity, which would break comparisons.
    return isinstance(value, int | float) and not isinstance(value, bool) and isfinite(value)


def _is_count(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0


def _parses(parse: Callable[..., object], *hint: Any) -> _Check:
    def check(value: object) -> bool:
        try:
            parse(value, *hint)
        except ValueError:
            return False
        return True

    return check


# unplain(value, type) converts plain JSON data to that type.
_CHECKS: Mapping[str, tuple[_Check, str]] = {
    "boolean": (lambda value: isinstance(value, bool), "true or false"),
    "charter": (_parses(unplain, Charter), "the members and rules of a chain"),
    "count": (_is_count, "a whole number, 0 or more"),
    "count or none": (lambda value: value is None or _is_count(value), "a whole number or null"),
    "decided": (_parses(unplain, tuple[DecidedLink, ...]), "a list of decided links"),
    "disk fault": (lambda value: value in DISK_FAULTS, f"one of {', '.join(DISK_FAULTS)}"),
    "engine": (lambda value: value in ENGINES, f"one of {', '.join(ENGINES)}"),
    "list": (lambda value: isinstance(value, list | tuple), "a list"),
    "message": (_parses(parse_message), "a message of the protocol"),
    "object": (lambda value: isinstance(value, dict), "an object"),
    "outcome": (_parses(unplain, Outcome), "an outcome"),
    "pairs": (_parses(unplain, tuple[tuple[str, str], ...]), "a list of pairs of names"),
    "plain": (lambda _: True, "anything"),
    "proposal": (_parses(unplain, ProposalID), "a proposal, as in 2.A"),
    "request": (_parses(unplain, RequestID), "a request, as in client/7"),
    "seconds": (_is_number, "a number"),
    "status": (lambda value: value in STATUSES, f"one of {', '.join(STATUSES)}"),
    "text": (lambda value: isinstance(value, str), "a text"),
    "uid": (lambda value: isinstance(value, str), "a server's name"),
    "uid or none": (lambda value: value is None or isinstance(value, str), "a name or null"),
    "uids": (_parses(unplain, tuple[str, ...]), "a list of names"),
    "value": (_parses(unplain, TRACED_VALUE), "a link"),
}
"""The field types: each one's check, and its description in error messages."""
