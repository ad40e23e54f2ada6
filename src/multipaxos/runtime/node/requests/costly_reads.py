"""
Runs costly reads on a server's own state, instead of forwarding them to the master.

These are the reads that may visit all keys, need much processor time, or fetch large values.
"""

from collections.abc import Callable, Collection
from functools import partial
from operator import itemgetter
from threading import Lock
from typing import Any

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.loop.worker_thread import in_thread
from multipaxos.machines import pipelines
from multipaxos.machines.chunking import CHUNK_ITEMS
from multipaxos.machines.commands.all_keys import is_listing
from multipaxos.machines.commands.stream_info import reports_stream_idle_times
from multipaxos.machines.declaring.declarations import run_to_completion
from multipaxos.machines.execution.incremental_reads import Indexes, read_incrementally
from multipaxos.machines.execution.pipelined import unwrap_machine, with_read_cost_limit
from multipaxos.machines.keyed_machine import EXPENSIVE_COMMANDS, SCANNING_COMMANDS, KeyedMachine
from multipaxos.machines.keyspace.cost import READ_TOO_SLOW
from multipaxos.machines.keyspace.databases import (
    database_entries,
    split_database,
    split_qualified_key,
)
from multipaxos.machines.keyspace.incremental_scan import ScanIndex, Steps
from multipaxos.machines.state_machine import Command, Result, apply_safely
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.requests.key_orders import KeyOrders
from multipaxos.system.memory import READ_MEMORY_FRACTION, memory_limit_bytes

MAY_BE_LOCAL = SCANNING_COMMANDS | {pipelines.READ_PIPELINE, pipelines.PRESENT}
"""The reads that a server may have to answer from its own state. PRESENT starts a WATCH."""
READ_BARRIER: Command = pipelines.pack_pipeline((), reads=True)
"""
The read barrier: an empty read, which finds out how far the chain has advanced.

Its answer gives the number of a link. The state after that link includes every write that was
acknowledged before the barrier was submitted.
"""
SCAN_ORDER_CACHE_SECONDS = 60.0
"""How long the sorted keys of a database stay cached after the last SCAN."""


