"""
Serves blocked clients (*waiters*) by retrying their commands as non-blocking requests (*pops*).

A client of a command such as BLPOP or XREAD waits at this server. When data arrives for it, the
server submits the client's command as an ordinary request that does not block. That request is
called a pop even if it only reads a stream.

Waiters are not replicated. When a link leaves n elements at a key, this server submits pops for the
first n waiters in that key's queue. If another server was quicker, a waiter gets nothing and keeps
its queue position.

To keep the commands linearizable, a waiter gets nil only if its keys were empty at some moment of
its wait. There are two ways to know that:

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
from multipaxos.front_end.requests.pops import BlockedClient, Pop, PopSubmitter
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.chunking import intersect_keys
from multipaxos.machines.commands.waits import (
    WakeCondition,
    last_id_queries,
    parse_wait,
    resolve_last_ids,
)
from multipaxos.machines.keyspace.databases import database_entries, split_qualified_key
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.version_features import CURRENT_FEATURES
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.state_machine import Failure
from multipaxos.runtime.node.node import Node

POPS_IN_FLIGHT_MAX = 128
"""
The maximum number of pops that a server may have in flight at the same time.

Without this limit, pops could fill the server's queue of requests that wait to be replicated.
"""
KEYS_IN_FLIGHT_MAX = 4096
"""
The limit on the total number of keys in the pops in flight. At the limit, further pops wait.

