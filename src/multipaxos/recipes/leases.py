"""
Keys that are held under a lease: how they are taken, renewed and released.

A held key has a text that is unique to the hold, and expires in the chain one lease after its
holder last renewed it. So only the chain decides when a lease is over, and others simply see the
key vanish. Every later write of the holder is conditional on that text.

The holder trusts a lease from *before it asked*, on its own clock, and for a little less than the
lease. The chain's time never runs faster than true time, so the holder stops trusting the lease
before anyone else can take the key. (C. Gray and D. Cheriton, Leases, 1989)
"""

import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from math import ceil, floor, inf, log2
from typing import TypeAlias
from weakref import WeakSet

from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.lock_records import revoked
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.calls import (
    RETRY_SECONDS,
    Call,
    Deadline,
    Job,
    Reply,
    Runner,
    is_outage,
    is_refusal,
    log,
)
from multipaxos.recipes.crowds import Signal
from multipaxos.recipes.lock_record import text_of_hold
from multipaxos.system.forking import notice_fork, tell_after_fork

RENEWALS_PER_LEASE = 4
"""A hold is renewed after a quarter of its lease, and given up when only a quarter is left."""
TICK_SECONDS_MAX = 0.25
"""
A renewal is brought forward to a multiple of this in the time of day, or less with a short lease.

So the renewals of many programs share links. Nothing else depends on their clocks agreeing.
"""
TICKS_PER_RENEWAL_MIN = 8
IDLE_SECONDS = 1.0
"""A keeper that has nothing to keep ends within this time. A loop of turns thus needs only one."""
HOLDS_PER_REQUEST = 1000
"""The most holds that one transaction renews or releases; a request has a limit on its words."""
ANCHOR = "anchor"
"""The text of a key that others are tied to; its key is unique."""

OnLost: TypeAlias = Callable[[str], object]
OnDoubt: TypeAlias = Callable[[bool], object]
Releasing: TypeAlias = Callable[["Hold", Call], Awaitable[bool]]


@dataclass(eq=False, slots=True)
class Hold:
    """
    A claim on *key*, valid while the key has *text*, and trusted *until* a local time.

    *release* holds the commands that give it up. *is_kept* is true if it is renewed in the
    background. *on_lost* is called with the key if it is lost. *token* is its fencing token.
    *ticket_key* is the key of an heir's ticket, which stays until the release. *anchor* is the hold
    that its key may be tied to; once it is known to be, *until* is infinite. See :mod:`.ties`.
    *listed_in* is a key that must last as long as this one, and is renewed with it. *period* is the
    key of a period that was used up with it; see :mod:`.periods`. The signal *ended* is set as
    soon as the hold is given up or released, and so before anybody else can get the key. A hold
    *is dropped* once the program can no longer release it.
    """

    key: str
    text: str
    release: tuple[Command, ...]
    is_kept: bool = False
    on_lost: OnLost | None = None
    until: float = -inf
    token: int = 0
    ticket_key: str = ""
    anchor: "Hold | None" = None
    listed_in: str | None = None
    period: "Hold | None" = None
    ended: Signal | None = None
    is_dropped: bool = False

    @property
    def ends_at(self) -> float:
        """The local time from which the hold cannot be trusted."""
        return self.until if self.anchor is None else min(self.until, self.anchor.until)


@contextmanager
def logging_errors() -> Iterator[None]:
    """Log an exception of a user's callback, which must not end the work in the background."""
    try:
        yield
    except Exception:  # noqa: BLE001 - a callback may raise anything
        log.exception("a callback raised an exception")


all_leases: "WeakSet[Leases]" = WeakSet()
"""The holders in this process."""


