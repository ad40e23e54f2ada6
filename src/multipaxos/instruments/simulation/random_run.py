"""
A whole simulation run from one seed: a phase with faults, then a phase in which they have stopped.

In the first phase (the *safety phase*), the invariants must hold whatever happens. In the second
(the *liveness phase*), at least a majority of the servers works again, and every pending request
must be answered (invariant I12). At the end, what the clients saw must be linearizable (I11).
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
from multipaxos.instruments.invariants.conformance.constants import constants_for_header
from multipaxos.instruments.invariants.linearizability import UndecidedError, check_linearizable
from multipaxos.instruments.invariants.names import LINEARIZABLE, PROGRESS
from multipaxos.instruments.invariants.step_coverage import SPEC_STEP_PREREQUISITES
from multipaxos.instruments.invariants.violation import InvariantViolation, violation_from_assertion
from multipaxos.instruments.simulation.clock import random_clock_rates
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.instruments.simulation.gc_tuning import collecting_seldom
from multipaxos.instruments.simulation.nemesis.delayed_duplicates import DelayedDuplicates
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, PermanentFailure
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.replays import MessageReplayer
from multipaxos.instruments.simulation.nemesis.schedule import Fault
from multipaxos.instruments.simulation.nemesis.slow_apply import SlowApplyInjector
from multipaxos.instruments.simulation.nemesis.stale_votes import StaleVoteInjector
from multipaxos.instruments.simulation.nemesis.triggers import TriggerWatcher
from multipaxos.instruments.simulation.network import CALM, NONE
from multipaxos.instruments.simulation.operations.operator import (
    OnCallOperator,
    RandomOperator,
    schedule_hand_overs,
)
from multipaxos.instruments.simulation.operations.runbook import Runbook
from multipaxos.instruments.simulation.operations.schedule import StepKind
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.servers.addresses import MessengerFactory
from multipaxos.instruments.simulation.workloads.clients import SimulatedClient, client_history
from multipaxos.instruments.simulation.workloads.commands import CommandGenerator
from multipaxos.instruments.simulation.workloads.copies import CopyWorkload
from multipaxos.instruments.simulation.workloads.redis.thresholds import choose_thresholds
from multipaxos.instruments.simulation.workloads.schedule import Request, split_by_client
from multipaxos.machines import find_machine
from multipaxos.machines.guard import READ_CHANGES_STATE
from multipaxos.machines.internal_errors import reraise_bugs
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import Driver

if TYPE_CHECKING:
    from multipaxos.instruments.simulation.redis.run import RedisRun


PEACE_SECONDS_MAX = 60.0
"""
The longest wait for the cluster to make progress once the faults have stopped. It is much longer
than any lease, backoff or catch-up.
"""

MEMBERSHIP_CHANGE_SECONDS_MAX = 15.0
"""The seconds allowed for a new server to catch up and become a voter; much more than it needs."""

HEALTHY_SAVE_SECONDS_MAX = 0.011
"""
The limit, in seconds, on the duration of a disk write while faults are suspended.

The limit is needed because a server with a slower disk may be unable to renew its lease in time.
"""

POLL_SECONDS = 0.25
"""The seconds between two checks of the cluster's progress, once the faults have stopped."""

LATE_RETRY_SECONDS_MAX = 20.0
"""
The longest delay, in seconds, before a client repeats a request that has already been answered.

Such a repetition imitates a late retry by a proxy or a user.
"""

