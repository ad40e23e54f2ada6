"""
Queues published messages for delivery, and encodes them.

A *run* is a series of consecutive messages on one channel, which are encoded and delivered
together.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import NameKind
from multipaxos.loop.slices import Slices
from multipaxos.machines.commands.publishing import PUBLISH, SPUBLISH
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.state_machine import Command

MESSAGES_TOGETHER = 128
"""The most messages in one run."""
CHARACTERS_TOGETHER = 16 * 1024
"""The approximate size limit of a run, in characters. A longer message is a run by itself."""

KIND_OF = {PUBLISH: NameKind.CHANNEL, SPUBLISH: NameKind.SHARD}

_ENDED = object()


class DeliveryQueue:
    """Runs jobs strictly one after the other, a few milliseconds at a time. Each is a generator."""

    def __init__(self, slices: Slices) -> None:
        """Begin without jobs."""
        self.held_bytes = 0
        """The memory that all jobs hold."""
        self._slices = slices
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
            self._slices.begin(self._work(), lambda _: None)
        self._jobs.append((job, size))
        self.held_bytes += size

    def shed(self, instead: Steps[None]) -> None:
        """
        Drop all waiting jobs that hold messages. The job at the front of the queue is kept.

        *instead* is a job that replaces the dropped ones. It runs right after the front job.
        """
        first = self._jobs.popleft()
        self._jobs = deque([first, (instead, 0), *(one for one in self._jobs if not one[1])])
        self.held_bytes = first[1]

    def _work(self) -> Steps[None]:
        while self._jobs:
            yield from self._jobs[0][0]
            size = self._jobs.popleft()[1]
            self.held_bytes -= size
            if self._jobs:
                yield


def runs_of(messages: Iterable[Command]) -> Iterator[tuple[NameKind, str, list[str]]]:
    """Group *messages* into runs. Yield (kind of channel, channel name, texts) for each run."""
    kind, channel, texts, size = NameKind.CHANNEL, "", list[str](), 0
    for verb, name, text in messages:
        is_full = len(texts) == MESSAGES_TOGETHER or size + len(text) > CHARACTERS_TOGETHER
        if texts and (name != channel or KIND_OF[verb] is not kind or is_full):
            yield kind, channel, texts
            texts, size = [], 0
        kind, channel, size = KIND_OF[verb], name, size + len(name) + len(text)
        texts.append(text)
    if texts:
        yield kind, channel, texts


class MessageRun:
    """
    Consecutive messages on one channel.

    The encoded messages are cached, so that they can be reused for the next subscriber if it has
    subscribed to the same patterns.
    """

    def __init__(self, kind: NameKind, channel: str, texts: Iterable[str]) -> None:
        """Encode *texts*."""
        name, self._word = resp.bulk(channel), f"{kind}message"
        self._bodies = [name + resp.bulk(text) for text in texts]
        """The encoded channel and text of each message."""
        self.size = sum(map(len, self._bodies))
        self._last: dict[int, tuple[Sequence[str | None], resp.Reply]] = {}
        """The last call of :meth:`pushes` for each RESP version, as (patterns, encoded result)."""

    def pushes(self, patterns: Sequence[str | None], encoding: resp.Encoding) -> resp.Reply:
        """
        Encode the messages for one subscriber.

        *patterns* are the subscriber's patterns that match the channel, where None stands for a
        subscription to the channel itself. Each message is repeated once per pattern.
        """
        last = self._last.get(encoding.version)
        if last is None or last[0] != patterns:
            kinds = ((self._word,) if one is None else ("pmessage", one) for one in patterns)
            heads = [push([*map(resp.bulk, kind)], encoding, more=2) for kind in kinds]
            parts = [part for body in self._bodies for head in heads for part in (head, body)]
            last = self._last[encoding.version] = patterns, b"".join(parts)
        return last[1]


def push(words: Sequence[resp.Reply], encoding: resp.Encoding, *, more: int = 0) -> resp.Reply:
    """
    Encode a push message that begins with the encoded elements in *words*.

    *more* is the number of further elements, which the caller will append.
    """
    mark = b">" if encoding.version >= resp.NEWER_VERSION else b"*"
    return b"%b%d\r\n%b" % (mark, len(words) + more, b"".join(words))
