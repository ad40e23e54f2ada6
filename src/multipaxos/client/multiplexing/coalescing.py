"""
Batches concurrent calls into shared requests, so that many calls cost little more than one.

A call is sent at once while few requests are in flight, so a program that makes one call at a time
is unaffected. Otherwise the call waits until a request is answered, and is sent with all other
waiting calls. A request keeps its id through all attempts, so each call in it is applied at most
once. Only calls with the same command name share a request, so that a quick command does not wait
for a slow one.

A batch, or a call that is never batched, may then wait for a slow cluster (:mod:`.throttle`).
"""

import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Sequence
from copy import copy
from dataclasses import dataclass, field
from typing import Generic, TypeAlias, TypeVar

import msgspec

from multipaxos.chain.outcomes import Chosen, Outcome, Refused, Unknown
from multipaxos.client.errors import ClientError
from multipaxos.client.multiplexing.throttle import Throttle
from multipaxos.client.protocol.command_kinds import SLOW_OR_RETURNING_OLD_VALUE
from multipaxos.client.servers import OnExtension, ignore_extension
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.sessions.session import ClientSession
from multipaxos.client.wire import RawCommand, has_bytes, refusal_if_invalid, strings_to_bytes
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.pipelines import (
    BATCH_SUBCOMMAND,
    PIPELINE_CHARACTERS_MAX,
    PIPELINE_COMMANDS_MAX,
    PIPELINE_NAMES,
    RESEND_ALONE,
    is_lease_renewal,
)
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import escapes, value_from_bytes
from multipaxos.system.forking import check_for_fork, reset_after_fork

IN_FLIGHT_MAX = 2
"""
The most requests in flight for one :class:`BatchQueue`. A limit of two lets the next request travel
while the servers are still agreeing on the first.
"""
QUEUE_WAIT_SECONDS_MAX = 0.05
"""
The longest time, in seconds, that a call waits for others to join it. After that, its batch is
formed even if IN_FLIGHT_MAX requests are already in flight.
"""
QUEUE_WAIT_FRACTION_MAX = 0.05
"""The largest fraction of its timeout that a call may spend waiting in the queue."""

NEVER_BATCHED = PIPELINE_NAMES | SLOW_OR_RETURNING_OLD_VALUE | {MULTIPAXOS}
"""
The commands that are never batched.

There are three kinds: those that servers refuse in a batch, those that may be slow, and writes that
return the old value, such as GETSET. The first kind includes pipelines, and MULTIPAXOS, whose
subcommands are our extensions to Redis.

The last kind is excluded because of retries. Servers store a request's result in order to answer a
retry, but only up to a size limit. An old value could push a batch's result over that limit, and a
retry would then lose the results of all calls in the batch.
"""

CallResult: TypeAlias = Outcome | ClientError | None
"""What a waiting caller gets. None means that its command did not run, and must be sent alone."""


INTERRUPTED = Unknown(reason="the program ended the request")
"""The answer for callers whose shared request was cancelled or interrupted."""


class QueuedCall(ABC):
    """One call that waits for the outcome of *command*, until *deadline*."""

    __slots__ = ("command", "deadline", "is_abandoned")

    def __init__(self, command: Command, deadline: float) -> None:
        self.command = command
        self.deadline = deadline
        self.is_abandoned = False
        """Whether the caller has stopped waiting, so that its command need not be sent."""

    @abstractmethod
    def deliver(self, answer: CallResult) -> None:
        """Give the caller its *answer*. Later answers to the same caller are ignored."""


C = TypeVar("C", bound=QueuedCall)


