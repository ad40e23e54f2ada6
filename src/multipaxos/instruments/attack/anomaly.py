"""Checks a history of Maelstrom's lin-kv workload for linearizability, and explains a violation."""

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
    canonical_json,
    format_json,
    to_redis_command,
)
from multipaxos.instruments.invariants.linearizability import (
    UNTOLD,
    Operation,
    Status,
    find_violation,
)
from multipaxos.instruments.invariants.linearizability.operation import Result
from multipaxos.machines.dictionary import Dictionary

ALTERNATIVES_MAX = 4
"""The most values that an explanation lists as possible results."""

_by_return_order = attrgetter("returned_at")


@dataclass(slots=True, eq=False)
class KeyValueCall:
    """A *client*'s *request* and its *reply*; *called_at* and *returned_at* give their order."""

    client: str
    request: Body
    called_at: int
    reply: Body | None = None
    returned_at: float = math.inf

    def with_reply(self, reply: Body, *, returned_at: float) -> "KeyValueCall":
        """Return a copy completed by *reply*. Raises ValueError if the reply is malformed."""
        kind = reply.get("type")
        expected = f"{self.request['type']}_ok"
        if kind not in (expected, "error"):
            raise ValueError(f"the type of this reply must be {expected} or error")
        if kind == "read_ok" and "value" not in reply:
            raise ValueError("read_ok needs a value")
        return replace(self, reply=reply, returned_at=returned_at)

    @property
    def status(self) -> Status:
        """The outcome. A missing key and a failed comparison are valid results, so they are OK."""
        if self.reply is None:
            return Status.UNKNOWN
        results = {"read": [KEY_DOES_NOT_EXIST], "cas": [KEY_DOES_NOT_EXIST, PRECONDITION_FAILED]}
        if self.succeeded or self.error_code in results.get(self.request["type"], ()):
            return Status.OK
        return Status.REFUSED if self.error_code in DEFINITE_ERRORS else Status.UNKNOWN

    @property
    def error_code(self) -> int:
        """The reply's error code, or 0. Maelstrom treats a missing or unknown code as a timeout."""
        code = (self.reply or {}).get("code")
        return code if type(code) is int else 0

    @property
    def succeeded(self) -> bool:
        """Whether it has a reply that is not an error."""
        return self.reply is not None and self.reply["type"] != "error"

    @property
    def resulting_value(self) -> object:
        """The value that it read or wrote; None if it did not succeed."""
        if self.reply is None or not self.succeeded:
            return None
        if self.request["type"] == "read":
            return self.reply["value"]
        return self.value_to_write

    @property
    def value_to_write(self) -> object:
        """The value that it tries to write; None for a read."""
        return self.request.get("value", self.request.get("to"))

    @property
    def description(self) -> str:
        """The request in words: ``write of 3 to key 0``."""
        templates = {
            "read": "read of key {key}",
            "write": "write of {value} to key {key}",
            "cas": "cas of key {key} from {from} to {to}",
        }
        return templates[self.request["type"]].format_map(self.request)

    def to_operation(self) -> Operation:
        """Convert the call for the checker, whose model is our key-value store, ``Dictionary``."""
        request = self.request
        value = None if self.resulting_value is None else canonical_json(self.resulting_value)
        result: Result
        if self.status is Status.OK:
            result = value if request["type"] == "read" else self.succeeded
            returned_at = self.returned_at
        else:
            result = UNTOLD  # The client received no result.
            returned_at = math.inf
        return Operation(
            name=f"{self.client}/{request['msg_id']}",
            command=to_redis_command(request),
            status=self.status,
            result=result,
            called_at=self.called_at,
            returned_at=returned_at,
        )


def find_anomaly(calls: Sequence[KeyValueCall]) -> tuple[KeyValueCall, str] | None:
    """
    Return the first call with an impossible reply, and why; or None.

    Raises UndecidedError if the checker gives up its search.
    """
    if _is_linearizable(calls):
        return None
    replies = sorted((call for call in calls if call.reply), key=_by_return_order)
    # Bisect for the shortest prefix of the history that is not linearizable.
    first = bisect_left(
        replies, 1, key=lambda call: not _is_linearizable(_history_until(calls, call))
    )
    culprit = replies[first]
    others = [call for call in _history_until(calls, culprit) if call is not culprit]
    same_key = [call for call in others if call.request["key"] == culprit.request["key"]]
    return culprit, _explain(culprit, same_key)


