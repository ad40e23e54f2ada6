"""
Serves blocked clients (*waiters*) by retrying their commands as non-blocking requests (*pops*).

A client of a command such as BLPOP or XREAD waits at this server. When data arrives for it, the
server submits the client's command as an ordinary request that does not block. That request is
called a pop even if it only reads a stream.

Waiters are not replicated. When a link (an entry of the replicated log) leaves n elements at a key,
this server submits pops for the first n waiters in that key's queue. If another server was quicker,
a waiter gets nothing and keeps its place.

To keep the commands linearizable (invariant I11), a waiter gets nil only if its keys were empty at
some moment of its wait. There are two ways to know that:

- The waiter's own pop has found the keys empty.
- This server has found the keys empty after a *read barrier* that began during the wait. A read
  barrier is an empty read that brings this server's state up to date.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import islice

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID, Unknown
from multipaxos.front_end.containment import contain
from multipaxos.front_end.requests.pops import Pop, Pops, Waiter
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.slices import Slices
from multipaxos.machines.commands.waits import Want, pinned, reads_of_last_ids, wait_of
from multipaxos.machines.keyspace.codings import TODAY
from multipaxos.machines.keyspace.databases import entries_of, split_name
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.pieces import among
from multipaxos.machines.pipelines import pack
from multipaxos.machines.state_machine import Failure
from multipaxos.runtime.node.node import Node

POPS_TOGETHER = 128
"""
The maximum number of pops that a server may have under way at the same time.

Without this limit, pops could fill the server's queue of requests that wait to be replicated.
"""
KEYS_TOGETHER = 4096
"""
The limit on the total number of keys in the pops under way. At the limit, further pops wait.

