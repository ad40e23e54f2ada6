"""
Long reads, which a server answers from its own state instead of forwarding them to the master.

These are the reads that visit all keys, are costly, or fetch long values.
"""

from collections.abc import Callable, Collection
from functools import partial
from operator import itemgetter
from threading import Lock
from typing import Any

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.loop.long_work import in_thread
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.loop.slices import Slices
from multipaxos.machines import pipelines
from multipaxos.machines.commands.stream_reports import tells_idle_times
from multipaxos.machines.declaring.declarations import finished
from multipaxos.machines.execution.pipelined import for_brief_reads, inner
from multipaxos.machines.execution.walks import walk
from multipaxos.machines.keyed import HEAVY, WALKING, KeyedMachine
from multipaxos.machines.keyspace.databases import entries_of, split_name, untagged
from multipaxos.machines.keyspace.steps import ScanOrder, Steps
from multipaxos.machines.keyspace.work import NOT_BRIEF
from multipaxos.machines.pieces import PIECE_WORDS
from multipaxos.machines.state_machine import Command, Result, apply_safely
from multipaxos.machines.versions.conversions import asked_of, told_by
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.system.memory import READ_SHARE, memory_bytes

MAY_BE_LOCAL = WALKING | {pipelines.READS, pipelines.PRESENT}
"""The names of the reads that a server may have to answer from its own state."""
BARRIER: Command = pipelines.pack((), reads=True)
"""
The read barrier: an empty read, which finds out how far the replicated log has advanced.

Its answer gives the number of a log entry. The state after that entry includes every write that was
acknowledged before the barrier was submitted.
"""
ORDER_SECONDS = 60.0
"""How long the sorted keys of a database stay cached after the last SCAN."""


