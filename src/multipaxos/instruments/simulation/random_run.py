"""
A whole simulation run from one seed: a phase with faults, then a phase in which they have stopped.

In the first phase (the *safety phase*), the invariants must hold whatever happens. In the second
(the *liveness phase*), at least a majority of the servers works again, and every pending request
must be answered (invariant I12 in docs/reference/invariants.md). At the end, what the clients saw
must be linearizable (I11).

The *nemesis* injects the faults. A *swarm configuration* gives a run unusual conditions, such as
*listeners*: extra clients that read at every server right after each write. An *operator* is a
simulated administrator.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from random import Random
from typing import TYPE_CHECKING

from composable_paxos import PeerID
from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs import compose_with
from multipaxos.instruments.invariants.linearizability import UndecidedError, check_linearizable
from multipaxos.instruments.invariants.names import LINEARIZABLE, PROGRESS
from multipaxos.instruments.invariants.step_coverage import NEEDS
from multipaxos.instruments.invariants.violation import InvariantViolation, violation_of
from multipaxos.instruments.simulation.clock import draw_rates
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.instruments.simulation.garbage import collecting_seldom
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, Gone
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.long_links import SlowApplication
from multipaxos.instruments.simulation.nemesis.replays import Replays
from multipaxos.instruments.simulation.nemesis.schedule import Fault
from multipaxos.instruments.simulation.nemesis.stale_votes import StaleVotes
from multipaxos.instruments.simulation.nemesis.stragglers import Stragglers
from multipaxos.instruments.simulation.nemesis.triggers import TriggerWatcher
from multipaxos.instruments.simulation.network import CALM, NONE
from multipaxos.instruments.simulation.operations.operator import (
    OnCall,
    Operator,
    keep_handing_over,
)
from multipaxos.instruments.simulation.operations.runbook import Runbook
from multipaxos.instruments.simulation.operations.schedule import StepKind
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.servers.addresses import MessengerFactory
from multipaxos.instruments.simulation.workloads.clients import SimulatedClient, history_of
from multipaxos.instruments.simulation.workloads.commands import Commands
from multipaxos.instruments.simulation.workloads.schedule import Request, by_client
from multipaxos.machines import find_machine
from multipaxos.machines.guard import CHANGING_READ
from multipaxos.machines.internal_errors import not_contained
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import Driver

if TYPE_CHECKING:
    from multipaxos.instruments.simulation.redis.run import RedisRun

__all__ = ["PEACE_SECONDS_MAX", "RandomRun", "RunPlan", "RunResult", "collecting_seldom"]

PEACE_SECONDS_MAX = 60.0
"""
The longest wait for the cluster to make progress once the faults have stopped. It is much longer
than any lease, backoff or catch-up.
"""

CHANGE_SECONDS_MAX = 15.0
"""The seconds allowed for a new server to catch up and become a voter; much more than it needs."""

HEALTHY_SAVE_SECONDS_MAX = 0.011
"""
The limit, in seconds, on the duration of a disk write while faults are suspended.

The limit is needed because a server with a slower disk may be unable to renew its lease in time.
"""

POLL_SECONDS = 0.25
"""The seconds between two checks of the cluster's progress, once the faults have stopped."""

ECHO_SECONDS_MAX = 20.0
"""
The longest delay, in seconds, before a client repeats a request that has already been answered.

Such a repetition imitates a late retry by a proxy or a user.
"""

NEWS_SECONDS = 1e-6
"""
The delay, in seconds, between the answer to a write and the extra reads that check for stale data.

With no delay, the linearizability check would count the write and those reads as concurrent.
"""