class CostlyReads:
    """
    Answers costly reads from this server's own state, even if the server is a follower.

    First the server submits a *read barrier*: an empty read, whose answer says how far the chain
    has advanced. The server waits until it has applied the chain up to that point. Its state then
    includes every write that was acknowledged before the costly read arrived, so the read is
    linearizable. Raft calls this a read index (Ongaro, Consensus, 2014, 6.4).

    The read then runs in short time slices or in a thread. States are immutable, so the read keeps
    using the same state while further links are applied.

    A read first runs with a low cost limit, so that it cannot delay other reads for long. A read
    that exceeds the limit restarts without it. Such reads run one at a time, because each may take
    a large part of the server's memory.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        after_barrier: Callable[[OnOutcome], Callable[[], None]],
        time_slicer: TimeSlicer,
        clock: Scheduler,
        change_log: ChangeLog,
        key_orders: KeyOrders,
    ) -> None:
        """
        Prepare to read from the state of *replica*.

        *after_barrier* is called before each read. It calls back once *replica* has applied every
        write that was acknowledged so far.

        *change_log* reports which keys are written, so that the sorted keys that are cached for
        SCAN stay up to date.
        """
        self._replica = replica
        self._after_barrier = after_barrier
        self._time_slicer = time_slicer
        self._unlimited_queue = TimeSlicer(clock, jobs_max=1)
        """The queue of the reads that run without a cost limit."""
        self._unlimited_read_lock = Lock()
        """Serializes reads without a cost limit, because stale reads use other queues."""
        self._bytes_max = int(READ_MEMORY_FRACTION * memory_limit_bytes())
        self._clock = clock
        self._change_log = change_log
        self._key_orders = key_orders
        self._scan_orders: dict[int, ScanIndex] = {}
        """The order of the keys in each database that is being scanned."""
        self._drop_timer = Timeout()
        """Drops the cache of sorted keys after SCAN_ORDER_CACHE_SECONDS without a SCAN."""

    def must_run_locally(self, command: Command) -> bool:
        """
        Return whether *command* must always be answered from this server's own state.

        That is true of commands that may visit all keys. It is also true of PRESENT, the read that
        starts a WATCH, which must see the state between two links. If that read went through the
        chain, it could see a state in which a link is only partly applied.
        """
        if command[0] == pipelines.PRESENT:
            return self._replica.newest_machine.is_built_in
        return (
            command[0] in MAY_BE_LOCAL
            and isinstance(unwrap_machine(self._replica.newest_machine), KeyedMachine)
            and not SCANNING_COMMANDS.isdisjoint(map(itemgetter(0), pipelines.commands_of(command)))
            and not reports_stream_idle_times(command)
        )

    def begin(
        self, command: Command, on_outcome: OnOutcome, *, is_quick: bool
    ) -> Callable[[], None]:
        """
        Run *command* once this server has applied every write that was acknowledged so far.

        Return a function that cancels the command. If *is_quick* is true, the command runs in one
        step instead of in time slices. If it takes long, its result is READ_TOO_SLOW.
        """
        if is_quick or command[0] == pipelines.PRESENT:
            return self._run_after_barrier(
                on_outcome, lambda: on_outcome(self.read_now(command, limits_cost=True))
            )
        steps = self._read_in_steps(command, None)
        read = partial(self._time_slicer.begin, steps, on_outcome)
        return self._run_after_barrier(on_outcome, read)

    def begin_unlimited(self, command: Command, on_outcome: OnOutcome) -> Callable[[], None]:
        """Like :meth:`begin`, but for a *command* that has exceeded the cost limit."""
        steps = self._read_in_steps(command, self._bytes_max)
        read = partial(self._unlimited_queue.begin, steps, on_outcome)
        return self._run_after_barrier(on_outcome, read)

    def _run_after_barrier(
        self, on_failure: OnOutcome, read: Callable[[], Callable[[], None] | None]
    ) -> Callable[[], None]:
        """Call *read* after a barrier. Return a cancel function; *read* may return its own."""
        cancel: Callable[[], None]

        def on_barrier(outcome: Outcome) -> None:
            nonlocal cancel
            if isinstance(outcome, Chosen):
                cancel = read() or cancel
            else:
                on_failure(outcome)

        cancel = self._after_barrier(on_barrier)
        return lambda: cancel()  # noqa: PLW0108 - on_barrier() may replace cancel

    def read_now(self, command: Command, *, limits_cost: bool = False) -> Chosen:
        """Read from the local state, however stale. If *limits_cost*, abort a costly read."""
        replica = self._replica
        time = replica.time_to_read_at()
        if limits_cost:
            machine = with_read_cost_limit(replica.machine, time)
        else:
            machine = replica.machine.at(time)
        _, result = apply_safely(machine, replica.snapshot.value, command)
        return Chosen(link=replica.instance - 1, result=result)

    def read_in_steps(self, command: Command) -> Steps[Chosen]:
        """
        Read from the local state, however stale it is, and yield between steps of the work.

        The state is no older than the one at the time when the generator is first advanced.
        """
        outcome = yield from self._read_in_steps(command, None)
        if outcome.result == READ_TOO_SLOW:
            outcome = yield from self._read_in_steps(command, self._bytes_max)
        return outcome

    def _read_in_steps(self, command: Command, bytes_max: int | None) -> Steps[Chosen]:
        """Read with a cost limit, or with only a memory limit if *bytes_max* is given."""
        replica = self._replica
        commands = pipelines.commands_of(command)
        listings = filter(is_listing, commands) if replica.machine.is_built_in else ()
        listed_databases = {split_database(listing)[1] for listing in listings}
        indexes = Indexes()
        if listed_databases:
            key_orders = yield from self._key_orders.current(listed_databases)
            indexes = Indexes(for_listings=key_orders)
        state = replica.snapshot.value
        link = replica.instance - 1
        outer_machine = with_read_cost_limit(replica.machine, replica.time_to_read_at())
        machine = unwrap_machine(outer_machine)
        if not isinstance(machine, KeyedMachine):
            # A state machine without keys cannot read incrementally.
            _, result = apply_safely(replica.machine, state, command)
            return Chosen(link=link, result=result)
        names = {subcommand[0] for subcommand in commands}
        if bytes_max is not None:
            steps = read_incrementally(machine, state, command, indexes, bytes_max)
            get_result = yield from in_thread(partial(self._finish_exclusively, steps))
            result = get_result()
        elif SCANNING_COMMANDS.isdisjoint(names):
            apply = partial(apply_safely, outer_machine, state, command)
            get_state_and_result = yield from in_thread(apply)
            _, result = get_state_and_result()
        elif (EXPENSIVE_COMMANDS - SCANNING_COMMANDS).isdisjoint(names):
            scanned_databases = {
                split_database(subcommand)[1] for subcommand in commands if subcommand[0] == "SCAN"
            }
            orders = {
                database: self._cached_scan_order(state, database) for database in scanned_databases
            }
            indexes = indexes._replace(for_scans=orders)
            result = yield from read_incrementally(machine, state, command, indexes)
        else:  # A costly command cannot be paused, so it needs a thread.
            steps = read_incrementally(machine, state, command, indexes)
            get_result = yield from in_thread(partial(run_to_completion, steps))
            result = get_result()
        return Chosen(link=link, result=result)

    def _finish_exclusively(self, steps: Steps[Result]) -> Result:
        with self._unlimited_read_lock:
            return run_to_completion(steps)

    def close(self) -> None:
        """Drop the cached orders of the keys."""
        self._drop_scan_orders()
        self._key_orders.close()

    def _cached_scan_order(self, state: Any, database: int) -> ScanIndex:
        self._drop_timer.set(self._clock, SCAN_ORDER_CACHE_SECONDS, self._drop_scan_orders)
        if not self._scan_orders:
            self._change_log.key_listeners = (self._add_keys, *self._change_log.key_listeners)
        if database not in self._scan_orders:
            self._scan_orders[database] = ScanIndex(database_entries(state, database))
        return self._scan_orders[database]

    def _add_keys(self, _event: object, keys: Collection[str] | None) -> None:
        if keys is None or len(keys) > CHUNK_ITEMS:  # Unknown keys, or too many for one step.
            self._drop_scan_orders()  # The next scan sorts the keys again, incrementally.
            return
        database_keys = [*map(split_qualified_key, keys)]
        for scanned_database, order in self._scan_orders.items():
            order.add([key for database, key in database_keys if database == scanned_database])
        if any(order.needs_rebuild for order in self._scan_orders.values()):
            self._drop_scan_orders()

    def _drop_scan_orders(self) -> None:
        self._scan_orders = {}
        self._change_log.remove_key_listener(self._add_keys)
        self._drop_timer.cancel()