@dataclass(slots=True)
class BatchQueue(Generic[C]):
    """The calls that may share a request: those with the same command name and timeout."""

    timeout_seconds: float
    in_flight: int = 0
    """The number of requests in flight."""
    defers_new_calls: bool = False
    """
    True for a moment after a batch has been answered. New calls are queued during that moment, so
    that they are sent together in the next request.
    """
    waiting: deque[C] = field(default_factory=deque)
    """The callers whose commands have not been sent, oldest first."""

    @property
    def may_send(self) -> bool:
        """Whether one more request may be in flight."""
        return self.in_flight < IN_FLIGHT_MAX

    @property
    def wait_seconds_max(self) -> float:
        """How long a call waits for the requests in flight before it is sent anyway."""
        return min(QUEUE_WAIT_SECONDS_MAX, QUEUE_WAIT_FRACTION_MAX * self.timeout_seconds)

    def pop_batch(self) -> list[C]:
        """Remove the oldest waiting callers that fit into one request, and return them."""
        batch: list[C] = []
        characters_left = PIPELINE_CHARACTERS_MAX
        while self.waiting and len(batch) < PIPELINE_COMMANDS_MAX and characters_left > 0:
            call = self.waiting.popleft()
            if not call.is_abandoned:
                batch.append(call)
                characters_left -= sum(map(len, call.command))
        return batch