ROUNDS_MAX = 50
LIVELOCK_CHECKS = 4
"""
A server is in a livelock if it begins more than ROUNDS_MAX Paxos rounds between two progress
checks, and does so LIVELOCK_CHECKS times in a row.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunResult:
    """Statistics about one run."""

    happened: Mapping[FaultKind, int]
    """The faults that took effect, by kind."""
    steps_taken: Mapping[StepKind, int] = field(default_factory=dict)
    """How many procedures of each kind the simulated administrator has begun."""
    links: int
    requests: int
    """The total number of requests, whether answered, refused, or left with an unknown outcome."""
    answered: int
    refused: int
    unknown: int
    answered_elsewhere: int
    """The number of requests answered by a server other than the first that the client tried."""
    failed_conditions: int
    """The number of conditional requests, such as compare-and-set, whose condition was false."""
    local_reads: int
    """The number of reads that the leader answered directly from its own state."""
    delivered: int
    """The messages that were delivered."""
    steps: int
    """The number of events that the simulator has processed."""
    seconds: float
    """The length of the whole run, in simulated seconds."""
    peace_seconds: float
    """The simulated seconds for which the run went on after the faults had stopped."""
    old_copies: Mapping[str, int] = field(default_factory=dict)
    """
    Counts of the disks that were rolled back to an old copy.

    The key says when the disk's server noticed the rollback: before it acted on the old data ("in
    time"), afterwards ("late"), or never ("missed").
    """
    harm: str | None = None
    """The invariant violation that was caused by rolling a disk back, if there was one."""
    could_take: tuple[str, ...] = ()
    """The steps of the formal specification (in spec/) that could occur in this run."""
    took: tuple[str, ...] = ()
    """The steps of the specification that the run was seen to take."""
    stopped_early: bool = False
    """Whether the step-by-step check against the specification ended before the run did."""


class RandomRun:
    """
    One run of a simulated cluster with clients and faults, fully determined by *plan*.

    *replica_class* is the class that implements a server's protocol. *driver_class* is the class
    that saves, sends and sets timers for the protocol. A test can pass its own, to plant bugs.

    *disks* is a function that creates a server's disk. The objects in *observers* see every event.

    If *audited* is false, the servers' internal state is not checked. A wrong state then fails the
    run only if it goes on to cause visible harm.

    *messengers* is a factory for the real code with which a server encodes messages and looks up
    addresses. It is used only if ``plan.operations`` is true.
    """

    def __init__(
        self,
        plan: RunPlan,
        *,
        observers: Sequence[object] = (),
        disks: Callable[[PeerID], SimulatedDisk] = lambda _uid: SimulatedDisk(),
        replica_class: type[BaseReplicatedValue] | None = None,
        driver_class: type[Driver] = Driver,
        audited: bool = True,
        messengers: MessengerFactory | None = None,
    ) -> None:
        """Build the cluster, its clients and its faults."""
        self.plan = plan
        self.machine_error: str | None = None
        """The traceback of the first error in a user's state machine."""
        self._changing_read: str | None = None
        self.fault_plan = plan.fault_plan()
        self.faults: tuple[Fault, ...] = plan.fault_schedule()
        self.requests: tuple[Request, ...] = plan.request_schedule()
        swarm = self.swarm = plan.swarm
        replica_class = replica_class or compose_with(plan.strategies, plan.bug)
        self.cluster = SimulatedCluster(
            plan.uids,
            seed=plan.seed,
            replica_class=swarm.with_quorums(replica_class),
            driver_class=driver_class,
            settings=plan.sized_settings,
            equipment=swarm.equipment(
                plan.strategies, plan.sized_settings, bug=plan.bug, inherited=plan.inherited
            ),
            machine=find_machine(plan.state, self._note_machine_error),
            founded=plan.founded or plan.inherited,
            inherited=plan.inherited,
            first_version=plan.first_version,
            founders=plan.founders,
            weather=self.fault_plan.network,
            rates=draw_rates(plan.seed, plan.uids, plan.clock_error),
            traced=plan.traced,
            about={"command": plan.command_line(), "bug": plan.bug},
            disks=disks,
            observers=observers,
            audited=audited,
            messengers=messengers if plan.operations else None,
        )
        self.cluster.expects_stray_chains = plan.changes_members
        self.cluster.has_real_requests = True
        self.cluster.gathers_requests = swarm.gathers
        self.nemesis = Nemesis(
            self.cluster,
            self.faults,
            clock_error=plan.clock_error,
            draw_read=self._draw_read if swarm.servers and not plan.has_redis_clients else None,
        )
        self.redis = self._redis_clients() if plan.has_redis_clients else None
        make_client = partial(
            SimulatedClient,
            echo_of=self._echo_of,
            on_heard=self._spread_news,
            stays_with=self._deserves_loyalty,
        )
        self.clients = [
            make_client(self.cluster, f"client-{number}", requests)
            for number, requests in enumerate(by_client(self.requests, plan.clients), 1)
            if self.redis is None
        ]
        self.listeners = [
            SimulatedClient(self.cluster, f"listener-{uid}", ()) for uid in self.cluster.uids
        ]
        self.operator = self.runbook = None
        if plan.operations:
            self.runbook = Runbook(
                self.cluster,
                plan.step_schedule(),
                nemesis=self.nemesis,
                quiet_period=self._quiet_period,
            )
        elif plan.spares:
            self.operator = Operator(self.cluster, seed=plan.seed, permits=self.nemesis.permits)
        if aims := [fault.aim for fault in self.faults if fault.aim is not None]:
            self.cluster.watch(TriggerWatcher(self.cluster, aims, self.nemesis.meet))
        if plan.changes_members:
            self.cluster.watch(OnCall(self.cluster, is_strict=plan.operations))
        if late := swarm.straggler_seconds:
            self.cluster.watch(Stragglers(self.cluster, delay_seconds_max=late, until=plan.seconds))
        if share := self.fault_plan.stale_votes:
            self.cluster.watch(StaleVotes(self.nemesis, share=share))
        if slow := swarm.applying_seconds:
            self.cluster.watch(SlowApplication(self.cluster, seconds_max=slow, until=plan.seconds))
        self.replays = None
        if every := self.fault_plan.replay_seconds:
            self.replays = Replays(self.cluster, every_seconds=every)
            self.cluster.watch(self.replays)
            self.nemesis.hunts_master = True

        self.undecided: str | None = None
        """The reason why the linearizability check gave up, if it did."""
        self._harm: str | None = None

    def play(self) -> RunResult:
        """
        Run the simulation and its checks, and return the run's statistics.

        Raises InvariantViolation if an invariant is broken. A failed assertion in the protocol code
        is raised as an InvariantViolation too, if its message names an invariant.

        Paxos assumes that no vote is forgotten. If a server's disk was rolled back unnoticed, the
        server has forgotten its votes on some log entries, so the assumption does not hold there.

        A violation at one of those entries is therefore not raised. It ends the run, and is
        reported in the result's ``harm`` field.
        """
        try:
            with collecting_seldom(), not_contained():
                with self._surroundings():
                    self._disturb()
                    self._end_faults()
                self._check_results()
        except AssertionError as error:
            raise violation_of(error) from error
        except InvariantViolation as violation:
            if violation.name == PROGRESS or not self.nemesis.old_copies.explain(violation):
                raise
            self._harm = str(violation)
        return self.result()

    def violation(self) -> InvariantViolation | None:
        """Play the run; return the violation that ends it, if any."""
        try:
            self.play()
        except InvariantViolation as violation:
            return violation
        return None

    def result(self) -> RunResult:
        """Return the run's statistics so far. This works even after an invariant was violated."""
        cluster = self.cluster
        calls = cluster.calls.values()
        good = [call for call in calls if isinstance(call.outcome, Chosen)]
        followed = [chain.steps for chain in cluster.chains.known.values() if chain.steps]
        of_redis = Counter[str]() if self.redis is None else self.redis.ended()

        def count(kind: type[Outcome]) -> int:
            return sum(isinstance(call.outcome, kind) for call in calls)

        return RunResult(
            happened=dict(self.nemesis.happened),
            steps_taken=+self.runbook.taken if self.runbook else {},
            links=len(cluster.invariants.chosen),
            requests=len(calls) + of_redis.total(),
            answered=len(good) + of_redis["answered"],
            refused=count(Refused) + of_redis["refused"],
            unknown=count(Unknown) + of_redis["unknown"],
            answered_elsewhere=sum(call.answered_by != call.tried[0] for call in good),
            failed_conditions=sum(call.result is False for call in good),
            local_reads=sum(cluster.was_read_locally(call) for call in good),
            delivered=cluster.network.delivered,
            steps=cluster.time.steps,
            seconds=cluster.time.now,
            peace_seconds=max(0.0, cluster.time.now - self.plan.seconds),
            old_copies=self.nemesis.old_copies.counts(),
            harm=self._harm,
            could_take=self.plan.possible_steps,
            took=tuple(step for step in NEEDS if any(step in steps.taken for steps in followed)),
            stopped_early=self._harm is not None or any(steps.lost for steps in followed),
        )

    def _redis_clients(self) -> "RedisRun":
        # This is imported late, because only Redis clients need the libraries of a real server.
        from multipaxos.instruments.simulation.redis.run import RedisRun  # noqa: PLC0415

        return RedisRun(self.plan, self.nemesis)

    def _surroundings(self) -> AbstractContextManager[None]:
        return nullcontext() if self.redis is None else self.redis.surroundings.of_servers()

    def _note_machine_error(self, traceback: str) -> None:
        if CHANGING_READ in traceback:
            self._changing_read = self._changing_read or traceback
        else:
            self.machine_error = self.machine_error or traceback

    def _disturb(self) -> None:
        """Run the first phase: inject faults, while the invariants are checked at every event."""
        self._set_conditions(are_calm=False)
        self._start_servers()
        for client in self.clients:
            client.start()
        if self.redis is not None:
            self.redis.start(self.requests)
        self.nemesis.start()
        if self.operator is not None:
            self.operator.start()
        if self.runbook is not None:
            self.runbook.start()
        if self.replays is not None:
            self.replays.repeat(lambda: self.nemesis.gone)
        keep_handing_over(self.cluster, self.fault_plan.hand_overs, seconds=self.plan.seconds)
        self.cluster.run_for(self.plan.seconds)

    def _start_servers(self) -> None:
        cluster, swarm = self.cluster, self.swarm
        for uid in cluster.uids:
            starts_at = swarm.servers[uid].starts_at if swarm.servers else 0.0
            if starts_at:
                cluster.time.call_at(starts_at, partial(cluster.start, uid))
            else:
                cluster.start(uid)

    def _set_conditions(self, *, are_calm: bool) -> None:
        """Make the network and disks healthy if *are_calm* is true, else as bad as planned."""
        calm = NONE if self.plan.faults == "none" else CALM
        self.cluster.network.weather = calm if are_calm else self.fault_plan.network
        for uid, own in self.swarm.servers.items():
            seconds_max = HEALTHY_SAVE_SECONDS_MAX if are_calm else own.save_seconds
            self.cluster.servers[uid].disk.save_seconds = min(own.save_seconds, seconds_max)

    @contextmanager
    def _quiet_period(self) -> Iterator[None]:
        """Repair all faults, and skip those that become due, for the length of a ``with`` block."""
        self._set_conditions(are_calm=True)
        self.nemesis.stop()
        yield
        if self.cluster.time.now < self.plan.seconds:
            self._set_conditions(are_calm=False)
            self.nemesis.resume()

    def _echo_of(self, request: Request) -> float | None:
        """Return the seconds to wait before repeating the answered *request*; None for never."""
        if not self.swarm.echoes:
            return None
        rng = Random(f"{self.plan.variety}/echo/{request.number}")
        return rng.uniform(0.0, ECHO_SECONDS_MAX) if rng.random() < self.swarm.echoes else None

    def _deserves_loyalty(self, uid: PeerID) -> bool:
        """
        Tell whether a client should wait for the server *uid* instead of retrying elsewhere.

        The client should wait only if all of these are true:

        - This run's clients are set to stay with a working server (``swarm.are_loyal``).
        - *uid* is a member.
        - *uid* is not permanently unavailable.
        """
        if not self.swarm.are_loyal or uid in self.nemesis.gone:
            return False
        charter = self.cluster.charter
        is_listed = charter is None or charter.member(uid) is not None
        return is_listed and self.cluster.servers[uid].replica.is_member

    @cached_property
    def _reads(self) -> Commands:
        return self.plan.commands(Random(f"{self.plan.variety}/reads"))

    def _draw_read(self) -> Command:
        return self._reads.draw(0, is_read=True)

    def _spread_news(self, request: Request) -> None:
        """
        Read at every server right after *request* is answered, if it is a write.

        This checks for stale reads: once a write is acknowledged, no client may read an older
        value. The check is made only if ``swarm.has_listeners`` is true.
        """
        if not self.swarm.has_listeners or self.cluster.machine.is_read(request.command):
            return
        read = self._reads.draw(request.number, is_read=True)
        for place, listener in enumerate(self.listeners):
            news = replace(request, command=read, server_draw=place)
            self.cluster.time.call_later(NEWS_SECONDS, partial(listener.ask_now, news))

    def _end_faults(self) -> None:
        """
        Stop the faults, and check that the cluster then makes progress.

        Every pending request must be answered, and every reachable server must catch up on the
        replicated log.
        """
        cluster = self.cluster
        self._set_conditions(are_calm=True)
        if self.runbook is not None:
            self._complete_step(self.runbook)
        if self.operator is not None:
            self.operator.stop()
            if self.operator.asked and self.fault_plan.gone is not Gone.NOBODY:
                # Some servers are about to be made permanently unavailable. Let pending membership
                # changes finish first, or one of those servers might become a member afterwards.
                self.nemesis.stop()
                cluster.run_for(CHANGE_SECONDS_MAX)
        self.nemesis.stop(self.fault_plan.gone)
        if self.replays is not None and self.requests and self.redis is None:
            # Send one more request. If no request were pending, the run could not detect that
            # replayed messages keep the cluster from making progress.
            self.listeners[0].ask_now(replace(self.requests[-1], command=self._draw_read()))
        for client in (*self.clients, *self.listeners):
            client.stop()
        if not self.plan.demands_progress:
            return
        if self.redis is not None:
            self.redis.finish(self.nemesis.gone)
        self._wait_until(self._all_answered, self._tell_unanswered)
        newest = max(cluster.invariants.chosen, default=-1)
        self._wait_until(lambda: not self._behind(newest), lambda: self._tell_behind(newest))

    def _complete_step(self, runbook: Runbook) -> None:
        """Stop the faults, and check that the operator then completes its current procedure."""
        runbook.stop()
        # In a quiet period they have stopped already, and a partition is the operator's own.
        if not self.nemesis.stopped:
            self.nemesis.stop()
        self._wait_until(
            lambda: not runbook.doing,
            lambda: f"the operator's {runbook.doing} is not complete",
            seconds_max=3 * PEACE_SECONDS_MAX,
        )

    def _wait_until(
        self,
        condition: Callable[[], bool],
        tell_missing: Callable[[], str],
        seconds_max: float = PEACE_SECONDS_MAX,
    ) -> None:
        """
        Run the simulation until *condition* holds.

        Raises InvariantViolation after *seconds_max* seconds, or sooner if a server is in a
        livelock. The error's message begins with the text that ``tell_missing()`` returns.
        """
        cluster = self.cluster
        end = cluster.time.now + seconds_max
        rounds: dict[tuple[PeerID, int], int] = {}
        duels: dict[tuple[PeerID, int], int] = {}
        while cluster.time.now < end:
            if cluster.run_until(condition, limit_seconds=POLL_SECONDS):
                return
            before, rounds = rounds, self._rounds()
            # For each server and log entry, count the consecutive checks at which the server's
            # Paxos proposal number has grown by more than ROUNDS_MAX. One such jump is normal: the
            # server skips rounds that it missed. Repeated jumps mean a livelock.
            duels = {
                key: duels.get(key, 0) + 1
                for key, number in rounds.items()
                if number > before.get(key, number) + ROUNDS_MAX
            }
            for (uid, link), checks in duels.items():
                if checks == LIVELOCK_CHECKS:
                    why = f"{uid} begins round after round of link {link}"
                    raise InvariantViolation(PROGRESS, None, f"{tell_missing()}: {why}")
        why = f"not in {seconds_max:g} s of peace"
        raise InvariantViolation(PROGRESS, None, f"{tell_missing()}: {why}")

    def _all_answered(self) -> bool:
        return not any(client.waits for client in (*self.clients, *self.listeners))

    def _rounds(self) -> dict[tuple[PeerID, int], int]:
        """Return each server's current Paxos proposal number, keyed by (server, log position)."""
        # Leave out servers that are at log position 0. There, every round raises the proposal
        # number by thousands, which would look like a livelock.
        replicas = [server.replica for server in self.cluster.live() if server.replica.instance]
        return {(r.uid, r.instance): r.paxos.proposal_id.number for r in replicas}

    def _behind(self, newest: int) -> list[PeerID]:
        """Return the servers that should have the log entry numbered *newest*, but do not."""
        return [
            server.uid
            for server in self.cluster.live()
            if (server.replica.instance <= newest or self._keeps_another_chain(server.replica))
            and server.uid not in self.nemesis.gone
            and not self._is_stranded(server.replica)
        ]

    def _keeps_another_chain(self, replica: BaseReplicatedValue) -> bool:
        return replica.chain_id not in ("", self.cluster.chains.current.name)

    def _is_stranded(self, replica: BaseReplicatedValue) -> bool:
        """
        Tell whether the server *replica* is a non-voter that may never learn of new log entries.

        A non-voter is in that position in any of these cases:

        - It is not a member, so nobody sends it anything.
        - It was newly added, and its configuration lists no reachable member.
        - It was a member before, and still holds a different replicated log from that time.
        - The run simulates network addresses, so it may know only outdated ones.
        - Its disk was rolled back to a time when it was the only member, so it asks nobody.
        """
        cluster, charter = self.cluster, self.cluster.charter
        if charter is None or replica.uid in charter.voters:
            return False
        if charter.member(replica.uid) is None:
            return True
        if cluster.addresses.are_real or self._keeps_another_chain(replica):
            return True
        if cluster.servers[replica.uid].disk.is_old_copy and replica.voters == (replica.uid,):
            return replica.is_member
        reachable = {*cluster.listed_by(replica.uid)} - {*self.nemesis.gone}
        return replica.founding is None and all(charter.member(uid) is None for uid in reachable)

    def _tell_unanswered(self) -> str:
        open_calls = [str(call.request_id) for call in self.cluster.unanswered]
        return f"{', '.join(open_calls)} {'were' if open_calls[1:] else 'was'} not answered"

    def _tell_behind(self, newest: int) -> str:
        servers = self.cluster.servers
        at = [
            f"{uid} stays at link {servers[uid].replica.instance}"
            + (" of another chain" if self._keeps_another_chain(servers[uid].replica) else "")
            for uid in self._behind(newest)
        ]
        return f"link {newest} is chosen, and {', '.join(at)}"

    def _check_results(self) -> None:
        """Check that what the clients saw is linearizable."""
        if self._changing_read is not None:
            raise InvariantViolation(LINEARIZABLE, None, self._changing_read)
        try:
            if self.redis is not None:
                self.redis.judge()
            else:
                check_linearizable(history_of(self.cluster), self.cluster.machine)
        except UndecidedError as error:
            self.undecided = str(error)
