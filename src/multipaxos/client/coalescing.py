"""
Batches concurrent calls into shared requests, so that many calls cost little more than one.

A call is sent at once while few requests are in flight, so a program that makes one call at a time
is unaffected. Otherwise the call waits until a request is answered, and is sent with all other
waiting calls. A request keeps its id through all attempts, so each call in it is applied at most
once. Only calls with the same command name share a request, so that a quick command does not wait
for a slow one.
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
from multipaxos.client.command_kinds import SLOW_OR_TAKING
from multipaxos.client.errors import ClientError
from multipaxos.client.pool import Pool
from multipaxos.client.session import ClientSession
from multipaxos.client.wire import Words, has_bytes, in_bytes, refusal_of
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.pipelines import (
    ALONE,
    NAMES,
    PIPELINE_CHARACTERS_MAX,
    PIPELINE_COMMANDS_MAX,
    TOGETHER,
)
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import escapes, value_of
from multipaxos.system.forking import notice_fork, tell_after_fork

UNDER_WAY_MAX = 2
"""
The most requests in flight for one :class:`Group` (the calls that may be batched together). A limit
of two lets the next request travel while the servers are still agreeing on the first.
"""
PATIENCE_SECONDS = 0.05
"""
The longest time, in seconds, that a call waits in the queue. After that, the call is sent even if
the maximum number of requests (UNDER_WAY_MAX) is already in flight.
"""
PATIENCE_SHARE = 0.05
"""The largest fraction of its timeout that a call may spend waiting in the queue."""

SOLITARY = NAMES | SLOW_OR_TAKING | {MULTIPAXOS}
"""
The commands that are never batched.

There are three kinds: those that servers refuse in a batch, those that may be slow, and writes that
return the old value, such as GETSET.

The last kind is excluded because of retries. Servers store a request's result in order to answer a
retry, but only up to a size limit. An old value could push a batch's result over that limit, and a
retry would then lose the results of all calls in the batch.
"""

Answer: TypeAlias = Outcome | ClientError | None
"""What a waiting caller gets. None means that its command did not run, and must be sent alone."""


ENDED = Unknown(reason="the program ended the request")
"""The answer for callers whose shared request was cancelled or interrupted."""


class Caller(ABC):
    """One call that waits for the outcome of *command*, until *deadline*."""

    __slots__ = ("command", "deadline", "has_left")

    def __init__(self, command: Command, deadline: float) -> None:
        """Record the *command* and the *deadline* of a call that is about to be queued."""
        self.command = command
        self.deadline = deadline
        self.has_left = False
        """Whether the caller has stopped waiting, so that its command need not be sent."""

    @abstractmethod
    def tell(self, answer: Answer) -> None:
        """Give the caller its *answer*. Later answers to the same caller are ignored."""


C = TypeVar("C", bound=Caller)


@dataclass(slots=True)
class Group(Generic[C]):
    """The calls that may share a request: those with the same command name and timeout."""

    timeout_seconds: float
    under_way: int = 0
    """The number of requests in flight."""
    is_gathering: bool = False
    """
    True for a moment after a batch has been answered. New calls are queued during that moment, so
    that they are sent together in the next request.
    """
    waiting: deque[C] = field(default_factory=deque)
    """The callers whose commands have not been sent, oldest first."""

    @property
    def may_send(self) -> bool:
        """Whether one more request may be in flight."""
        return self.under_way < UNDER_WAY_MAX

    @property
    def patience_seconds(self) -> float:
        """How long a call waits for the requests in flight before it is sent anyway."""
        return min(PATIENCE_SECONDS, PATIENCE_SHARE * self.timeout_seconds)

    def take(self) -> list[C]:
        """Remove the oldest waiting callers that fit into one request, and return them."""
        taken: list[C] = []
        characters_left = PIPELINE_CHARACTERS_MAX
        while self.waiting and len(taken) < PIPELINE_COMMANDS_MAX and characters_left > 0:
            caller = self.waiting.popleft()
            if not caller.has_left:
                taken.append(caller)
                characters_left -= sum(map(len, caller.command))
        return taken


class Coalescer(ABC, Generic[C]):
    """Batches the commands of many callers into few requests over *pool*."""

    _caller_type: type[C]

    def __init__(self, pool: Pool) -> None:
        """Start with no queued calls. Requests will be sent through *pool*."""
        self._pool = pool
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget all callers, which belong to the parent process."""
        self._groups: dict[tuple[str, float], Group[C]] = {}
        """The groups of calls, by command name and timeout."""
        self._lock = threading.Lock()

    async def execute(self, command: Command, timeout_seconds: float) -> Outcome:
        """Return the outcome of *command*."""
        notice_fork()
        deadline = self._pool.seconds() + timeout_seconds
        if self._is_solitary() or not can_share(command):
            return await self._execute_alone(command, deadline)
        key = command[0].upper(), timeout_seconds
        with self._lock:
            group = self._groups.get(key) or self._groups.setdefault(key, Group(timeout_seconds))
            caller = None
            if group.may_send and not (group.is_gathering or group.waiting):
                group.under_way += 1
            else:
                caller = self._caller_type(command, deadline)
                group.waiting.append(caller)
        if caller is None:
            try:
                return await self._execute_alone(command, deadline)
            finally:
                self._end_request(group)
        answer = await self._wait(group, caller)
        if answer is None:
            return await self._execute_alone(command, deadline)
        if isinstance(answer, ClientError):
            # An exception holds the traceback of where it was raised, so each caller raises its own
            # copy.
            raise copy(answer)
        return answer

    def _is_solitary(self) -> bool:
        """Tell whether the current thread must send all its calls without batching."""
        return False

    def _execute_alone(self, command: Command, deadline: float) -> Awaitable[Outcome]:
        return self._pool.run(ClientSession.execute, command, deadline=deadline)

    @abstractmethod
    async def _wait(self, group: Group[C], caller: C) -> Answer:
        """Wait for the answer to *caller*, which has just joined the queue of *group*."""

    @abstractmethod
    def _end_request(self, group: Group[C], callers: Sequence[C] = ()) -> None:
        """
        Record that a request of *group* has finished, so that the next request can be sent.

        *callers* are the calls that the request carried. Any that are still unanswered are told
        that their outcome is unknown (the answer ENDED).
        """


