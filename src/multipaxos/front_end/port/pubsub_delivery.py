"""Queues Pub/Sub messages for delivery to subscribers, and encodes them in batches."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import SubscriptionKind
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.commands.publishing import PUBLISH, SPUBLISH
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.state_machine import Command

BATCH_MESSAGES_MAX = 128
BATCH_CHARACTERS_MAX = 16 * 1024
"""The approximate size limit of a batch. A longer message forms a batch by itself."""

KIND_BY_COMMAND = {PUBLISH: SubscriptionKind.CHANNEL, SPUBLISH: SubscriptionKind.SHARD}

_ENDED = object()


class DeliveryQueue:
    """Runs jobs (``Steps`` generators) one after the other, a few milliseconds at a time."""

    def __init__(self, scheduler: TimeSlicer) -> None:
        self.memory_bytes = 0
        """The memory that all jobs hold."""
        self._scheduler = scheduler
        self._jobs: deque[tuple[Steps[None], int]] = deque()
        """The unfinished jobs, each with the memory that it holds. The first may have begun."""

    def __bool__(self) -> bool:
        """Return whether the queue still has work to do."""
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
        front_job, front_bytes = self._jobs.popleft()
        without_messages = [(job, size) for job, size in self._jobs if not size]
        self._jobs = deque([(front_job, front_bytes), (replacement, 0), *without_messages])
        self.memory_bytes = front_bytes

    def _run_jobs(self) -> Steps[None]:
        while self._jobs:
            job, size = self._jobs[0]
            yield from job
            self._jobs.popleft()
            self.memory_bytes -= size
            if self._jobs:
                yield


def batch_messages(
    messages: Iterable[Command],
) -> Iterator[tuple[SubscriptionKind, str, list[str]]]:
    """Batch consecutive *messages* on the same channel. Yield (kind, channel, payloads)."""
    kind = SubscriptionKind.CHANNEL
    channel = ""
    payloads: list[str] = []
    size = 0
    for command_name, name, payload in messages:
        is_full = len(payloads) == BATCH_MESSAGES_MAX or size + len(payload) > BATCH_CHARACTERS_MAX
        if payloads and (name != channel or KIND_BY_COMMAND[command_name] is not kind or is_full):
            yield kind, channel, payloads
            payloads = []
            size = 0
        kind = KIND_BY_COMMAND[command_name]
        channel = name
        size += len(name) + len(payload)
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
        name = resp.bulk(channel)
        self._push_type = f"{kind}message"  # "message", or "smessage" for a shard channel.
        self._bodies = [name + resp.bulk(payload) for payload in payloads]
        """The encoded channel and payload of each message."""
        self.size_bytes = sum(map(len, self._bodies))
        self._cache: dict[int, tuple[Sequence[str | None], resp.Reply]] = {}
        """The last call of :meth:`encode` for each RESP version, as (patterns, encoded result)."""

    def encode(self, patterns: Sequence[str | None], encoding: resp.Encoding) -> resp.Reply:
        """
        Encode the messages for one subscriber.

        *patterns* are the subscriber's patterns that match the channel, where None stands for a
        subscription to the channel itself. Each message is repeated once per pattern.
        """
        if encoding.version in self._cache:
            cached_patterns, encoded = self._cache[encoding.version]
            if cached_patterns == patterns:
                return encoded
        headers = []
        for pattern in patterns:
            elements = [self._push_type] if pattern is None else ["pmessage", pattern]
            # The two extra elements are the channel and the payload.
            headers.append(encode_push([*map(resp.bulk, elements)], encoding, extra_count=2))
        parts = [part for body in self._bodies for header in headers for part in (header, body)]
        encoded = b"".join(parts)
        self._cache[encoding.version] = patterns, encoded
        return encoded


def encode_push(
    elements: Sequence[resp.Reply], encoding: resp.Encoding, *, extra_count: int = 0
) -> resp.Reply:
    """
    Encode a push message that begins with the already encoded *elements*.

    *extra_count* is the number of further elements, which the caller will append.
    """
    type_byte = b">" if encoding.version >= resp.RESP3 else b"*"
    return b"%b%d\r\n%b" % (type_byte, len(elements) + extra_count, b"".join(elements))