class CallCoalescer(ABC, Generic[C]):
    """Batches the commands of many callers into few requests over *pool*."""

    _call_type: type[C]

    def __init__(self, pool: SessionPool) -> None:
        self._pool = pool
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Forget all callers, which belong to the parent process."""
        self._queues: dict[tuple[str, float], BatchQueue[C]] = {}
        """The queues, by command name and timeout."""
        self._lock = threading.Lock()
        self._throttle = Throttle(self._pool)

    async def execute(self, command: Command, timeout_seconds: float) -> Outcome:
        """Return the outcome of *command*. A reply that keeps arriving extends the timeout."""
        check_for_fork()
        if self._is_interruptible() or not can_batch(command):
            return await self.execute_unbatched(command, timeout_seconds, ignore_extension)
        deadline = self._pool.clock() + timeout_seconds
        key = command[0].upper(), timeout_seconds
        with self._lock:
            queue = self._queues.get(key)
            if queue is None:
                queue = self._queues.setdefault(key, BatchQueue(timeout_seconds))
            call = None
            if queue.may_send and not (queue.defers_new_calls or queue.waiting):
                queue.in_flight += 1
            else:
                call = self._call_type(command, deadline)
                queue.waiting.append(call)
        if call is None:
            try:
                # IN_FLIGHT_MAX bounds these requests, so a lone caller is spared the throttle.
                return await self._pool.run(
                    ClientSession.execute, command, ignore_extension, deadline=deadline
                )
            finally:
                self._end_request(queue)
        answer = await self._wait(queue, call)
        if answer is None:
            return await self._send_alone(command, timeout_seconds, call.deadline, ignore_extension)
        if isinstance(answer, ClientError):
            # An exception holds the traceback of where it was raised, so each caller raises its own
            # copy.
            raise copy(answer)
        return answer

    async def execute_unbatched(
        self, command: Command, timeout_seconds: float, on_extension: OnExtension | None
    ) -> Outcome:
        """Return the outcome of *command*, which gets a request of its own."""
        check_for_fork()
        deadline = self._pool.clock() + timeout_seconds
        # The session refuses an invalid command without sending it.
        if self._is_interruptible() or refusal_if_invalid(command) or is_lease_renewal(command):
            return await self._pool.run(
                ClientSession.execute, command, on_extension, deadline=deadline
            )
        return await self._send_alone(command, timeout_seconds, deadline, on_extension)

    def _is_interruptible(self) -> bool:
        """Return whether a signal can interrupt the caller, so that no call may wait for it."""
        return False

    def _send_alone(
        self,
        command: Command,
        timeout_seconds: float,
        deadline: float,
        on_extension: OnExtension | None,
    ) -> Awaitable[Outcome]:
        return self._throttle.execute(
            [command],
            lambda: command,
            timeout_seconds=timeout_seconds,
            deadline=deadline,
            on_extension=on_extension,
        )

    async def _send_batch(self, queue: BatchQueue[C], calls: Sequence[C]) -> None:
        """Send the commands of all *calls* in one request, and give each its outcome."""

        def pack_wanted_calls() -> RawCommand | None:
            nonlocal calls
            calls = [call for call in calls if not call.is_abandoned]
            return _batch_command(calls) if calls else None

        def extend_deadlines(seconds: float) -> None:
            # A command that the batch leaves out needs its time when it is sent alone.
            for call in calls:
                call.deadline += seconds

        # Use the deadline of the oldest caller for the whole batch. That deadline is the earliest,
        # and the other callers' deadlines are only slightly later.
        answers: Sequence[CallResult]
        try:
            outcome = await self._throttle.execute(
                [call.command for call in calls],
                pack_wanted_calls,
                timeout_seconds=queue.timeout_seconds,
                deadline=calls[0].deadline,
                on_extension=extend_deadlines,
            )
        except ClientError as error:
            answers = [error] * len(calls)
        else:
            is_past_deadline = self._pool.clock() >= calls[0].deadline
            answers = _split_outcome(outcome, len(calls), is_past_deadline=is_past_deadline)
        for call, answer in zip(calls, answers, strict=True):
            call.deliver(answer)

    @abstractmethod
    async def _wait(self, queue: BatchQueue[C], call: C) -> CallResult:
        """Wait for the answer to *call*, which has just joined *queue*."""

    @abstractmethod
    def _end_request(self, queue: BatchQueue[C], calls: Sequence[C] = ()) -> None:
        """
        Record that a request of *queue* has finished, so that the next request can be sent.

        *calls* are the calls that the request carried. Any that are still unanswered get the answer
        INTERRUPTED, because their outcome is unknown.
        """


def can_batch(command: Command) -> bool:
    """
    Return whether *command* may be batched with other commands.

    It must be valid and not too large. The commands listed in NEVER_BATCHED are not batched, and
    neither is SET with the GET option.
    """
    try:
        is_too_large = sum(map(len, command)) >= PIPELINE_CHARACTERS_MAX
        if is_too_large or refusal_if_invalid(command) is not None:
            return False
    except TypeError:
        return False
    name = command[0].upper()
    has_get = name == "SET" and any(argument.upper() in ("GET", b"GET") for argument in command[3:])
    return not (has_get or name in NEVER_BATCHED)


def _batch_command(calls: Sequence[QueuedCall]) -> RawCommand:
    if len(calls) == 1:
        return calls[0].command
    return pack_batch([call.command for call in calls])


def pack_batch(commands: Sequence[RawCommand]) -> RawCommand:
    """Return a request that runs *commands* with nothing in between, and has a result for each."""
    wants_bytes = all(map(has_bytes, commands))
    # JSON cannot hold arbitrary bytes: use base64, or else escape the bytes that are not UTF-8.
    encode_argument = value_from_bytes if wants_bytes else escapes.text_of
    encoded_commands = [
        (name.upper(), *map(encode_argument, map(strings_to_bytes, rest)))
        for name, *rest in commands
    ]
    payload = msgspec.json.encode(encoded_commands)
    if not wants_bytes:
        return (MULTIPAXOS, BATCH_SUBCOMMAND, payload.decode())
    if b"\\u0000" in payload:
        # A NUL character marks a binary value in base64, which the request must announce.
        return (MULTIPAXOS, BATCH_SUBCOMMAND, payload, "PACKED")
    return (MULTIPAXOS, BATCH_SUBCOMMAND, payload)


def _split_outcome(outcome: Outcome, count: int, *, is_past_deadline: bool) -> Sequence[CallResult]:
    match outcome:
        case _ if count == 1:
            return [outcome]
        case Chosen(link=link, result=tuple(results)) if len(results) == count:
            return [
                None if result == RESEND_ALONE else Chosen(link=link, result=result)
                for result in results
            ]
        case Refused() if not is_past_deadline:
            # Nothing was done, so each caller resends its command alone to get its own error.
            return [None] * count
        case _:
            return [outcome] * count
