"""The requests of a server's clients, on their way to the protocol and back."""

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from multipaxos.chain.effects import Answer
from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.pipelines import inner, without_bounds
from multipaxos.machines.state_machine import Command
from multipaxos.machines.walks import MAY_WALK
from multipaxos.runtime.change_log import ChangeLog
from multipaxos.runtime.client_port.replies import results_of
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.joint_requests import JointRequests
from multipaxos.runtime.long_reads import LongReads
from multipaxos.runtime.reactor import Scheduler
from multipaxos.runtime.slices import Slices

K = TypeVar("K")

GATHERED_MAX = 64
"""
This many requests go to the protocol without waiting for the end of the reactor's turn.

The other servers then work on them while this one reads the rest.
"""
ROOM_SECONDS = 0.002
"""How often requests that wait for room in the protocol's queue are offered again."""


class Requests:
    """
    Hands what arrives in one turn of the reactor to the protocol, as one event.

    State: who is *waiting* for the outcome of which request; the requests *gathered* for the next
    event; the *sources* of joint requests; and whether a hand-over *is planned*.
    """

    driver: Driver
    """Set by the server before the first request: the driver is made with :meth:`answer`."""

    def __init__(
        self,
        replica: BaseReplicatedValue,
        clock: Scheduler,
        slices: Slices,
        change_log: ChangeLog,
        *,
        is_plain: bool,
        is_traced: bool,
    ) -> None:
        """
        Serve *replica*.

        A server that *is plain* proposes each request by itself. One that *is traced* lets requests
        wait for room as joint ones do, but each keeps its id, which the trace needs.
        """
        self._replica = replica
        self._clock = clock
        self._joins = not is_traced
        self._waiting: dict[RequestID, list[Callable[[Outcome], None]]] = {}
        self._gathered: list[tuple[RequestID, Command, int | None]] = []
        self._is_plain = is_plain
        self._joint = JointRequests(inner(replica.newest_machine), self._tell_each)
        self._sources: list[JointRequests[Any]] = [] if is_plain else [self._joint]
        self._is_planned = False
        self.long_reads = LongReads(replica, self, slices, clock, change_log)

    def add_source(self, tell: Callable[[dict[K, Command], Outcome], None]) -> JointRequests[K]:
        """Return a new place where commands wait for :meth:`hand_over`; *tell* gets outcomes."""
        source = JointRequests(inner(self._replica.newest_machine), tell)
        self._sources.append(source)
        return source

    def submit(
        self,
        request_id: RequestID,
        command: Command,
        on_outcome: Callable[[Outcome], None],
        *,
        since: int | None = None,
        may_join: bool = False,
    ) -> None:
        """
        Have *command* done, and call *on_outcome* with its outcome.

        A request that *may join* others shares an id with them, so it cannot be retried. If the
        protocol's queue is full, such a request waits, and others are refused.
        """
        self._waiting.setdefault(request_id, []).append(on_outcome)
        if command[0] in MAY_WALK and self.long_reads.takes(command):
            self.long_reads.begin(request_id, command, partial(self._tell, request_id))
            return
        would_wait = self._replica.paxos.asked_to_accept or self.driver.is_saving
        if would_wait and self._read_at_once(request_id, command):
            return
        if may_join and not self._is_plain:
            self._joint.waits[request_id] = command
        else:
            self._gathered.append((request_id, command, since))
        if not self._is_planned:
            # The next turn begins at once: a lone request does not wait for company.
            self._is_planned = True
            self._clock.callLater(0, partial(self.hand_over, as_planned=True))
        if len(self._gathered) + len(self._joint.waits) >= GATHERED_MAX:
            self.hand_over()

    def hand_over(self, *, as_planned: bool = False) -> None:
        """Give the protocol what was gathered; during a save, the driver's next pause does."""
        if as_planned:
            self._is_planned = False
        if self.driver.is_saving:
            return
        replica, gathered, self._gathered = self._replica, self._gathered, []
        for source in self._sources:
            if not source.waits:
                continue
            commands = source.pop(replica.queue_max - len(replica.queue) - len(gathered))
            if self._joins:
                gathered += source.join(commands)
            else:
                gathered += [(name, command, None) for name, command in commands.items()]
            if source.waits and not self._is_planned:
                self._is_planned = True
                self._clock.callLater(ROOM_SECONDS, partial(self.hand_over, as_planned=True))
        if replica.founding is not None and replica.snapshot.charter is None:
            # Servers of the first release may still vote and apply.
            gathered = [(name, without_bounds(asked), since) for name, asked, since in gathered]
        if gathered:
            self.driver.run(replica.propose_updates, gathered)

    def answer(self, answer: Answer) -> None:
        """Pass an *answer* of the protocol on to those who wait for it."""
        for source in self._sources:
            if source.answer(answer.request_id, answer.outcome):
                return
        self._tell(answer.request_id, answer.outcome)

    def forget(self, request_id: RequestID, on_outcome: Callable[[Outcome], None]) -> None:
        """Do not call *on_outcome* for the request, which goes on all the same."""
        waiting = self._waiting.get(request_id, [])
        if on_outcome in waiting:
            waiting.remove(on_outcome)
        if not waiting:
            self._waiting.pop(request_id, None)
            self.long_reads.end(request_id)

    def withdraw(self, request_id: RequestID) -> None:
        """Drop a request, unless the protocol has proposed it already."""
        self._gathered = [each for each in self._gathered if each[0] != request_id]
        if self._joint.leave(request_id, self.withdraw) is None:
            self.driver.run(self._replica.withdraw_update, request_id)

    def _read_at_once(self, request_id: RequestID, command: Command) -> bool:
        found = self.driver.read_at_once({request_id: command})
        if found:
            outcome = Chosen(link=self._replica.instance - 1, result=found[request_id])
            self._tell(request_id, outcome)
        return bool(found)

    def _tell_each(self, commands: dict[RequestID, Command], outcome: Outcome) -> None:
        if not isinstance(outcome, Chosen) or len(commands) == 1:
            for request_id in commands:
                self._tell(request_id, outcome)
            return
        for request_id, result in zip(commands, results_of(outcome, len(commands)), strict=True):
            self._tell(request_id, Chosen(link=outcome.link, result=result))

    def _tell(self, request_id: RequestID, outcome: Outcome) -> None:
        # Nobody waits if the client went away.
        for on_outcome in self._waiting.pop(request_id, ()):
            on_outcome(outcome)
