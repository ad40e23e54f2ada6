"""Checks the replies to clients against the log that the acceptors' votes have chosen."""

from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass

from multipaxos.instruments.attack.anomaly import KeyValueCall
from multipaxos.instruments.attack.protocol import (
    DEFINITE_ERRORS,
    KEY_DOES_NOT_EXIST,
    LINEARIZABILITY,
    PRECONDITION_FAILED,
    Body,
    Message,
)
from multipaxos.instruments.course.hints.transcript import (
    Sent,
    Transcript,
    cause,
    contains,
    parts,
    quote,
    seen,
    show,
)


@dataclass(frozen=True)
class Applied:
    """A *request* in a *slot* of the log, the value that its key *held* before, and its *reply*."""

    slot: int
    request: Message
    held: object
    reply: Body


def carries(entry: object, request: Message) -> bool:
    """Return whether the log *entry* holds the client's *request*."""
    if request.kind == "propose":
        return contains(entry, request.body["value"])
    fields = request.body.items()
    has_fields = any(isinstance(part, dict) and fields <= part.items() for part in parts(entry))
    return has_fields and contains(entry, request.src)


def has_readable_entries(run: Transcript) -> bool:
    """Return whether each entry is a no-op, or one request in the form that the client sent."""
    requests = _requests(run)
    entries = {repr(accept.value): accept.value for accept in run.sent("accept")}
    return all(
        _is_no_op(entry) or sum(carries(entry, request) for request in requests) == 1
        for entry in entries.values()
    )


def _is_no_op(entry: object) -> bool:
    """Return whether *entry* has no digit, as every encoding of a request would."""
    return not any(map(str.isdigit, repr(entry)))


def _requests(run: Transcript) -> list[Message]:
    return [*{_identity(step.request): step.request for step in run.steps if step.request}.values()]


def _identity(request: Message) -> Hashable:
    return (request.src, request.body.get("msg_id"))


def explain_wrong_reply(run: Transcript, only: Message | None = None) -> str | None:
    """Return a hint about the first reply that the log does not justify, or that to *only*."""
    if run.setup.workload != "lin-kv" or not has_readable_entries(run):
        return None
    for request, reply in _replies(run):
        is_wanted = only is None or _identity(only) == _identity(request)
        if is_wanted and (hint := _check_reply(run, request, reply)):
            return hint
    return None


def _replies(run: Transcript) -> Iterator[tuple[Message, Sent]]:
    """Yield each reply that a client was waiting for, with its request."""
    awaited: dict[Hashable, Message] = {}
    for step in run.steps:
        if step.request:
            awaited[_identity(step.request)] = step.request
        for sent in step.outputs:
            identity = (sent.message.dest, sent.message.body.get("in_reply_to"))
            if type(identity[1]) is int and identity in awaited:
                yield awaited.pop(identity), sent


def _check_reply(run: Transcript, request: Message, reply: Sent) -> str | None:
    body = reply.message.body
    log = run.log(reply.step)
    requests = _requests(run)
    entries = {slot: r for slot in log for r in requests if carries(log[slot], r)}
    slots = [slot for slot, entry in entries.items() if _identity(entry) == _identity(request)]
    results = (KEY_DOES_NOT_EXIST, PRECONDITION_FAILED)
    if reply.kind == "error" and body.get("code") not in [*(DEFINITE_ERRORS if slots else results)]:
        return None  # It claims no result.
    answered = f"{reply.sender} answered {_describe(request)} with {reply}"
    if not slots:
        return cause(
            f"{answered} before a majority had accepted that request in any slot. Every request, "
            "even a read, goes through the log, and is answered when its entry is applied."
            + _shared_msg_id(request, requests)
        )
    if gap := next((slot for slot in range(1, slots[0]) if slot not in log), None):
        return cause(
            f"{answered}. The request is in slot {slots[0]}, but slot {gap} was not decided yet. "
            "Apply a slot only after all the slots before it."
        )
    return _check_result(run, answered, reply, entries, slots)