Every server must check all keys of the pops in an entry of the replicated log, so this limit bounds
the work of applying one entry.
"""


class Waiters:
    """The clients that wait in a blocking command at one server."""

    def __init__(self, server: Node, clock: Scheduler) -> None:
        """Serve the waiters of *server*."""
        self._pops = Pops(server.requests, clock, server.log, lambda: server.instance)
        self._server, self._clock = server, clock
        self._all: dict[Waiter, None] = {}
        self._queues: dict[str, dict[Want, OrderedDict[Waiter, None]]] = {}
        """
        The queues of waiters, oldest first. Each key has one queue for each kind of thing that is
        waited for there, such as an element of a list.
        """
        self._keys_to_serve: dict[str, None] = {}
        """The keys whose queues of waiters are to be served in the next pass of ``_rounds``."""
        self._called: OrderedDict[Waiter, None] = OrderedDict()
        """The waiters whose pops are to be submitted next."""
        self._popping: dict[Waiter, int] = {}
        """The waiters whose pops are under way, each with its number of keys."""
        self._new: dict[Waiter, None] = {}
        """
        The waiters that need a read barrier: an empty read that makes sure that this server has
        applied all writes from before their waits began.
        """
        self._checks: list[tuple[Waiter, Callable[[Waiter], None]]] = []
        """The waiters to check in the next pass of ``_rounds``, each with the method to call."""
        self._slices = Slices(clock)
        self._has_work = False
        """
        Whether a further *round* is needed: one pass over the keys and waiters that need attention.
        """
        self._is_running = False
        """Whether ``_rounds``, the loop that serves the waiters, is scheduled or running."""
        self._is_reading = False
        """Whether a read barrier (an empty read that updates this server's state) is under way."""

    def __len__(self) -> int:
        """Return the number of waiters."""
        return len(self._all)

    def count_keys(self) -> tuple[int, int]:
        """Return how many keys have waiters, and how many have a waiter from a consumer group."""
        wants = self._queues.values()
        return len(wants), sum(any(one.group is not None for one in each) for each in wants)

    def add(self, waiter: Waiter) -> None:
        """Put *waiter* at the end of the queue at each of its keys."""
        self._all[waiter] = None
        self._enqueue(waiter)
        if waiter.wait.seconds:
            waiter.timeout.set(self._clock, waiter.wait.seconds, partial(self._time_up, waiter))
        if reads_of_last_ids(waiter.command):
            # This is an XREAD with ``$``. Read the stream's last id at once if possible, so that an
            # entry that is added right after this command counts as new.
            (self._pop if self._may_begin_pop() else self._call)(waiter)

    def _enqueue(self, waiter: Waiter) -> None:
        if not waiter.is_current:
            self._new[waiter] = None
        for key, want in waiter.wait.wants():
            self._queues.setdefault(key, {}).setdefault(want, OrderedDict())[waiter] = None
        self.serve_soon(waiter.wait.keys)

    def _dequeue(self, waiter: Waiter) -> None:
        for key, want in waiter.wait.wants():
            queues = self._queues[key]
            del queues[want][waiter]
            if not queues[want]:
                del queues[want]
            if not queues:
                del self._queues[key]

    def remove(self, waiter: Waiter) -> None:
        """End the wait of *waiter*. From now on, no element may be popped for it."""
        del self._all[waiter]
        self._new.pop(waiter, None)
        self._called.pop(waiter, None)
        self._popping.pop(waiter, None)
        waiter.timeout.cancel()
        self._dequeue(waiter)
        if waiter.pop is not None:
            self._pops.withdraw(waiter.pop)
        self.serve_soon(waiter.wait.keys)

    def serve_soon(self, keys: Collection[str] | None) -> None:
        """Schedule serving the waiters at *keys*. If *keys* is None, do so for all keys."""
        if self._queues:
            waited_for = self._queues if keys is None else among(keys, self._queues)
            self._keys_to_serve.update(dict.fromkeys(waited_for))
            if self._keys_to_serve or self._called:
                self._plan()

    def refuse_those_before_barrier(self, reason: str) -> None:
        """
        Refuse the waiters for which this server must first bring its state up to date.

        This is called when the server is cut off from the majority, and so cannot catch up.
        """
        unread = [one for one in self._all if not one.is_current and one.pop is None]
        self._end_each(unread, Refused(reason=reason))

    def interrupt(self, reason: str) -> None:
        """End all waits, because this server has lost the majority and would miss new elements."""
        self._end_each(self._popping, Unknown(reason=reason))
        self._end_each(self._all, Refused(reason=reason))

    # -- whose turn it is --------------------------------------------------------------------------

    def _plan(self) -> None:
        """
        Schedule a *round*: one pass over the keys and waiters that need attention.

        The round cannot run at once, because the Paxos protocol may be in the middle of handling an
        event.
        """
        if not self._is_running:
            self._slices.begin(self._rounds(), lambda _: None)
        self._is_running = self._has_work = True

    def _rounds(self) -> Steps[None]:
        while self._has_work:
            self._has_work, keys_to_serve, self._keys_to_serve = False, self._keys_to_serve, {}
            for key in keys_to_serve:
                for want in tuple(self._queues.get(key, ())):
                    with self._failing(self._queues.get(key, {}).get(want, ())):
                        self._call_first(key, want)
                    yield
            while self._called and self._may_begin_pop():
                self._pop(self._called.popitem(last=False)[0])
                yield
            checks, self._checks = self._checks, []
            for waiter, check in checks:
                # Skip a waiter whose pop is under way: the pop's outcome decides what happens.
                if waiter in self._all and waiter.pop is None:
                    with self._failing([waiter]):
                        check(waiter)
                    yield
            self._read()
        self._is_running = False

    @contextmanager
    def _failing(self, waiters: Iterable[Waiter]) -> Iterator[None]:
        """If the ``with`` block raises, fail those *waiters* that have no pop under way."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - a bug must fail only these waiters
            failed = Chosen(link=self._server.instance - 1, result=contain(error))
            self._end_each([one for one in waiters if one.pop is None], failed)

    def _may_begin_pop(self) -> bool:
        return len(self._popping) < POPS_TOGETHER and sum(self._popping.values()) < KEYS_TOGETHER

    def _check_soon(self, waiter: Waiter, check: Callable[[Waiter], None]) -> None:
        self._checks.append((waiter, check))
        self._plan()

    def _call_first(self, key: str, want: Want) -> None:
        """Schedule pops for the first waiters at *key*: as many as the data there can satisfy."""
        for waiter in islice(self._queues.get(key, {}).get(want, ()), want.served(*self._at(key))):
            if waiter.pop is None:
                self._called[waiter] = None

    def _at(self, key: str) -> tuple[Keyspace, str]:
        """Split *key* into database and plain key; return that database's keyspace and the key."""
        replica, (database, key) = self._server.replica, split_name(key)
        entries = entries_of(replica.snapshot.value, database)
        return Keyspace(entries, replica.time_to_read_at(), TODAY), key

    def _call(self, waiter: Waiter) -> None:
        """Schedule a pop for *waiter*, even if other waiters are ahead of it."""
        self._called[waiter] = None
        self.serve_soon(())

    def _pop(self, waiter: Waiter) -> None:
        if reads := reads_of_last_ids(waiter.command):
            on_read = partial(self._pin, waiter)
            # Ask the state machine whether the command is read-only. An older version of the state
            # machine may not know the command, and then treats it as a write.
            request = pack(reads, reads=self._server.replica.machine.is_read(reads[0]))
            waiter.pop = self._pops.submit(request, lambda _: None, on_read)
        elif waiter.give_turn is None:
            popped = partial(self._popped, waiter)
            waiter.pop = self._pops.submit(waiter.command, waiter.record(), popped)
        else:
            waiter.pop = Pop(RequestID("", 0), waiter.command, 0, None, is_answered=True)
            waiter.give_turn(partial(self._popped, waiter))
        self._popping[waiter] = len(waiter.wait.keys)
        self._new.pop(waiter, None)

    def _pin(self, waiter: Waiter, outcome: Outcome) -> None:
        """Queue *waiter* again, with each ``$`` in its command replaced by the id that was read."""
        waiter.pop = None
        del self._popping[waiter]
        if not (isinstance(outcome, Chosen) and isinstance(found := outcome.result, tuple)):
            self._end(waiter, outcome)
        elif failure := next((one for one in found if isinstance(one, Failure)), None):
            self._end(waiter, Chosen(link=outcome.link, result=failure))
        elif waiter.is_timed_out and len(found) == len(waiter.wait.keys):
            self._end(waiter, None)
        else:
            self._dequeue(waiter)
            waiter.command = pinned(waiter.command, found)
            waiter.wait = wait_of(waiter.command) or waiter.wait
            waiter.is_current = len(found) == len(waiter.wait.keys)
            self._enqueue(waiter)

    def _popped(self, waiter: Waiter, outcome: Outcome) -> None:
        waiter.pop, waiter.is_current = None, True
        del self._popping[waiter]
        if not isinstance(outcome, Chosen) or outcome.result is not None:
            self._end(waiter, outcome)
        elif waiter.is_timed_out:
            self._end(waiter, None)
        else:
            self.serve_soon(waiter.wait.keys)

    # -- finding nothing ---------------------------------------------------------------------------

    def _read(self) -> None:
        """
        Begin a single read barrier for all new waiters, unless a barrier is already under way.

        A read barrier is an empty read that brings this server's state up to date.
        """
        if self._server.replica.master is None:
            # Without an elected leader, bringing this server up to date is costly: the read barrier
            # that does so needs its own entry in the replicated log. So put the barrier off until a
            # waiter has timed out and is about to get nil.
            for waiter in [one for one in self._new if not one.is_timed_out]:
                del self._new[waiter]
                self._check_soon(waiter, self._check_keys)
        if self._new and not self._is_reading:
            self._is_reading, new, self._new = True, self._new, {}
            self._server.requests.after_barrier(partial(self._has_read, new))

    def _has_read(self, new: Iterable[Waiter], outcome: Outcome) -> None:
        self._is_reading = False
        for waiter in new:
            if waiter in self._all and waiter.pop is None and not waiter.is_current:
                if isinstance(outcome, Chosen):
                    self._check_soon(waiter, self._check_current_keys)
                else:
                    self._end(waiter, outcome)
        self._read()

    def _check_current_keys(self, waiter: Waiter) -> None:
        # This server has already caught up, but the flag is set only here, just before the check.
        # If it were set earlier, a timeout could answer nil before the waiter's keys are checked.
        waiter.is_current = True
        self._check_keys(waiter)

    def _check_keys(self, waiter: Waiter) -> None:
        """
        Schedule a pop if the command of *waiter* must run even without data, e.g. to get an error.

        Otherwise, give up waiting if the waiter's timeout has passed.
        """
        is_known = waiter.command[0] in self._server.replica.machine.forms
        if not is_known or any(waiter.wait.must_try(*self._at(key)) for key in waiter.wait.keys):
            self._call(waiter)
        elif waiter.is_timed_out:
            self._give_up(waiter)

    def _time_up(self, waiter: Waiter) -> None:
        waiter.is_timed_out = True
        self._check_soon(waiter, self._give_up)

    def _give_up(self, waiter: Waiter) -> None:
        """
        End the wait of *waiter* with a nil reply, if that reply is known to be correct.

        If this server's state may be out of date, have it catch up first. If an element has
        arrived, schedule a pop instead of replying.
        """
        if not waiter.is_current:
            self._new[waiter] = None
        elif waiter in self._called or any(
            want.served(*self._at(key)) for key, want in waiter.wait.wants()
        ):
            self._call(waiter)
        else:
            self._end(waiter, None)

    def _end(self, waiter: Waiter, outcome: Outcome | None) -> None:
        self.remove(waiter)
        waiter.on_outcome(outcome)

    def _end_each(self, waiters: Iterable[Waiter], outcome: Outcome) -> None:
        for waiter in tuple(waiters):
            # Replying to one waiter may disconnect another, so skip those that are already gone.
            if waiter in self._all:
                self._end(waiter, outcome)
