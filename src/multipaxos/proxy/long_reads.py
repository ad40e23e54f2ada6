"""Sends reads with long replies one at a time, so that they do not hold up other replies."""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.front_end.commands.relayed import BACKED_UP
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.proxy.upstream import Upstream


def length_in(outcome: Outcome) -> int:
    """
    Return the length of the reply if *outcome* says that the server held it back; else 0.

    A server holds a long reply back while it is busy sending other long replies.
    """
    match outcome:
        case Chosen(result=Failure(text=text)) if text.startswith(BACKED_UP):
            return int(text.removeprefix(BACKED_UP))
        case _:
            return 0


class LongReads:
    """
    Retries the reads whose long replies a server has held back, one read at a time.

    This is fair queueing: the reads go in the order in which they would finish if they all shared
    the connection equally. So a shorter reply need not wait for all longer ones, and no read waits
    for ever.
    """

    def __init__(self, submit: Callable[[Command, OnOutcome], object], upstream: Upstream) -> None:
        """
        Start with no waiting reads. *submit* is the function that sends a read to the server.

        If the server holds back the reply once more, *submit* must pass the read to :meth:`add`.
        """
        self._submit, self._upstream = submit, upstream
        self._numbers = count()
        self._share = 0.0
        """
        The virtual time of the fair queueing: how many characters a read would have received by
        now, if it had shared the connection equally with the others from the start.
        """
        self._reads: list[tuple[float, int, int, Command, OnOutcome]] = []
        """
        A heap of the waiting reads. At the top is the read that would finish first if all reads
        shared the connection equally.
        """
        self._current: OnOutcome | None = None
        """The callback of the read that is under way."""

    def add(self, read: Command, length: int, on_outcome: OnOutcome) -> None:
        """
        Queue the command *read*, to be sent to the server again when its turn comes.

        *length* is the number of characters in the reply that the server has held back.
        """
        if on_outcome == self._ended:
            self._submit(read, self._ended)
            return
        heappush(self._reads, (self._share + length, next(self._numbers), length, read, on_outcome))
        self._go_on()

    def _go_on(self) -> None:
        if self._reads and self._current is None:
            _, _, length, read, self._current = heappop(self._reads)
            self._share += length / (len(self._reads) + 1)
            self._submit(read, self._ended)

    def _ended(self, outcome: Outcome) -> None:
        on_outcome, self._current = self._current, None
        assert on_outcome is not None, "a read was under way"
        on_outcome(outcome)
        while self._reads and self._upstream.why_not and type(outcome) is Refused:
            # No server can be used, and the waiting reads have waited as long as the read that was
            # just refused. So they are refused too.
            heappop(self._reads)[-1](outcome)
        self._go_on()