def _check_result(
    run: Transcript, answered: str, reply: Sent, entries: dict[int, Message], slots: list[int]
) -> str | None:
    """Compare the *reply* to the request in these *slots* with the result of the *entries*."""
    body = reply.message.body

    def fits(identity: Callable[[Message], Hashable], without_slot: int = 0) -> bool:
        kept = {slot: entry for slot, entry in entries.items() if slot != without_slot}
        results = (applied.reply for applied in _apply(kept, identity) if applied.slot in slots)
        return any(result.items() <= body.items() for result in results)

    # To execute a retried read again is harmless.
    if fits(_identity) or fits(_identity_unless_read):
        return None
    due = next(applied for applied in _apply(entries, _identity) if applied.slot == slots[0])
    fact = f"{answered}. {_describe_due_reply(due)}"
    requests = [*entries.values()]
    for first, request in entries.items():
        again = [slot for slot in entries if slot > first and entries[slot] is request]
        if again and fits(_identity_unless(request)):
            return cause(
                f"{fact} {_describe(request)} is in slots {first} and {again[0]}, and the reply "
                "is as if it was applied twice. Remember each reply by client and msg_id; if the "
                "request comes up again, change nothing and give the remembered reply."
            )
    if fits(lambda request: request.body["msg_id"]):
        shared = (_shared_msg_id(request, requests) for request in reversed(requests))
        return cause(fact + next(filter(None, shared)))
    received = run.received(reply.sender, reply.step)
    for slot, request in entries.items():
        if fits(_identity, without_slot=slot) and not run.tells(received, slot):
            return cause(
                f"{fact} No message had told {reply.sender} that slot {slot} holds "
                f"{_describe(request)}. Apply a slot only after all the slots before it."
            )
    if due.held == 0 and body.get("code") == KEY_DOES_NOT_EXIST and run.rule == LINEARIZABILITY:
        # Shrinking has tried this run with other values, and they did not fail.
        return cause(f"{fact} A key that holds 0 exists.")
    return seen(fact + _describe_last_write(entries, due))


def _identity_unless_read(request: Message) -> Hashable:
    return object() if request.kind == "read" else _identity(request)


def _identity_unless(repeated: Message) -> Callable[[Message], Hashable]:
    return lambda request: object() if request is repeated else _identity(request)


def _apply(entries: dict[int, Message], identity: Callable[[Message], Hashable]) -> list[Applied]:
    """Apply the *entries* in order. Requests with the same *identity* are executed once."""
    values: dict[int, object] = {}
    replies: dict[Hashable, Body] = {}
    applied = []
    for slot, request in entries.items():
        held = values.get(request.body["key"])
        key = identity(request)
        if key not in replies:
            replies[key] = _execute(request.body, values)
        applied.append(Applied(slot, request, held, replies[key]))
    return applied


def _execute(request: Body, values: dict[int, object]) -> Body:
    kind = request["type"]
    key = request["key"]
    if kind != "write" and key not in values:
        return {"type": "error", "code": KEY_DOES_NOT_EXIST}
    if kind == "read":
        return {"type": "read_ok", "value": values[key]}
    if kind == "cas" and values[key] != request["from"]:
        return {"type": "error", "code": PRECONDITION_FAILED}
    values[key] = request["to" if kind == "cas" else "value"]
    return {"type": f"{kind}_ok"}


def _describe(request: Message) -> str:
    return f"{request.src}'s {KeyValueCall(request.src, request.body, 0).description}"


def _describe_due_reply(due: Applied) -> str:
    state = "was never written" if due.held is None else f"holds the value {due.held}"
    where = "" if due.request.kind == "write" else f", where the key {state}"
    reply = quote(Message("", "", due.reply))
    return f"That request is in slot {due.slot}{where}, so the reply must be {reply}."


def _describe_last_write(entries: dict[int, Message], due: Applied) -> str:
    writes = [
        applied
        for applied in _apply(entries, _identity)
        if applied.slot < due.slot
        and applied.request.body["key"] == due.request.body["key"]
        and applied.reply["type"] in ("write_ok", "cas_ok")
    ]
    if not writes or due.request.kind == "write":
        return ""
    return f" The value comes from {_describe(writes[-1].request)}, in slot {writes[-1].slot}."


def _shared_msg_id(request: Message, requests: list[Message]) -> str:
    """Name another client's request with the same ID. Shrinking leaves one only if it matters."""
    msg_id = request.body["msg_id"]
    for other in requests:
        if other.body["msg_id"] == msg_id and other.src != request.src:
            return (
                f" {_describe(request)} and {_describe(other)} both have the msg_id {show(msg_id)}."
                " Tell requests apart by client and msg_id."
            )
    return ""
