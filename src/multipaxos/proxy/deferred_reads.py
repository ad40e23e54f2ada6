"""Makes our Redis proxy send reads with long replies one at a time, so as not to delay others."""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count

from multipaxos.chain.links import Chosen, Outcome, Refused
from multipaxos.front_end.commands.proxy_protocol import REPLY_DEFERRED_PREFIX
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.proxy.upstream import Upstream


def deferred_reply_length(outcome: Outcome) -> int:
    """
    Return the length of the reply if *outcome* says that the server held it back; else 0.

    A server holds a long reply back while it is busy sending other long replies.
    """
    match outcome:  # Chosen is the outcome of any request that was executed.
        case Chosen(result=Failure(text=text)) if text.startswith(REPLY_DEFERRED_PREFIX):
            return int(text.removeprefix(REPLY_DEFERRED_PREFIX))
        case _:
            return 0


class DeferredReads:
    """
    Retries the reads whose long replies a server has held back, one read at a time.

    This is fair queueing: the reads go in the order in which they would finish if they all shared
    the connection equally. So a shorter reply need not wait for all longer ones, and no read waits
    for ever.
    """

    def __init__(self, submit: Callable[[Command, OnOutcome], object], upstream: Upstream) -> None:
        """
        *submit* sends a read to the server.

        If the server holds back the reply once more, *submit* must pass the read to :meth:`add`.
        """
        self._submit = submit
        self._upstream = upstream
        self._arrival_order = count()
        self._virtual_time = 0.0
        """
        The virtual time of the fair queueing: how many characters a read would have received by
        now, if it had shared the connection equally with the others from the start.
        """
        self._reads: list[tuple[float, int, int, Command, OnOutcome]] = []
        """
        A heap of the waiting reads. At the top is the read that would finish first if all reads
        shared the connection equally.
        """
        self._current_callback: OnOutcome | None = None
        """The callback of the read that is in flight."""

    def add(self, read: Command, length: int, on_outcome: OnOutcome) -> None:
        """
        Queue the command *read*, to be sent to the server again when its turn comes.

        *length* is the number of characters in the reply that the server has held back.
        """
        if on_outcome == self._on_outcome:
            # The read that is in flight was deferred again. It does not lose its turn.
            self._submit(read, self._on_outcome)
            return
        finish_time = self._virtual_time + length
        heappush(self._reads, (finish_time, next(self._arrival_order), length, read, on_outcome))
        self._submit_next()

    def _submit_next(self) -> None:
        if self._reads and self._current_callback is None:
            _, _, length, read, self._current_callback = heappop(self._reads)
            self._virtual_time += length / (len(self._reads) + 1)
            self._submit(read, self._on_outcome)

    def _on_outcome(self, outcome: Outcome) -> None:
        on_outcome = self._current_callback
        self._current_callback = None
        assert on_outcome is not None, "a read was in flight"
        on_outcome(outcome)
        while self._reads and self._upstream.why_unavailable and type(outcome) is Refused:
            # No server can be used, and the waiting reads have waited as long as the read that was
            # just refused. So they are refused too.
            _, _, _, _, on_refused = heappop(self._reads)
            on_refused(outcome)
        self._submit_next()