class Leases:
    """The holds of one holder, which may have *given* a name. Threads may share it."""

    def __init__(
        self,
        runner: Runner,
        *,
        name: str = "",
        lease_seconds: float = 10.0,
        clock_rate_error: float = 0.01,
        on_doubt: OnDoubt | None = None,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """Hold nothing yet. Raises ValueError for an invalid lease."""
        if not 0 < lease_seconds < inf:
            raise ValueError(f"lease_seconds must be above 0, not {lease_seconds!r}")
        if not 0 <= clock_rate_error < 1:
            raise ValueError(
                f"clock_rate_error must be from 0 to below 1, not {clock_rate_error!r}"
            )
        self.runner = runner
        self.given_name = name
        self.lease_seconds = lease_seconds
        self.trusted_seconds = lease_seconds * (1 - clock_rate_error) / (1 + clock_rate_error)
        self.now = clock or runner.now
        self.keeps_all = False
        """Whether all holds are renewed in the background, and not only those that ask for it."""
        self._on_doubt = on_doubt
        self.milliseconds = str(ceil(lease_seconds * 1000))
        self._renewal_seconds = self.trusted_seconds / RENEWALS_PER_LEASE
        # A power of two, so that the ticks of different leases coincide.
        tick_seconds = 2.0 ** floor(log2(self._renewal_seconds / TICKS_PER_RENEWAL_MIN))
        self._tick_seconds = min(tick_seconds, TICK_SECONDS_MAX)
        self.after_fork()
        tell_after_fork(self)
        all_leases.add(self)

    def after_fork(self) -> None:
        """Forget all holds: they belong to the parent."""
        self.id = self.runner.new_id()
        self.is_in_doubt = False
        """Whether the last renewal went unanswered."""
        self._holds: dict[str, Hold] = {}
        """The holds, by key."""
        self._lost: dict[str, Hold] = {}
        """The lost holds whose keys may still exist."""
        self._keeper: Job | None = None
        """The job that renews holds and reports their loss."""
        # Nothing waits while it holds this lock, so it also suits asyncio and gevent.
        self._lock = threading.Lock()

    @property
    def name(self) -> str:
        """The name that others see."""
        return self.given_name or str(self.runner.name)

    def is_held(self, hold: Hold | None) -> bool:
        """Tell whether *hold* can be trusted now. Once it cannot, it never can again."""
        notice_fork()
        return hold is not None and self._holds.get(hold.key) is hold and self.now() < hold.ends_at

    def find(self, key: str) -> Hold | None:
        """Return the hold on *key*, if it can be trusted now."""
        hold = self._holds.get(key)
        return hold if self.is_held(hold) else None

    def pop_lost(self, key: str) -> Hold | None:
        """Return the lost hold that may still occupy *key*, and forget it."""
        return self._lost.pop(key, None)

    @property
    def holds(self) -> list[Hold]:
        """All holds that were neither released nor found to be lost."""
        return list(self._holds.values())

    # -- taking ------------------------------------------------------------------------------------

    def new_hold(self, key: str, *, is_kept: bool, on_lost: OnLost | None) -> Hold:
        """Return a hold on *key* that is not taken yet."""
        text = text_of_hold(self.name, self.runner.time_of_day(), self.runner.new_id())
        return Hold(key, text, (("DEL", key),), is_kept=is_kept, on_lost=on_lost)

    async def take(
        self,
        hold: Hold,
        watched: Mapping[str, str | None],
        *commands: Command,
        ticket: Hold | None = None,
        by: Command | None = None,
        above: int = 0,
        call: Call,
    ) -> Reply | None:
        """
        Take *hold* and run *commands*, if the *watched* keys have these values.

        The same transaction releases the *ticket*. Return its link and the results of *commands*,
        or None if the hold was not taken. The key is set *by* SET, unless another command is given.
        The hold's token is that link, unless it takes more to be *above* the given token.
        """
        taking = [by or ("SET", hold.key, hold.text, "PX", self.milliseconds), *commands]
        if ticket is not None:
            watched = {**watched, ticket.key: ticket.text}
            taking += ticket.release
        hold.until = self.now() + self.trusted_seconds
        try:
            link, results = await call.transact(watched, *taking)
            if results is None:
                return None
            if self.is_due(hold):
                # The answer was slow, and the caller must not start with a lease that is ending.
                asked_at = self.now()
                if not await self._apply([hold], self._renewal_of, call):
                    return None
                hold.until = asked_at + self.trusted_seconds
            if self.now() >= hold.until:
                await self._release_all([hold], call)
                return None
        except BaseException as error:
            if not is_refusal(error):
                self.abandon(hold)  # The transaction may have been applied.
            raise
        hold.token = max(link, above + 1)
        self.add(hold)
        if ticket is not None:
            self._remove([ticket])
        return Reply(link, results[1 : 1 + len(commands)])

    def add(self, hold: Hold) -> None:
        """Trust *hold*, which the chain has granted."""
        with self._lock:
            replaced = self._holds.get(hold.key)
            if replaced is not None:
                self._unlist(replaced)
            self._list(hold)
        if replaced is not None:
            self._report_lost([replaced])  # The key was free, so that hold had ended.
        if hold.is_kept or hold.on_lost is not None or self.keeps_all:
            self.start_keeper()
        self._set_doubt(is_in_doubt=False)

    def forget_all(self) -> None:
        """Stop trusting all holds, because their keys are about to be deleted."""
        self._remove(self.holds)

    def _remove(self, holds: Sequence[Hold]) -> list[Hold]:
        """Stop trusting *holds*; return those that were listed."""
        with self._lock:
            removed = [hold for hold in dict.fromkeys(holds) if self._holds.get(hold.key) is hold]
            for hold in removed:
                self._unlist(hold)
        # A thread is costly to start, so it stays for the next hold. A task might outlive its loop.
        if self.runner.is_async and any(hold.is_kept for hold in removed):
            self.stop_idle_keeper()
        return removed

    def _list(self, hold: Hold) -> None:
        self._holds[hold.key] = hold

    def _unlist(self, hold: Hold) -> None:
        del self._holds[hold.key]
        if hold.ended is not None:
            hold.ended.set()

    # -- renewing ----------------------------------------------------------------------------------

    async def renew(self, holds: Sequence[Hold], call: Call) -> None:
        """Start a new lease for all *holds*, in one transaction; report those that are lost."""
        self._let_run_out([hold for hold in holds if hold.is_dropped])
        for some in batches(holds):
            batch = list(dict.fromkeys([*_anchors_of(some), *some]))
            asked_at = self.now()
            try:
                trusted = [hold for hold in batch if self.is_held(hold)]
                found = set(await self._apply(trusted, self._renewal_of, call))
            except MultipaxosError:
                self._set_doubt(is_in_doubt=True)
                raise
            renewed = set(filter(self.is_held, found))
            with self._lock:
                for hold in renewed:
                    hold.until = max(hold.until, asked_at + self.trusted_seconds)
            if trusted:
                self._set_doubt(is_in_doubt=False)
            self._lose([hold for hold in trusted if hold not in found])
            self._give_up([hold for hold in batch if hold not in renewed])

    def _let_run_out(self, dropped: Sequence[Hold]) -> None:
        for hold in self._remove(dropped):
            log.warning("%r is no longer renewed: its item was dropped without done()", hold.key)
            if hold.anchor is not None:
                self.abandon(hold)  # A tied key would never expire.

    def _renewal_of(self, hold: Hold) -> Sequence[Command]:
        keys = [hold.key] if hold.listed_in is None else [hold.key, hold.listed_in]
        return [("PEXPIRE", key, self.milliseconds, "GT") for key in keys]  # GT leaves a tie alone.

    async def _renew_kept(self, holds: Sequence[Hold], call: Call) -> None:
        await self.renew(holds, call)

    def _timed_holds(self) -> list[Hold]:
        """Return the holds whose leases the keeper must follow."""
        return self.holds

    def start_keeper(self) -> None:
        """Make sure that the keeper runs for as long as anything is held."""
        notice_fork()
        with self._lock:
            if self._keeper is not None or not self._holds:
                return
            keeper = self._keeper = self.runner.job(self._keep)
        keeper.start()

    def stop_idle_keeper(self) -> bool:
        """Stop the keeper if nothing is held; tell whether that is so."""
        with self._lock:
            if self._holds:
                return False
            keeper, self._keeper = self._keeper, None
        if keeper is not None:
            keeper.stop()
        return True

    async def _keep(self, call: Call) -> None:
        """Renew the kept holds when the first is due, and give up those that are running out."""
        while not self.stop_idle_keeper():
            now = self.now()
            self._give_up([hold for hold in self._timed_holds() if self._loss_time(hold) <= now])
            holds = self._timed_holds()
            kept = sorted(filter(self._is_kept, holds), key=self._renewal_time)
            renewal_at = min(map(self._renewal_time, kept), default=inf)
            # A hold that is taken from now on needs nothing for this long, so nobody must wake us.
            look_at = min([now + self._renewal_seconds, *map(self._loss_time, holds)])
            if now < renewal_at - self._tick_seconds:
                seconds = self._until_last_tick(min(renewal_at - now, IDLE_SECONDS))
                await call.sleep(min(seconds, look_at - now))
                continue
            call.deadline = Deadline(self.now, look_at)
            try:
                await self._renew_kept(kept[:HOLDS_PER_REQUEST], call)
            except MultipaxosError:
                await call.sleep(min(RETRY_SECONDS, call.deadline.seconds_left))

    def _until_last_tick(self, seconds: float) -> float:
        """Return the time until the last tick within the next *seconds*."""
        return seconds - (self.runner.time_of_day() + seconds) % self._tick_seconds

    def is_due(self, hold: Hold) -> bool:
        """Tell whether *hold* is due for renewal."""
        return self.now() >= self._renewal_time(hold)

    def _is_kept(self, hold: Hold) -> bool:
        return hold.is_kept or self.keeps_all

    def _renewal_time(self, hold: Hold) -> float:
        return hold.ends_at - self.trusted_seconds + self._renewal_seconds

    def _loss_time(self, hold: Hold) -> float:
        """Return when to give up *hold*: early, unless its holder may still renew it by hand."""
        return hold.ends_at - self._renewal_seconds * self._is_kept(hold)

    def _give_up(self, holds: Sequence[Hold]) -> None:
        """Lose those *holds* that are listed, and their anchors, which would keep them alive."""
        listed = [hold for hold in holds if self._holds.get(hold.key) is hold]
        self._lose([*listed, *_anchors_of(listed)])

    def _lose(self, holds: Sequence[Hold]) -> None:
        # Their keys are left to expire, which gives the holder time to stop its work.
        lost = self._remove(holds)
        if anchors := {hold for hold in lost if hold.text == ANCHOR}:
            lost += self._remove([hold for hold in self.holds if hold.anchor in anchors])
        if lost:
            since = self.now() - self.lease_seconds
            recent = {key: hold for key, hold in self._lost.copy().items() if hold.ends_at > since}
            self._lost = recent | {hold.key: hold for hold in lost}
        self._report_lost(lost)

    def _report_lost(self, holds: Sequence[Hold]) -> None:
        callbacks = [partial(hold.on_lost, hold.key) for hold in holds if hold.on_lost is not None]

        async def report(_: Call) -> None:
            for callback in callbacks:
                with logging_errors():
                    callback()

        if callbacks:
            # A job of their own, so that a slow callback delays no renewal.
            self.runner.job(report).start()

    def _set_doubt(self, *, is_in_doubt: bool) -> None:
        was_in_doubt, self.is_in_doubt = self.is_in_doubt, is_in_doubt
        if self._on_doubt is not None and is_in_doubt != was_in_doubt:
            with logging_errors():
                self._on_doubt(is_in_doubt)

    # -- releasing ---------------------------------------------------------------------------------

    async def release(self, *holds: Hold, call: Call, by: Releasing | None = None) -> bool:
        """
        Release *holds*; return whether all were held until now.

        They are no longer trusted from this call on. In an outage, a job finishes the release.
        """
        trusted = list(filter(self.is_held, holds))
        if len(trusted) < len(holds):
            lapsed = [hold for hold in holds if not self.is_held(hold)]
            self._report_lost(self._remove(lapsed))
            self.abandon(*lapsed)
        try:
            was_held = await self.release_now(trusted, call, by)
        except MultipaxosError as error:
            if not is_outage(error):
                raise
            was_held = True
        return was_held and len(trusted) == len(holds)

    async def release_now(
        self, holds: Sequence[Hold], call: Call, by: Releasing | None = None
    ) -> bool:
        """Release *holds*, if possible *by* a quicker way; return whether the chain had all."""
        self._remove(holds)
        try:
            is_done = by is not None and bool(holds) and await by(holds[0], call)
            return is_done or await self._release_all(holds, call)
        except BaseException:
            self.abandon(*holds)
            raise

    def abandon(self, *holds: Hold) -> None:
        """Release *holds* in the background, if that succeeds before they expire anyway."""
        self._remove(holds)
        if holds:
            self.runner.clean_up(partial(self._release_eventually, holds))

    async def _release_eventually(self, holds: Sequence[Hold], call: Call) -> None:
        call.deadline = Deadline.after(self.runner.now, self.lease_seconds)
        try:
            await call.persist(lambda: self._release_all(holds, call))
        except MultipaxosError:
            self._lose(_anchors_of(holds))  # Tied keys would never expire.

    async def _release_all(self, holds: Sequence[Hold], call: Call) -> bool:
        count = 0
        for batch in batches(sorted(holds, key=lambda hold: hold.text == ANCHOR)):
            found = set(await self._apply(batch, lambda hold: hold.release, call))
            gone = [hold for hold in batch if hold not in found]
            flushed = [Hold(hold.key, text, ()) for hold in gone if (text := revoked(hold.text))]
            await self._apply(flushed, lambda hold: [("DEL", hold.key)], call)
            count += len(found)
        return count == len(holds)

    # -- many holds at once ------------------------------------------------------------------------

    async def _apply(
        self, holds: Sequence[Hold], commands_of: Callable[[Hold], Sequence[Command]], call: Call
    ) -> list[Hold]:
        """Run the commands of those *holds* that the chain still has; return these holds."""
        if not holds:
            return []
        commands = [command for hold in holds for command in commands_of(hold)]
        reply = await call.transact({h.key: h.text for h in holds}, *commands)
        self._hear_of(reply.link)
        if reply.result is not None:
            return list(holds)
        if len(holds) == 1:
            return []
        _, texts = await call.execute("MGET", *(hold.key for hold in holds))
        left = [hold for hold, text in zip(holds, texts, strict=True) if text == hold.text]
        # In halves, so that a stream of releases cannot make every attempt fail.
        middle = len(left) // 2
        first = await self._apply(left[:middle], commands_of, call)
        return first + await self._apply(left[middle:], commands_of, call)

    def _hear_of(self, link: int) -> None:
        """Note that the chain has reached *link*. Does nothing by default."""


def _anchors_of(holds: Sequence[Hold]) -> list[Hold]:
    return [hold.anchor for hold in holds if hold.anchor is not None]


def batches(holds: Sequence[Hold]) -> Iterator[Sequence[Hold]]:
    """Return *holds* in parts that each fit into a request."""
    return (holds[at : at + HOLDS_PER_REQUEST] for at in range(0, len(holds), HOLDS_PER_REQUEST))