READ_AFTER_WRITE_SECONDS = 1e-6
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
    """The number of reads that the master answered directly from its own state."""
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
    that saves, sends and sets timers for the protocol. A test can pass its own, to inject bugs.

    *disks* is a function that creates a server's disk. The objects in *observers* see every event.

    If *audited* is false, the servers' internal state is not checked. A wrong state then fails the
    run only if it goes on to cause visible harm.

    *messengers* is a factory for the real code with which a server encodes messages and looks up
    addresses. It is used only with ``plan.operations``, where a simulated operator follows the
    manual's procedures, such as restoring a backup.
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
        self.plan = plan
        self.machine_error: str | None = None
        """The traceback of the first error in a user's state machine."""
        self._mutating_read_error: str | None = None
        self.fault_plan = plan.fault_plan()
        self.faults: tuple[Fault, ...] = plan.fault_schedule()
        self.requests: tuple[Request, ...] = plan.request_schedule()
        swarm = self.swarm = plan.swarm
        # Build the class from the plan's strategies and its deliberate bug.
        replica_class = replica_class or compose_with(plan.strategies, plan.bug)
        lowered, _ = choose_thresholds(plan.seed) if plan.has_redis_clients else ({}, [])
        constants = constants_for_header(lowered)
        self.cluster = SimulatedCluster(
            plan.uids,
            seed=plan.seed,
            replica_class=swarm.with_quorums(replica_class),
            driver_class=driver_class,
            settings=plan.sized_settings,
            # Each server's own class and settings.
            equipment=swarm.replica_specs(
                plan.strategies, plan.sized_settings, bug=plan.bug, from_old_release=plan.inherited
            ),
            machine=find_machine(plan.state, self._record_machine_error),
            founded=plan.founded or plan.inherited,
            inherited=plan.inherited,
            founders=plan.founders,
            weather=self.fault_plan.network,
            rates=random_clock_rates(plan.seed, plan.uids, plan.clock_error),
            traced=plan.traced,
            about={"command": plan.command_line(), "bug": plan.bug, **constants},
            disks=disks,
            observers=observers,
            audited=audited,
            messengers=messengers if plan.operations else None,
        )
        # When members change, some servers may bootstrap a second, unrelated chain.
        self.cluster.expects_stray_chains = plan.changes_members
        self.cluster.has_real_requests = True  # Use a real server's code for handling requests.
        self.cluster.gathers_requests = swarm.batches_requests
        reads_after_pauses = swarm.servers and not plan.has_redis_clients
        generate_read = self._generate_read if reads_after_pauses else None
        self.nemesis = Nemesis(
            self.cluster,
            self.faults,
            clock_error=plan.clock_error,
            generate_read=generate_read,
        )
        self.redis = self._make_redis_run() if plan.has_redis_clients else None
        make_client = partial(
            SimulatedClient,
            late_retry_delay=self._late_retry_delay,
            on_committed=self._read_after_write,
            should_stick_to=self._should_stick_to,
        )
        self.clients = [
            make_client(self.cluster, f"client-{number}", requests)
            for number, requests in enumerate(split_by_client(self.requests, plan.clients), 1)
            if self.redis is None
        ]
        self.listeners = [
            SimulatedClient(self.cluster, f"listener-{uid}", ()) for uid in self.cluster.uids
        ]
        """Extra clients, one per server, that can read right after each write."""
        self.copies = CopyWorkload(self.cluster) if plan.has_copies else None
        self.operator = self.runbook = None
        if plan.operations:
            self.runbook = Runbook(
                self.cluster,
                plan.step_schedule(),
                nemesis=self.nemesis,
                suspend_faults=self._suspend_faults,
            )
        elif plan.spares:  # Extra servers, to be added and removed at random.
            self.operator = RandomOperator(
                self.cluster, seed=plan.seed, permits=self.nemesis.permits
            )
        self._add_fault_observers()
        self.replays = None
        if interval := self.fault_plan.replay_interval_seconds:
            self.replays = MessageReplayer(self.cluster, interval_seconds=interval)
            self.cluster.watch(self.replays)
            self.nemesis.targets_master = True

        self.undecided: str | None = None
        """The reason why the linearizability check gave up, if it did."""
        self._rollback_violation: str | None = None

    def _add_fault_observers(self) -> None:
        cluster = self.cluster
        plan = self.plan
        conditions = [fault.condition for fault in self.faults if fault.condition is not None]
        if conditions:
            cluster.watch(TriggerWatcher(cluster, conditions, self.nemesis.on_trigger))
        if plan.changes_members:
            cluster.watch(OnCallOperator(cluster, is_strict=plan.operations))
        if delay := self.swarm.duplicate_delay_seconds:
            cluster.watch(DelayedDuplicates(cluster, delay_seconds_max=delay, until=plan.seconds))
        if probability := self.fault_plan.stale_vote_probability:
            cluster.watch(StaleVoteInjector(self.nemesis, probability=probability))
        if apply_seconds := self.swarm.apply_seconds_max:
            cluster.watch(SlowApplyInjector(cluster, seconds_max=apply_seconds, until=plan.seconds))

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
            with collecting_seldom(), reraise_bugs():  # Less garbage collection saves time.
                with self._patched_environment():
                    self._run_safety_phase()
                    self._run_liveness_phase()
                self._check_results()
        except AssertionError as error:
            raise violation_from_assertion(error) from error
        except InvariantViolation as violation:
            if violation.name == PROGRESS or not self.nemesis.rollbacks.explains(violation):
                raise
            self._rollback_violation = str(violation)
        return self.result()

    def violation(self) -> InvariantViolation | None:
        """Run the simulation; return the violation that ends it, if any."""
        try:
            self.play()
        except InvariantViolation as violation:
            return violation
        return None

    def result(self) -> RunResult:
        """Return the run's statistics so far. This works even after an invariant was violated."""
        cluster = self.cluster
        calls = cluster.calls.values()
        committed_calls = [call for call in calls if isinstance(call.outcome, Chosen)]
        spec_checkers = [
            chain.spec_checker for chain in cluster.chains.by_name.values() if chain.spec_checker
        ]
        redis_counts = Counter[str]() if self.redis is None else self.redis.outcome_counts()
        covered_steps = {step for checker in spec_checkers for step in checker.covered_steps}
        operator_steps: Mapping[StepKind, int] = {}
        if self.runbook:
            operator_steps = +self.runbook.step_counts  # The plus drops counts of zero.
        is_check_abandoned = any(checker.abandoned_reason for checker in spec_checkers)

        def count(kind: type[Outcome]) -> int:
            return sum(isinstance(call.outcome, kind) for call in calls)

        return RunResult(
            happened=dict(self.nemesis.fault_counts),
            steps_taken=operator_steps,
            links=len(cluster.invariants.chosen),
            requests=len(calls) + redis_counts.total(),
            answered=len(committed_calls) + redis_counts["answered"],
            refused=count(Refused) + redis_counts["refused"],
            unknown=count(Unknown) + redis_counts["unknown"],
            answered_elsewhere=sum(call.answered_by != call.tried[0] for call in committed_calls),
            failed_conditions=sum(call.result is False for call in committed_calls),
            local_reads=sum(cluster.was_read_locally(call) for call in committed_calls),
            delivered=cluster.network.delivered,
            steps=cluster.time.steps,
            seconds=cluster.time.now,
            peace_seconds=max(0.0, cluster.time.now - self.plan.seconds),
            old_copies=self.nemesis.rollbacks.counts(),
            harm=self._rollback_violation,
            could_take=self.plan.possible_steps,
            took=tuple(step for step in SPEC_STEP_PREREQUISITES if step in covered_steps),
            stopped_early=self._rollback_violation is not None or is_check_abandoned,
        )

    def _make_redis_run(self) -> "RedisRun":
        # This is imported late, because only Redis clients need the libraries of a real server.
        from multipaxos.instruments.simulation.redis.run import RedisRun  # noqa: PLC0415

        return RedisRun(self.plan, self.nemesis)

    def _patched_environment(self) -> AbstractContextManager[None]:
        return nullcontext() if self.redis is None else self.redis.environment.patch_for_servers()

    def _record_machine_error(self, traceback: str) -> None:
        if READ_CHANGES_STATE in traceback:
            self._mutating_read_error = self._mutating_read_error or traceback
        else:
            self.machine_error = self.machine_error or traceback

    def _run_safety_phase(self) -> None:
        """Run the first phase: inject faults, while the invariants are checked at every event."""
        self._set_conditions(healthy=False)
        self._start_servers()
        for client in self.clients:
            client.start()
        if self.redis is not None:
            self.redis.start(self.requests)
        if self.copies is not None:
            self.copies.start(self.plan.seconds)
        self.nemesis.start()
        if self.operator is not None:
            self.operator.start()
        if self.runbook is not None:
            self.runbook.start()
        if self.replays is not None:
            self.replays.replay_periodically(lambda: self.nemesis.failed_servers)
        # Planned transfers of mastership.
        schedule_hand_overs(
            self.cluster, self.fault_plan.hand_over_count, seconds=self.plan.seconds
        )
        self.cluster.run_for(self.plan.seconds)

    def _start_servers(self) -> None:
        cluster = self.cluster
        swarm = self.swarm
        for uid in cluster.uids:
            starts_at = swarm.servers[uid].starts_at if swarm.servers else 0.0
            if starts_at:
                cluster.time.call_at(starts_at, partial(cluster.start, uid))
            else:
                cluster.start(uid)

    def _set_conditions(self, *, healthy: bool) -> None:
        """Make the network and disks healthy if *healthy* is true, else as bad as planned."""
        # Neither network model has faults, but CALM has random delays.
        healthy_network = NONE if self.plan.faults == "none" else CALM
        self.cluster.network.weather = healthy_network if healthy else self.fault_plan.network
        for uid, config in self.swarm.servers.items():
            seconds_max = HEALTHY_SAVE_SECONDS_MAX if healthy else config.save_seconds
            self.cluster.servers[uid].disk.save_seconds = min(config.save_seconds, seconds_max)

    @contextmanager
    def _suspend_faults(self) -> Iterator[None]:
        """Repair all faults, and skip those that become due, for the length of a ``with`` block."""
        self._set_conditions(healthy=True)
        self.nemesis.stop()
        yield
        if self.cluster.time.now < self.plan.seconds:
            self._set_conditions(healthy=False)
            self.nemesis.resume()

    def _late_retry_delay(self, request: Request) -> float | None:
        """Return the seconds to wait before repeating the answered *request*; None for never."""
        if not self.swarm.late_retry_fraction:
            return None
        rng = Random(f"{self.plan.variety}/echo/{request.number}")
        if rng.random() < self.swarm.late_retry_fraction:
            return rng.uniform(0.0, LATE_RETRY_SECONDS_MAX)
        return None

    def _should_stick_to(self, uid: PeerID) -> bool:
        """
        Return whether a client should wait for the server *uid* instead of retrying elsewhere.

        The client should wait only if all of these are true:

        - This run's clients are set to stay with a working server (``swarm.has_sticky_clients``).
        - *uid* is a member.
        - *uid* is not permanently unavailable.
        """
        if not self.swarm.has_sticky_clients or uid in self.nemesis.failed_servers:
            return False
        membership = self.cluster.charter
        is_listed = membership is None or membership.member(uid) is not None
        return is_listed and self.cluster.servers[uid].replica.is_member

    @cached_property
    def _read_generator(self) -> CommandGenerator:
        return self.plan.commands(Random(f"{self.plan.variety}/reads"))

    def _generate_read(self) -> Command:
        return self._read_generator.generate(0, is_read=True)

    def _read_after_write(self, request: Request) -> None:
        """
        Read at every server right after *request* is answered, if it is a write.

        This checks for stale reads: once a write is acknowledged, no client may read an older
        value. The check is made only if ``swarm.reads_after_writes`` is true.
        """
        if not self.swarm.reads_after_writes or self.cluster.machine.is_read(request.command):
            return
        read = self._read_generator.generate(request.number, is_read=True)
        for index, reader in enumerate(self.listeners):
            read_request = replace(request, command=read, server_selector=index)
            send_read = partial(reader.send_now, read_request)
            self.cluster.time.call_later(READ_AFTER_WRITE_SECONDS, send_read)

    def _run_liveness_phase(self) -> None:
        """
        Stop the faults, and check that the cluster then makes progress.

        Every pending request must be answered, and every reachable server must catch up on the
        replicated log.
        """
        cluster = self.cluster
        self._set_conditions(healthy=True)
        if self.runbook is not None:
            self._complete_operator_step(self.runbook)
        if self.operator is not None:
            self.operator.stop()
            has_permanent_failure = self.fault_plan.permanent_failure is not PermanentFailure.NONE
            if self.operator.request_count and has_permanent_failure:
                # Some servers are about to be made permanently unavailable. Let pending membership
                # changes finish first, or one of those servers might become a member afterwards.
                self.nemesis.stop()
                cluster.run_for(MEMBERSHIP_CHANGE_SECONDS_MAX)
        self.nemesis.stop(self.fault_plan.permanent_failure)
        if self.replays is not None and self.requests and self.redis is None:
            # Send one more request. If no request were pending, the run could not detect that
            # replayed messages keep the cluster from making progress.
            self.listeners[0].send_now(replace(self.requests[-1], command=self._generate_read()))
        for client in (*self.clients, *self.listeners):
            client.stop()
        if not self.plan.demands_progress:
            return
        if self.redis is not None:
            self.redis.finish(self.nemesis.failed_servers)
        self._wait_until(self._all_answered, self._describe_unanswered)
        newest_link = max(cluster.invariants.chosen, default=-1)
        self._wait_until(
            lambda: not self._lagging_servers(newest_link),
            lambda: self._describe_lagging(newest_link),
        )

    def _complete_operator_step(self, runbook: Runbook) -> None:
        """Stop the faults, and check that the operator then completes its current procedure."""
        runbook.stop()
        # If the operator has suspended the faults, any partition is deliberate and must stay.
        if not self.nemesis.stopped:
            self.nemesis.stop()
        self._wait_until(
            lambda: not runbook.current_step,
            lambda: f"the operator's {runbook.current_step} is not complete",
            seconds_max=3 * PEACE_SECONDS_MAX,
        )

    def _wait_until(
        self,
        condition: Callable[[], bool],
        describe_failure: Callable[[], str],
        seconds_max: float = PEACE_SECONDS_MAX,
    ) -> None:
        """
        Run the simulation until *condition* holds.

        Raises InvariantViolation after *seconds_max* seconds, or sooner if a server is in a
        livelock. The error's message begins with the result of ``describe_failure()``.
        """
        cluster = self.cluster
        deadline = cluster.time.now + seconds_max
        rounds: dict[tuple[PeerID, int], int] = {}
        livelock_counts: dict[tuple[PeerID, int], int] = {}
        while cluster.time.now < deadline:
            if cluster.run_until(condition, limit_seconds=POLL_SECONDS):
                return
            before = rounds
            rounds = self._proposal_numbers()
            # For each server and log entry, count the consecutive checks at which the server's
            # Paxos proposal number has grown by more than ROUNDS_MAX. One such jump is normal: the
            # server skips rounds that it missed. Repeated jumps mean a livelock.
            livelock_counts = {
                key: livelock_counts.get(key, 0) + 1
                for key, number in rounds.items()
                if number > before.get(key, number) + ROUNDS_MAX
            }
            for (uid, link), checks in livelock_counts.items():
                if checks == LIVELOCK_CHECKS:
                    reason = f"{uid} begins round after round of link {link}"
                    raise InvariantViolation(PROGRESS, None, f"{describe_failure()}: {reason}")
        reason = f"not in {seconds_max:g} s of peace"
        raise InvariantViolation(PROGRESS, None, f"{describe_failure()}: {reason}")

    def _all_answered(self) -> bool:
        return not any(client.is_waiting for client in (*self.clients, *self.listeners))

    def _proposal_numbers(self) -> dict[tuple[PeerID, int], int]:
        """Return each server's current Paxos proposal number, keyed by (server, link)."""
        # Leave out servers that are at link 0. There, every round raises the proposal number by
        # thousands, which would look like a livelock.
        replicas = [server.replica for server in self.cluster.live() if server.replica.instance]
        return {
            (replica.uid, replica.instance): replica.paxos.proposal_id.number
            for replica in replicas
        }

    def _lagging_servers(self, newest_link: int) -> list[PeerID]:
        """Return the servers that should have the log entry numbered *newest_link*, but do not."""
        return [
            server.uid
            for server in self.cluster.live()
            if (server.replica.instance <= newest_link or self._is_on_other_chain(server.replica))
            and server.uid not in self.nemesis.failed_servers
            and not self._may_never_catch_up(server.replica)
        ]

    def _is_on_other_chain(self, replica: BaseReplicatedValue) -> bool:
        return replica.chain_id not in ("", self.cluster.chains.current.name)

    def _may_never_catch_up(self, replica: BaseReplicatedValue) -> bool:
        """
        Return whether the server *replica* is a non-voter that may never learn of new links.

        A non-voter is in that position in any of these cases:

        - It is not a member, so no server sends it anything.
        - It was newly added, and its configuration lists no reachable member.
        - It was a member before, and still holds a different replicated log from that time.
        - The run simulates network addresses, so it may know only outdated ones.
        - Its disk was rolled back to a time when it was the only member, so it asks nobody.
        """
        cluster = self.cluster
        membership = self.cluster.charter
        if membership is None or replica.uid in membership.voters:
            return False
        if membership.member(replica.uid) is None:
            return True
        if cluster.addresses.are_enabled or self._is_on_other_chain(replica):
            return True
        is_rolled_back = cluster.servers[replica.uid].disk.has_undetected_rollback
        if is_rolled_back and replica.voters == (replica.uid,):
            return replica.is_member
        reachable = {*cluster.listed_by(replica.uid)} - {*self.nemesis.failed_servers}
        has_no_chain = replica.founding is None
        return has_no_chain and all(membership.member(uid) is None for uid in reachable)

    def _describe_unanswered(self) -> str:
        open_calls = [str(call.request_id) for call in self.cluster.unanswered]
        verb = "were" if len(open_calls) > 1 else "was"
        return f"{', '.join(open_calls)} {verb} not answered"

    def _describe_lagging(self, newest_link: int) -> str:
        positions = []
        for uid in self._lagging_servers(newest_link):
            replica = self.cluster.servers[uid].replica
            position = f"{uid} stays at link {replica.instance}"
            if self._is_on_other_chain(replica):
                position += " of another chain"
            positions.append(position)
        return f"link {newest_link} is chosen, and {', '.join(positions)}"

    def _check_results(self) -> None:
        """Check that what the clients saw is linearizable."""
        if self._mutating_read_error is not None:
            raise InvariantViolation(LINEARIZABLE, None, self._mutating_read_error)
        try:
            if self.redis is not None:
                self.redis.check()
            else:
                check_linearizable(client_history(self.cluster), self.cluster.machine)
        except UndecidedError as error:
            self.undecided = str(error)