def can_share(command: Command) -> bool:
    """
    Tell whether *command* may be batched with other commands.

    It must be valid and not too large. The commands listed in SOLITARY are never batched, and
    neither is SET with the GET option.
    """
    try:
        if sum(map(len, command)) >= PIPELINE_CHARACTERS_MAX or refusal_of(command) is not None:
            return False
    except TypeError:
        return False
    name = command[0].upper()
    has_get = name == "SET" and any(word.upper() in ("GET", b"GET") for word in command[3:])
    return not (has_get or name in SOLITARY)


async def send_batch(pool: Pool, callers: Sequence[Caller]) -> None:
    """Send the commands of all *callers* in one request, and give each its outcome."""
    # Use the deadline of the oldest caller for the whole batch. That deadline is the earliest, and
    # the other callers' deadlines are only slightly later.
    deadline = callers[0].deadline
    answers: Sequence[Answer]
    try:
        outcome = await pool.run(ClientSession.execute, _batch_command(callers), deadline=deadline)
    except ClientError as error:
        answers = [error] * len(callers)
    else:
        answers = _answers(outcome, len(callers), is_late=pool.seconds() >= deadline)
    for caller, answer in zip(callers, answers, strict=True):
        caller.tell(answer)


def _batch_command(callers: Sequence[Caller]) -> Words:
    if len(callers) == 1:
        return callers[0].command
    return together([caller.command for caller in callers])


def together(commands: Sequence[Words]) -> Words:
    """Return a request that runs *commands* at one moment, with a result for each."""
    is_in_bytes = all(map(has_bytes, commands))
    as_word = value_of if is_in_bytes else escapes.text_of
    words = [(name.upper(), *map(as_word, map(in_bytes, rest))) for name, *rest in commands]
    text = msgspec.json.encode(words)
    flag = ("PACKED",) if is_in_bytes and b"\\u0000" in text else ()
    return (MULTIPAXOS, TOGETHER, text if is_in_bytes else text.decode(), *flag)


def _answers(outcome: Outcome, count: int, *, is_late: bool) -> Sequence[Answer]:
    match outcome:
        case _ if count == 1:
            return [outcome]
        case Chosen(link=link, result=tuple(results)) if len(results) == count:
            return [
                None if result == ALONE else Chosen(link=link, result=result) for result in results
            ]
        case Refused() if not is_late:
            # Nothing was done, so each caller resends its command alone to get its own error.
            return [None] * count
        case _:
            return [outcome] * count
