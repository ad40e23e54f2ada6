"""
Queues published messages for delivery, and encodes them.

A *run* is a series of consecutive messages on one channel, which are encoded and delivered
together.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import SubscriptionKind
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.commands.publishing import PUBLISH, SPUBLISH
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.state_machine import Command

BATCH_MESSAGES_MAX = 128
"""The most messages in one run."""
BATCH_CHARACTERS_MAX = 16 * 1024
"""The approximate size limit of a run, in characters. A longer message is a run by itself."""

KIND_BY_COMMAND = {PUBLISH: SubscriptionKind.CHANNEL, SPUBLISH: SubscriptionKind.SHARD}

_ENDED = object()


class DeliveryQueue:
    """Runs jobs strictly one after the other, a few milliseconds at a time. Each is a generator."""

    def __init__(self, scheduler: TimeSlicer) -> None:
        """Begin without jobs."""
        self.memory_bytes = 0
        """The memory that all jobs hold."""
        self._scheduler = scheduler
        self._jobs: deque[tuple[Steps[None], int]] = deque()
        """The unfinished jobs, each with the memory that it holds. The first may have begun."""

    def __bool__(self) -> bool:
        """Tell whether the queue still has work to do."""
        return bool(self._jobs)

    def add(self, job: Steps[None], size: int = 0) -> None:
        """
        Queue *job*, which holds *size* bytes of memory.

        If the queue is empty, run the job up to its first ``yield`` right away.
        """
        if not self._jobs and next(job, _ENDED) is _ENDED:
            return
        if not self._jobs:
            self._scheduler.begin(self._run_jobs(), lambda _: None)
        self._jobs.append((job, size))
        self.memory_bytes += size

    def drop_waiting_messages(self, replacement: Steps[None]) -> None:
        """
        Drop all waiting jobs that hold messages. The job at the front of the queue is kept.

        *replacement* is a job that replaces the dropped ones. It runs right after the front job.
        """
        first = self._jobs.popleft()
        self._jobs = deque(
            [first, (replacement, 0), *(entry for entry in self._jobs if not entry[1])]
        )
        self.memory_bytes = first[1]

    def _run_jobs(self) -> Steps[None]:
        while self._jobs:
            yield from self._jobs[0][0]
            size = self._jobs.popleft()[1]
            self.memory_bytes -= size
            if self._jobs:
                yield


def batch_messages(
    messages: Iterable[Command],
) -> Iterator[tuple[SubscriptionKind, str, list[str]]]:
    """Group *messages* into runs. Yield (kind of channel, channel name, texts) for each run."""
    kind, channel, payloads, size = SubscriptionKind.CHANNEL, "", list[str](), 0
    for command_name, name, payload in messages:
        is_full = len(payloads) == BATCH_MESSAGES_MAX or size + len(payload) > BATCH_CHARACTERS_MAX
        if payloads and (name != channel or KIND_BY_COMMAND[command_name] is not kind or is_full):
            yield kind, channel, payloads
            payloads, size = [], 0
        kind, channel, size = KIND_BY_COMMAND[command_name], name, size + len(name) + len(payload)
        payloads.append(payload)
    if payloads:
        yield kind, channel, payloads


class MessageBatch:
    """
    Consecutive messages on one channel.

    The encoded messages are cached, so that they can be reused for the next subscriber if it has
    subscribed to the same patterns.
    """

    def __init__(self, kind: SubscriptionKind, channel: str, payloads: Iterable[str]) -> None:
        """Encode *payloads*."""
        name, self._push_type = resp.bulk(channel), f"{kind}message"
        self._bodies = [name + resp.bulk(payload) for payload in payloads]
        """The encoded channel and text of each message."""
        self.size_bytes = sum(map(len, self._bodies))
        self._cache: dict[int, tuple[Sequence[str | None], resp.Reply]] = {}
        """The last call of :meth:`encode` for each RESP version, as (patterns, encoded result)."""

    def encode(self, patterns: Sequence[str | None], encoding: resp.Encoding) -> resp.Reply:
        """
        Encode the messages for one subscriber.

        *patterns* are the subscriber's patterns that match the channel, where None stands for a
        subscription to the channel itself. Each message is repeated once per pattern.
        """
        cached = self._cache.get(encoding.version)
        if cached is None or cached[0] != patterns:
            kinds = (
                (self._push_type,) if pattern is None else ("pmessage", pattern)
                for pattern in patterns
            )
            headers = [
                encode_push([*map(resp.bulk, kind)], encoding, extra_count=2) for kind in kinds
            ]
            parts = [part for body in self._bodies for header in headers for part in (header, body)]
            cached = self._cache[encoding.version] = patterns, b"".join(parts)
        return cached[1]


def encode_push(
    elements: Sequence[resp.Reply], encoding: resp.Encoding, *, extra_count: int = 0
) -> resp.Reply:
    """
    Encode a push message that begins with the encoded elements in *elements*.

    *extra_count* is the number of further elements, which the caller will append.
    """
    type_byte = b">" if encoding.version >= resp.RESP3 else b"*"
    return b"%b%d\r\n%b" % (type_byte, len(elements) + extra_count, b"".join(elements))