class LongReads:
    """
    Answers long reads from this server's own state, even if the server is a follower.

    First the server submits a *read barrier*: an empty read, whose answer says how far the
    replicated log has advanced. The server waits until it has applied the log up to that point. Its
    state then includes every write that was acknowledged before the long read arrived, so the read
    is linearizable. Raft calls this a read index (Ongaro, Consensus, 2014, 6.4).

    The read then runs in short time slices or in a thread. States are immutable, so the read keeps
    using the same state while further log entries are applied.

    A read is first given little work, so that none holds up the others for long. One that needs
    more starts again without that limit. Such reads run one at a time, because each may take a
    large part of the server's memory.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        after_barrier: Callable[[OnOutcome], Callable[[], None]],
        slices: Slices,
        clock: Scheduler,
        change_log: ChangeLog,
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
        self._slices = slices
        self._unlimited = Slices(clock, jobs_max=1)
        """The queue of the reads that run without a limit on their work."""
        self._memory = Lock()
        """Held by the thread of such a read, because stale reads come through other queues."""
        self._bytes_max = int(READ_SHARE * memory_bytes())
        self._clock = clock
        self._change_log = change_log
        self._orders: dict[int, ScanOrder] = {}
        """The order of the keys in each database that is being scanned."""
        self._drop_timer = Timeout()
        """The timer that drops the cache of sorted keys after ORDER_SECONDS without a SCAN."""

    def takes(self, command: Command) -> bool:
        """
        Tell whether *command* must always be answered from this server's own state.

        That is true of commands that visit all keys. It is also true of the read that starts a
        WATCH, which must see the state between two entries of the replicated log. If that read went
        through the log, it could see a state in which an entry is only partly applied.
        """
        if command[0] == pipelines.PRESENT:
            return self._replica.newest_machine.is_built_in
        return (
            command[0] in MAY_BE_LOCAL
            and isinstance(inner(self._replica.newest_machine), KeyedMachine)
            and not WALKING.isdisjoint(map(itemgetter(0), pipelines.commands_of(command)))
            and not tells_idle_times(command)
        )

    def begin(
        self, command: Command, on_outcome: OnOutcome, *, is_quick: bool
    ) -> Callable[[], None]:
        """
        Run *command* once this server has applied every write that was acknowledged so far.

        Return a function that cancels the command. If *is_quick* is true, the command runs in one
        step instead of in time slices. If it takes long, its result is NOT_BRIEF.
        """
        if is_quick or command[0] == pipelines.PRESENT:
            return self._when_current(
                on_outcome, lambda: on_outcome(self.at_once(command, is_brief=True))
            )
        steps = self._steps(command, None)
        return self._when_current(on_outcome, partial(self._slices.begin, steps, on_outcome))

    def begin_unlimited(self, command: Command, on_outcome: OnOutcome) -> Callable[[], None]:
        """Do what :meth:`begin` does, for a *command* that has turned out not to be brief."""
        steps = self._steps(command, self._bytes_max)
        return self._when_current(on_outcome, partial(self._unlimited.begin, steps, on_outcome))

    def _when_current(
        self, on_failure: OnOutcome, read: Callable[[], Callable[[], None] | None]
    ) -> Callable[[], None]:
        """Call *read* after a barrier. It may return a function that cancels it, as this does."""
        cancel: Callable[[], None]

        def confirmed(outcome: Outcome) -> None:
            nonlocal cancel
            if isinstance(outcome, Chosen):
                cancel = read() or cancel
            else:
                on_failure(outcome)

        cancel = self._after_barrier(confirmed)
        return lambda: cancel()  # noqa: PLW0108 - confirmed() may replace cancel

    def at_once(self, command: Command, *, is_brief: bool = False) -> Chosen:
        """Read from the local state, however stale it is. If *is_brief*, give up on a long read."""
        replica, time = self._replica, self._replica.time_to_read_at()
        machine = for_brief_reads(replica.machine, time) if is_brief else replica.machine.at(time)
        _, result = apply_safely(machine, replica.snapshot.value, asked_of(machine, command))
        return Chosen(link=replica.instance - 1, result=told_by(machine, result))

    def steps(self, command: Command) -> Steps[Chosen]:
        """
        Read from the local state, however stale it is, and yield between pieces of the work.

        The state is the one at the time when the generator is first advanced.
        """
        outcome = yield from self._steps(command, None)
        if outcome.result == NOT_BRIEF:
            outcome = yield from self._steps(command, self._bytes_max)
        return outcome

    def _steps(self, command: Command, bytes_max: int | None) -> Steps[Chosen]:
        """Read briefly; or if *bytes_max* is given, for any time and with that much memory."""
        replica = self._replica
        state, link = replica.snapshot.value, replica.instance - 1
        whole = for_brief_reads(replica.machine, replica.time_to_read_at())
        machine, asked = inner(whole), asked_of(whole, command)
        if not isinstance(machine, KeyedMachine):
            # A state machine without keys cannot read in pieces, so apply the command in one step.
            return Chosen(link=link, result=apply_safely(replica.machine, state, command)[1])
        commands = pipelines.commands_of(command)
        names = {one[0] for one in commands}
        if bytes_max is not None:
            steps = walk(machine, state, asked, {}, bytes_max)
            result = (yield from in_thread(partial(self._end_alone, steps)))()
        elif WALKING.isdisjoint(names):
            _, result = (yield from in_thread(partial(apply_safely, whole, state, asked)))()
        elif (HEAVY - WALKING).isdisjoint(names):
            scanned = {untagged(one)[1] for one in commands if one[0] == "SCAN"}
            orders = {database: self._keep_order(state, database) for database in scanned}
            result = yield from walk(machine, state, asked, orders)
        else:  # A costly command cannot be paused, so it needs a thread.
            result = (yield from in_thread(partial(finished, walk(machine, state, asked, {}))))()
        return Chosen(link=link, result=told_by(machine, result))

    def _end_alone(self, steps: Steps[Result]) -> Result:
        with self._memory:
            return finished(steps)

    def close(self) -> None:
        """Drop the cached order of the keys."""
        self._drop_orders()

    def _keep_order(self, state: Any, database: int) -> ScanOrder:
        self._drop_timer.set(self._clock, ORDER_SECONDS, self._drop_orders)
        if not self._orders:
            self._change_log.followers = (self._add_keys, *self._change_log.followers)
        if database not in self._orders:
            self._orders[database] = ScanOrder(entries_of(state, database))
        return self._orders[database]

    def _add_keys(self, _news: object, keys: Collection[str] | None) -> None:
        if keys is None or len(keys) > PIECE_WORDS:
            self._drop_orders()  # The next scan orders the keys anew, a few at a time.
            return
        named = [*map(split_name, keys)]
        for scanned, order in self._orders.items():
            order.add([key for database, key in named if database == scanned])
        if any(order.is_outgrown for order in self._orders.values()):
            self._drop_orders()

    def _drop_orders(self) -> None:
        log, self._orders = self._change_log, {}
        log.followers = tuple(each for each in log.followers if each != self._add_keys)
        self._drop_timer.cancel()