def _is_linearizable(calls: Sequence[KeyValueCall]) -> bool:
    return not find_violation([call.to_operation() for call in calls], Dictionary())


def _history_until(calls: Sequence[KeyValueCall], last: KeyValueCall) -> list[KeyValueCall]:
    """Return *calls* as they stood when *last* returned."""
    history = []
    for call in calls:
        if call.called_at >= last.returned_at:
            continue
        if call.returned_at <= last.returned_at:
            history.append(call)
        else:
            history.append(KeyValueCall(call.client, call.request, call.called_at))
    return history


def _explain(culprit: KeyValueCall, others: Sequence[KeyValueCall]) -> str:
    claim = _describe_outcome(culprit)
    written = dict.fromkeys([None, *(call.value_to_write for call in others)])
    possible = [value for value in written if _could_hold(value, culprit, others)]
    if not possible or culprit.status is Status.REFUSED:
        return f"{claim}, but clients had already seen its effect."
    if culprit.request["type"] == "read":
        observed = culprit.resulting_value
    else:
        observed = culprit.request.get("from")
    if culprit.succeeded and observed is not None:
        observed_json = canonical_json(observed)
        sources = [call for call in others if canonical_json(call.value_to_write) == observed_json]
        if not sources:
            return f"{claim}, but no client had written {format_json(observed)} to that key."
        if all(call.status is not Status.UNKNOWN and not call.succeeded for call in sources):
            failed_write = _describe_outcome(sources[-1])
            return f"{claim}, but {failed_write}, which promises that it has no effect."
        if observed in possible:  # Another call needs the value that the culprit replaces.
            conflict = _describe_outcome(_first_conflicting_call(culprit, others))
            return f"{claim}, but that leaves no place for this: {conflict}."
    possible_text = " or ".join(map(_format_value, possible[-ALTERNATIVES_MAX:]))
    if len(possible) > ALTERNATIVES_MAX:
        possible_text = f"{possible_text}, or one of {len(possible) - ALTERNATIVES_MAX} more"
    sentence = f"{claim}, but during that call a single copy could only have held {possible_text}"
    earlier = [call for call in others if call.returned_at < culprit.called_at and call.succeeded]
    observers = [call for call in earlier if call.resulting_value in possible]
    if not observers:
        return f"{sentence}."
    last_observer = max(observers, key=_by_return_order)
    return f"{sentence}: before it began, {_describe_outcome(last_observer)}."


def _first_conflicting_call(culprit: KeyValueCall, others: Sequence[KeyValueCall]) -> KeyValueCall:
    """Return the first of *others* whose reply contradicts the reply to *culprit*."""
    replies = sorted((call for call in others if call.reply), key=_by_return_order)
    return next(
        call
        for call in replies
        if not _is_linearizable(_without_later_replies(others, call, culprit))
    )


def _without_later_replies(
    others: Sequence[KeyValueCall], last: KeyValueCall, culprit: KeyValueCall
) -> list[KeyValueCall]:
    """Return *culprit*, and the *others* without the replies after that of *last*."""
    unanswered = [
        replace(call, reply=None) for call in others if call.returned_at > last.returned_at
    ]
    answered = [call for call in others if call.returned_at <= last.returned_at]
    return [culprit, *unanswered, *answered]


def _could_hold(value: object, during: KeyValueCall, others: Sequence[KeyValueCall]) -> bool:
    """Return whether a read in place of the call *during* could have returned *value*."""
    request = {**during.request, "type": "read"}
    read = replace(during, request=request, reply={"type": "read_ok", "value": value})
    return _is_linearizable([*others, read])


def _describe_outcome(call: KeyValueCall) -> str:
    if call.request["type"] == "read":
        outcome = f"returned {_format_value(call.resulting_value)}"
    else:
        outcome = "succeeded" if call.succeeded else f"failed with error {call.error_code}"
    return f"{call.client}'s {call.description} {outcome}"


def _format_value(value: object) -> str:
    return "nothing" if value is None else format_json(value)