Every server must check all keys of the pops in an entry of the replicated log, so this limit bounds
the work of applying one entry.
"""


class ServerWaiters:
    """The clients that wait in a blocking command at one server."""

    def __init__(self, server: Node, clock: Scheduler) -> None:
        self._pops = PopSubmitter(server.requests, clock, server.log, lambda: server.instance)
        self._server = server
        self._clock = clock
        self._waiters: dict[BlockedClient, None] = {}
        self._queues: dict[str, dict[WakeCondition, OrderedDict[BlockedClient, None]]] = {}
        """
        The queues of waiters, oldest first. Each key has one queue for each kind of thing that is
        waited for there, such as an element of a list.
        """
        self._keys_to_serve: dict[str, None] = {}
        """The keys whose queues of waiters are to be served in the next pass of ``_serve_loop``."""
        self._ready_to_pop: OrderedDict[BlockedClient, None] = OrderedDict()
        """The waiters whose pops are to be submitted next."""
        self._pops_in_flight: dict[BlockedClient, int] = {}
        """The waiters whose pops are in flight, each with its number of keys."""
        self._needing_barrier: dict[BlockedClient, None] = {}
        """
        The waiters that need a read barrier: an empty read that makes sure that this server has
        applied all writes from before their waits began.
        """
        self._checks: list[tuple[BlockedClient, Callable[[BlockedClient], None]]] = []
        """The waiters to check in the next pass of ``_serve_loop``, each with its check."""
        self._time_slicer = TimeSlicer(clock)
        self._has_work = False
        """Whether ``_serve_loop`` must make another pass."""
        self._is_running = False
        """Whether ``_serve_loop``, the loop that serves the waiters, is scheduled or running."""
        self._is_barrier_in_flight = False

    def __len__(self) -> int:
        """Return the number of waiters."""
        return len(self._waiters)

    def count_keys(self) -> tuple[int, int]:
        """Return how many keys have waiters, and how many have a waiter from a consumer group."""
        queues_by_key = self._queues.values()
        consumer_group_keys = sum(
            any(condition.group is not None for condition in queues) for queues in queues_by_key
        )
        return len(queues_by_key), consumer_group_keys

    def add(self, waiter: BlockedClient) -> None:
        """Put *waiter* at the end of the queue at each of its keys."""
        self._waiters[waiter] = None
        self._enqueue(waiter)
        if waiter.wait.timeout_seconds:
            waiter.timeout.set(
                self._clock, waiter.wait.timeout_seconds, partial(self._on_timeout, waiter)
            )
        if last_id_queries(waiter.command):
            # This is an XREAD with ``$``. Read the stream's last id at once if possible, so that an
            # entry that is added right after this command counts as new.
            if self._may_begin_pop():
                self._pop(waiter)
            else:
                self._schedule_pop(waiter)

    def _enqueue(self, waiter: BlockedClient) -> None:
        if not waiter.is_up_to_date:
            self._needing_barrier[waiter] = None
        for key, condition in waiter.wait.wake_conditions():
            self._queues.setdefault(key, {}).setdefault(condition, OrderedDict())[waiter] = None
        self.serve_soon(waiter.wait.keys)

    def _dequeue(self, waiter: BlockedClient) -> None:
        for key, condition in waiter.wait.wake_conditions():
            queues = self._queues[key]
            del queues[condition][waiter]
            if not queues[condition]:
                del queues[condition]
            if not queues:
                del self._queues[key]

    def remove(self, waiter: BlockedClient) -> None:
        """End the wait of *waiter*. From now on, no element may be popped for it."""
        del self._waiters[waiter]
        self._needing_barrier.pop(waiter, None)
        self._ready_to_pop.pop(waiter, None)
        self._pops_in_flight.pop(waiter, None)
        waiter.timeout.cancel()
        self._dequeue(waiter)
        if waiter.pop is not None:
            self._pops.withdraw(waiter.pop)
        self.serve_soon(waiter.wait.keys)

    def serve_soon(self, keys: Collection[str] | None) -> None:
        """Schedule serving the waiters at *keys*. If *keys* is None, do so for all keys."""
        if self._queues:
            waited_for = self._queues if keys is None else intersect_keys(keys, self._queues)
            self._keys_to_serve.update(dict.fromkeys(waited_for))
            if self._keys_to_serve or self._ready_to_pop:
                self._schedule_serving()

    def refuse_waiters_needing_barrier(self, reason: str) -> None:
        """
        Refuse the waiters for which this server must first bring its state up to date.

        This is called when the server is cut off from the majority, and so cannot catch up.
        """
        needing_barrier = [
            waiter for waiter in self._waiters if not waiter.is_up_to_date and waiter.pop is None
        ]
        self._end_waits(needing_barrier, Refused(reason=reason))

    def interrupt(self, reason: str) -> None:
        """End all waits, because this server has lost the majority and would miss new elements."""
        self._end_waits(self._pops_in_flight, Unknown(reason=reason))
        self._end_waits(self._waiters, Refused(reason=reason))

    # -- scheduling pops ---------------------------------------------------------------------------

    def _schedule_serving(self) -> None:
        """
        Schedule a pass of ``_serve_loop``.

        It cannot run at once, because the Paxos protocol may be in the middle of handling an event.
        """
        if not self._is_running:
            self._time_slicer.begin(self._serve_loop(), lambda _: None)
        self._is_running = self._has_work = True

    def _serve_loop(self) -> Steps[None]:
        while self._has_work:
            self._has_work = False
            keys_to_serve = self._keys_to_serve
            self._keys_to_serve = {}
            for key in keys_to_serve:
                for condition in tuple(self._queues.get(key, ())):
                    with self._fail_on_error(self._queues.get(key, {}).get(condition, ())):
                        self._schedule_first_pops(key, condition)
                    yield
            while self._ready_to_pop and self._may_begin_pop():
                next_waiter, _ = self._ready_to_pop.popitem(last=False)
                self._pop(next_waiter)
                yield
            checks, self._checks = self._checks, []
            for waiter, check in checks:
                # Skip a waiter whose pop is in flight: the pop's outcome decides what happens.
                if waiter in self._waiters and waiter.pop is None:
                    with self._fail_on_error([waiter]):
                        check(waiter)
                    yield
            self._start_barrier()
        self._is_running = False

    @contextmanager
    def _fail_on_error(self, waiters: Iterable[BlockedClient]) -> Iterator[None]:
        """If the ``with`` block raises, fail those *waiters* that have no pop in flight."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - a bug must fail only these waiters
            # `instance` numbers the link in progress. Chosen is the outcome of an executed request.
            failed = Chosen(link=self._server.instance - 1, result=report_unexpected_error(error))
            self._end_waits([waiter for waiter in waiters if waiter.pop is None], failed)

    def _may_begin_pop(self) -> bool:
        return (
            len(self._pops_in_flight) < POPS_IN_FLIGHT_MAX
            and sum(self._pops_in_flight.values()) < KEYS_IN_FLIGHT_MAX
        )

    def _check_soon(self, waiter: BlockedClient, check: Callable[[BlockedClient], None]) -> None:
        self._checks.append((waiter, check))
        self._schedule_serving()

    def _schedule_first_pops(self, key: str, condition: WakeCondition) -> None:
        """Schedule pops for the first waiters at *key*: as many as the data there can satisfy."""
        queue = self._queues.get(key, {}).get(condition, ())
        count = condition.satisfiable_clients(*self._locate_key(key))
        for waiter in islice(queue, count):
            if waiter.pop is None:
                self._ready_to_pop[waiter] = None

    def _locate_key(self, key: str) -> tuple[Keyspace, str]:
        """Split *key* into database and plain key; return that database's keyspace and the key."""
        replica = self._server.replica
        database, key = split_qualified_key(key)
        entries = database_entries(replica.snapshot.value, database)
        return Keyspace(entries, replica.time_to_read_at(), CURRENT_FEATURES), key

    def _schedule_pop(self, waiter: BlockedClient) -> None:
        """Schedule a pop for *waiter*, even if other waiters are ahead of it."""
        self._ready_to_pop[waiter] = None
        self.serve_soon(())

    def _pop(self, waiter: BlockedClient) -> None:
        if reads := last_id_queries(waiter.command):
            on_read = partial(self._on_last_ids_read, waiter)
            # Ask the state machine whether the command is read-only. An older version of the state
            # machine may not know the command, and then treats it as a write.
            pipeline = pack_pipeline(reads, reads=self._server.replica.machine.is_read(reads[0]))
            waiter.pop = self._pops.submit(pipeline, lambda _: None, on_read)
        elif waiter.wake_proxy is None:
            on_popped = partial(self._on_popped, waiter)
            waiter.pop = self._pops.submit(waiter.command, waiter.track_request(), on_popped)
        else:
            # The client is behind our Redis proxy, which submits the pop itself. A placeholder
            # marks the pop as in flight.
            waiter.pop = Pop(
                RequestID("", 0), waiter.command, earliest_link=0, on_outcome=None, is_answered=True
            )
            waiter.wake_proxy(partial(self._on_popped, waiter))
        self._pops_in_flight[waiter] = len(waiter.wait.keys)
        self._needing_barrier.pop(waiter, None)

    def _on_last_ids_read(self, waiter: BlockedClient, outcome: Outcome) -> None:
        """Queue *waiter* again, with each ``$`` in its command replaced by the id that was read."""
        waiter.pop = None
        del self._pops_in_flight[waiter]
        if not (isinstance(outcome, Chosen) and isinstance(outcome.result, tuple)):
            self._end_wait(waiter, outcome)
            return
        last_ids = outcome.result
        failure = next((result for result in last_ids if isinstance(result, Failure)), None)
        if failure:
            self._end_wait(waiter, Chosen(link=outcome.link, result=failure))
        elif waiter.is_timed_out and len(last_ids) == len(waiter.wait.keys):
            self._end_wait(waiter, None)
        else:
            self._dequeue(waiter)
            waiter.command = resolve_last_ids(waiter.command, last_ids)
            waiter.wait = parse_wait(waiter.command) or waiter.wait
            waiter.is_up_to_date = len(last_ids) == len(waiter.wait.keys)
            self._enqueue(waiter)

    def _on_popped(self, waiter: BlockedClient, outcome: Outcome) -> None:
        waiter.pop = None
        waiter.is_up_to_date = True
        del self._pops_in_flight[waiter]
        if not isinstance(outcome, Chosen) or outcome.result is not None:
            self._end_wait(waiter, outcome)
        elif waiter.is_timed_out:
            self._end_wait(waiter, None)
        else:
            self.serve_soon(waiter.wait.keys)

    # -- read barriers and timeouts ----------------------------------------------------------------

    def _start_barrier(self) -> None:
        """Begin a single read barrier for all new waiters, unless a barrier is in flight."""
        if self._server.replica.master is None:
            # Without a master, bringing this server up to date is costly: the read barrier
            # that does so needs its own entry in the replicated log. So put the barrier off until a
            # waiter has timed out and is about to get nil.
            postponed = [waiter for waiter in self._needing_barrier if not waiter.is_timed_out]
            for waiter in postponed:
                del self._needing_barrier[waiter]
                self._check_soon(waiter, self._check_keys)
        if self._needing_barrier and not self._is_barrier_in_flight:
            self._is_barrier_in_flight = True
            waiters = self._needing_barrier
            self._needing_barrier = {}
            self._server.requests.after_barrier(partial(self._on_barrier, waiters))

    def _on_barrier(self, waiters: Iterable[BlockedClient], outcome: Outcome) -> None:
        self._is_barrier_in_flight = False
        for waiter in waiters:
            if waiter in self._waiters and waiter.pop is None and not waiter.is_up_to_date:
                if isinstance(outcome, Chosen):
                    self._check_soon(waiter, self._check_keys_after_barrier)
                else:
                    self._end_wait(waiter, outcome)
        self._start_barrier()

    def _check_keys_after_barrier(self, waiter: BlockedClient) -> None:
        # This server has already caught up, but the flag is set only here, just before the check.
        # If it were set earlier, a timeout could answer nil before the waiter's keys are checked.
        waiter.is_up_to_date = True
        self._check_keys(waiter)

    def _check_keys(self, waiter: BlockedClient) -> None:
        """
        Schedule a pop if the command of *waiter* must run even without data, e.g. to get an error.

        Otherwise, give up waiting if the waiter's timeout has passed.
        """
        command_signatures = self._server.replica.machine.forms
        is_supported = waiter.command[0] in command_signatures
        if not is_supported or any(
            waiter.wait.must_run(*self._locate_key(key)) for key in waiter.wait.keys
        ):
            self._schedule_pop(waiter)
        elif waiter.is_timed_out:
            self._reply_nil_if_empty(waiter)

    def _on_timeout(self, waiter: BlockedClient) -> None:
        waiter.is_timed_out = True
        self._check_soon(waiter, self._reply_nil_if_empty)

    def _reply_nil_if_empty(self, waiter: BlockedClient) -> None:
        """
        End the wait of *waiter* with a nil reply, if that reply is known to be correct.

        If this server's state may be out of date, have it catch up first. If an element has
        arrived, schedule a pop instead of replying.
        """
        if not waiter.is_up_to_date:
            self._needing_barrier[waiter] = None
        elif waiter in self._ready_to_pop or any(
            condition.satisfiable_clients(*self._locate_key(key))
            for key, condition in waiter.wait.wake_conditions()
        ):
            self._schedule_pop(waiter)
        else:
            self._end_wait(waiter, None)

    def _end_wait(self, waiter: BlockedClient, outcome: Outcome | None) -> None:
        self.remove(waiter)
        waiter.on_outcome(outcome)

    def _end_waits(self, waiters: Iterable[BlockedClient], outcome: Outcome) -> None:
        for waiter in tuple(waiters):
            # Replying to one waiter may disconnect another, so skip those that are already gone.
            if waiter in self._waiters:
                self._end_wait(waiter, outcome)
