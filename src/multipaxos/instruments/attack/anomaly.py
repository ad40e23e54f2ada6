"""Checks the calls of lin-kv with the simulator's checker, and says what was impossible."""

import math
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, replace
from operator import attrgetter

from multipaxos.instruments.attack.protocol import (
    DEFINITE_ERRORS,
    KEY_DOES_NOT_EXIST,
    PRECONDITION_FAILED,
    Body,
    canonical,
    command_of,
    shown,
)
from multipaxos.instruments.invariants.linearizability import (
    UNTOLD,
    Operation,
    Status,
    find_violation,
)
from multipaxos.machines.dictionary import Dictionary

ALTERNATIVES_MAX = 4

_returned = attrgetter("returned")


@dataclass(slots=True, eq=False)
class Call:
    """A *client*'s *request* and its *reply*; *called* and *returned* give their order."""

    client: str
    request: Body
    called: int
    reply: Body | None = None
    returned: float = math.inf

    def with_reply(self, reply: Body, *, returned: float) -> "Call":
        """Return this call as *reply* would end it. Raises ValueError if that does not fit."""
        kind, expected = reply.get("type"), f"{self.request['type']}_ok"
        if kind not in (expected, "error"):
            raise ValueError(f"in the workload lin-kv, the reply is {expected} or error")
        if kind == "read_ok" and "value" not in reply:
            raise ValueError("in the workload lin-kv, read_ok needs a value")
        return replace(self, reply=reply, returned=returned)

    @property
    def status(self) -> Status:
        """Whether it was served. A missing key and a failed comparison are results too."""
        if self.reply is None:
            return Status.UNKNOWN
        results = {"read": [KEY_DOES_NOT_EXIST], "cas": [KEY_DOES_NOT_EXIST, PRECONDITION_FAILED]}
        if self.succeeded or self.code in results.get(self.request["type"], ()):
            return Status.OK
        return Status.REFUSED if self.code in DEFINITE_ERRORS else Status.UNKNOWN

    @property
    def code(self) -> int:
        """Its error's code. Maelstrom takes any that it does not know, or none, like a timeout."""
        code = (self.reply or {}).get("code")
        return code if type(code) is int else 0

    @property
    def succeeded(self) -> bool:
        """Whether it has a reply that is not an error."""
        return self.reply is not None and self.reply["type"] != "error"

    @property
    def leaves(self) -> object:
        """The value that it read or wrote; None if it did not succeed."""
        if self.reply is None or not self.succeeded:
            return None
        return self.reply["value"] if self.request["type"] == "read" else self.writes

    @property
    def writes(self) -> object:
        """The value that it tries to write; None for a read."""
        return self.request.get("value", self.request.get("to"))

    @property
    def words(self) -> str:
        """What it asks for: ``write of 3 to key 0``."""
        forms = {
            "read": "read of key {key}",
            "write": "write of {value} to key {key}",
            "cas": "cas of key {key} from {from} to {to}",
        }
        return forms[self.request["type"]].format_map(self.request)

    def operation(self) -> Operation:
        """Return it as an operation on our own dictionary."""
        request, is_served = self.request, self.status is Status.OK
        read = None if self.leaves is None else canonical(self.leaves)
        result = read if request["type"] == "read" else self.succeeded
        return Operation(
            name=f"{self.client}/{request['msg_id']}",
            command=command_of(request),
            status=self.status,
            result=result if is_served else UNTOLD,
            called_at=self.called,
            returned_at=self.returned if is_served else math.inf,
        )


def anomaly_in(calls: Sequence[Call]) -> tuple[Call, str] | None:
    """Return the first call with an impossible reply, and why; or None. Raises UndecidedError."""
    if _is_linearizable(calls):
        return None
    replies = sorted((call for call in calls if call.reply), key=_returned)
    first = bisect_left(replies, 1, key=lambda call: not _is_linearizable(_until(calls, call)))
    culprit = replies[first]
    others = [call for call in _until(calls, culprit) if call is not culprit]
    same_key = [call for call in others if call.request["key"] == culprit.request["key"]]
    return culprit, _explain(culprit, same_key)


def _is_linearizable(calls: Sequence[Call]) -> bool:
    return not find_violation([call.operation() for call in calls], Dictionary())


def _until(calls: Sequence[Call], last: Call) -> list[Call]:
    """Return *calls* as they stood when *last* returned."""
    return [
        call if call.returned <= last.returned else Call(call.client, call.request, call.called)
        for call in calls
        if call.called < last.returned
    ]


def _explain(culprit: Call, others: Sequence[Call]) -> str:
    claim = _told(culprit)
    written = dict.fromkeys([None, *(call.writes for call in others)])
    possible = [value for value in written if _could_hold(value, culprit, others)]
    if not possible or culprit.status is Status.REFUSED:
        return f"{claim}, but clients had already seen its effect."
    seen = culprit.leaves if culprit.request["type"] == "read" else culprit.request.get("from")
    if culprit.succeeded and seen is not None:
        sources = [call for call in others if canonical(call.writes) == canonical(seen)]
        if not sources:
            return f"{claim}, but no client had written {shown(seen)} to that key."
        if all(call.status is not Status.UNKNOWN and not call.succeeded for call in sources):
            return f"{claim}, but {_told(sources[-1])}, which promises that it has no effect."
        if seen in possible:  # Another call needs the value that this one replaces.
            return f"{claim}, but that leaves no place for this: {_told(_rival(culprit, others))}."
    held = " or ".join(map(_value, possible[-ALTERNATIVES_MAX:]))
    if len(possible) > ALTERNATIVES_MAX:
        held = f"{held}, or one of {len(possible) - ALTERNATIVES_MAX} more"
    sentence = f"{claim}, but during that call a single copy could only have held {held}"
    earlier = [call for call in others if call.returned < culprit.called and call.succeeded]
    witness = max(
        (call for call in earlier if call.leaves in possible), key=_returned, default=None
    )
    return f"{sentence}." if witness is None else f"{sentence}: before it began, {_told(witness)}."


def _rival(culprit: Call, others: Sequence[Call]) -> Call:
    """Return the first of *others* whose reply cannot stand beside that of *culprit*."""
    replies = sorted((call for call in others if call.reply), key=_returned)
    return next(call for call in replies if not _is_linearizable(_heard(others, call, culprit)))


def _heard(others: Sequence[Call], last: Call, culprit: Call) -> list[Call]:
    """Return *culprit*, and the *others* without the replies after that of *last*."""
    unheard = [replace(call, reply=None) for call in others if call.returned > last.returned]
    return [culprit, *unheard, *(call for call in others if call.returned <= last.returned)]


def _could_hold(value: object, during: Call, others: Sequence[Call]) -> bool:
    """Tell whether a read in place of the call *during* could have returned *value*."""
    request = {**during.request, "type": "read"}
    read = replace(during, request=request, reply={"type": "read_ok", "value": value})
    return _is_linearizable([*others, read])


def _told(call: Call) -> str:
    if call.request["type"] == "read":
        outcome = f"returned {_value(call.leaves)}"
    else:
        outcome = "succeeded" if call.succeeded else f"failed with error {call.code}"
    return f"{call.client}'s {call.words} {outcome}"


def _value(value: object) -> str:
    return "nothing" if value is None else shown(value)
