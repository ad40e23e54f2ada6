"""
Lets two of a queue's workers watch for new items, so that an item does not wake them all.

A worker watches while it has one of two *seats*. Each worker sees at its surveys whether a seat is
vacant. The seats only save time: the surveys also find any item that the watchers leave waiting.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf

from multipaxos.client.watching import Change
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.execution.calls import (
    BackgroundJob,
    Deadline,
    RecipeCall,
    RecipeRunner,
    none_if_refused,
)
from multipaxos.recipes.queueing.layout import QueueLayout

SEAT_TTL_MS = "15000"
SEAT_RENEWAL_SECONDS = 10
LEAVE_SECONDS_MAX = 0.5
"""How long a worker tries to give up its seat, which would also expire."""


class Lookout:
    """Calls *on_wake* in the background with each change of the wake key, while it has a seat."""

    def __init__(
        self, layout: QueueLayout, runner: RecipeRunner, on_wake: Callable[[Change], None]
    ) -> None:
        self._layout = layout
        self._runner = runner
        self._on_wake = on_wake
        self._id = runner.new_id()
        self._seat: str | None = None
        self._renew_at = -inf
        self._watch_job: BackgroundJob | None = None

    @property
    def is_watching(self) -> bool:
        """Whether changes are reported."""
        return self._watch_job is not None

    async def keep_or_take_seat(
        self, holders: Sequence[str | None], link: int, call: RecipeCall
    ) -> None:
        """Watch from *link* on, if the *holders* of the seats leave room for this worker."""
        seats = dict(zip(self._layout.seats, holders, strict=True))
        own_seats = [seat for seat, holder in seats.items() if holder == self._id]
        self._seat = own_seats[0] if own_seats else None
        if not own_seats or self._runner.now() >= self._renew_at:
            for seat in own_seats or [seat for seat, holder in seats.items() if holder is None]:
                if await self._try_to_take(seat, seats[seat], call):
                    break
        if self._seat is None:
            self._stop_watching()
        elif not self.is_watching:
            self._start_watching(link)

    async def leave(self) -> None:
        """Stop watching, and leave the seat to another worker."""
        self._stop_watching()
        seat, self._seat = self._seat, None
        if seat is not None:
            runner = self._runner
            with suppress(MultipaxosError), RecipeCall(runner, runner.call_limiter) as call:
                call.deadline = Deadline(runner.now, runner.now() + LEAVE_SECONDS_MAX)
                await call.transact({seat: self._id}, ("DEL", seat))

    async def _try_to_take(self, seat: str, holder: str | None, call: RecipeCall) -> bool:
        write = call.transact({seat: holder}, ("SET", seat, self._id, "PX", SEAT_TTL_MS))
        reply = await none_if_refused(write)
        self._seat = None if reply is None or reply.result is None else seat
        self._renew_at = self._runner.now() + SEAT_RENEWAL_SECONDS
        return self._seat is not None

    def _start_watching(self, link: int) -> None:
        async def watch(call: RecipeCall) -> None:
            try:
                with suppress(MultipaxosError):  # The next survey gets the same error, or retries.
                    call.watch(link, key=self._layout.wake)
                    while change := await call.next_change(call.deadline):
                        self._on_wake(change)
                        if change.missed:
                            call.watch(change.link + 1, key=self._layout.wake)
            finally:
                if self._watch_job is job:
                    self._watch_job = None

        job = self._watch_job = self._runner.new_job(watch)
        try:
            job.start()
        except RuntimeError:  # No thread can start.
            self._watch_job = None

    def _stop_watching(self) -> None:
        job, self._watch_job = self._watch_job, None
        if job is not None:
            job.stop()
