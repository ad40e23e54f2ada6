"""
One run of ``multipaxos attack``.

A run has a phase with faults, and then a fault-free check of progress.

The faults are generated from a seed, or replayed from recorded steps. Replay needs lockstep mode.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

import msgspec

from multipaxos.instruments.attack.cluster import Cluster
from multipaxos.instruments.attack.consensus import ConsensusWorkload, LeaderWorkload, LogWorkload
from multipaxos.instruments.attack.key_value import KeyValueWorkload
from multipaxos.instruments.attack.leader_nemesis import LeaderNemesis
from multipaxos.instruments.attack.lockstep import LockstepCluster
from multipaxos.instruments.attack.nemesis import DEFAULT_NETWORK, Nemesis, choose_fault_mix
from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.protocol import PROGRESS, Body, Violation
from multipaxos.instruments.attack.real_time import RealTimeCluster
from multipaxos.instruments.attack.scheduler import Scheduler
from multipaxos.instruments.attack.scripted_runs import play_script
from multipaxos.instruments.attack.steps import Action, Event, ScheduleStep, Setup
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.simulation.random_source import RandomSource

WORKLOADS: dict[str, Callable[[Setup], Workload]] = {
    "consensus": ConsensusWorkload,
    "log": LogWorkload,
    "lin-kv": KeyValueWorkload,
    "leader": LeaderWorkload,
}
FAULT_PHASE_STEPS_MAX = 3000
FAULT_DURATION_FACTOR = 1.5
"""The faults last this much longer than the requests, so that they hit the last one too."""

REAL_TIME_SECONDS = 50.0
"""Enough for most fault scenarios, even if an election takes three seconds."""

REAL_TIME_REQUESTS_PER_SECOND = 30

CONSTANT_DELAY_NETWORK = replace(DEFAULT_NETWORK, delay_seconds_min=0.005, delay_seconds_max=0.005)
"""Equal delays never break a tie between two proposers; they have to do that themselves."""


@dataclass(kw_only=True)
class AttackRun:
    """What happened in a run, and the rule that it broke, if any."""

    setup: Setup
    is_lockstep: bool
    steps: list[ScheduleStep] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    violation: Violation | None = None
    fault_free_from: int | None = None
    """The number of steps before the fault-free phase; None if the run did not get that far."""
    undecided: bool = False
    """Whether the history was too hard to check."""
    summary: dict[str, int] = field(default_factory=dict)
    inputs: list[list[Body]] = field(default_factory=list)
    """The lines that each process was sent."""


def run_from_seed(program: Program, setup: Setup, *, lockstep: bool = True) -> AttackRun:
    """Execute the run that the seed of *setup* determines."""
    context = _checked_run(program, setup, lockstep=lockstep, collects_logs=False)
    with context as (run, cluster, workload):
        if not play_script(cluster, workload):
            _inject_faults(cluster, workload)
        _run_fault_free_phase(run, cluster, workload)
    return run


def replay(
    program: Program,
    setup: Setup,
    steps: Iterable[ScheduleStep],
    *,
    checks_liveness: bool,
    collects_logs: bool = False,
) -> AttackRun:
    """Execute *steps*, skipping impossible ones. *checks_liveness* adds the fault-free phase."""
    context = _checked_run(program, setup, lockstep=True, collects_logs=collects_logs)
    with context as (run, cluster, workload):
        cluster.start()
        for step in steps:
            cluster.take_step(_with_request(step, workload))
        if checks_liveness:
            _run_fault_free_phase(run, cluster, workload)
    return run


def _with_request(step: ScheduleStep, workload: Workload) -> ScheduleStep:
    """Let the clients fill in a request that has no body."""
    if step.action is not Action.REQUEST or step.body is not None:
        return step
    generated = workload.next_request(step.node, math.inf) or step
    return msgspec.structs.replace(generated, number=step.number)


@contextmanager
def _checked_run(
    program: Program, setup: Setup, *, lockstep: bool, collects_logs: bool
) -> Iterator[tuple[AttackRun, Cluster, Workload]]:
    workload = WORKLOADS[setup.workload](setup)
    cluster: Cluster
    if lockstep:
        cluster = LockstepCluster(program, setup, workload, collects_logs=collects_logs)
    else:
        cluster = RealTimeCluster(program, setup, workload)
    run = AttackRun(setup=setup, is_lockstep=lockstep, steps=cluster.steps, events=cluster.events)
    run.inputs = cluster.inputs
    try:
        try:
            yield run, cluster, workload
        except Violation as violation:
            # A wrong answer is worse than a missing one.
            if violation.rule == PROGRESS:
                workload.check()
            raise
        workload.check()
    except Violation as violation:
        run.violation = violation
        if violation.reply is not None and not lockstep:
            _truncate_after_reply(run, violation.reply)
    finally:
        cluster.close()
    run.undecided = workload.undecided
    run.summary = workload.summary()


def _truncate_after_reply(run: AttackRun, reply: Body) -> None:
    """Drop the events after *reply*, since a run in real time cannot be shrunk."""
    while True:
        message = run.events[-1].message
        if message is not None and message.body is reply:
            return
        run.events.pop()


def _inject_faults(cluster: Cluster, workload: Workload) -> None:
    setup = cluster.setup
    if cluster.is_lockstep:
        seconds = setup.seconds or RandomSource(setup.seed).choice("seconds", workload.durations)
        times = workload.request_times(seconds)
        fault_mix = choose_fault_mix(RandomSource(setup.seed).child("faults"), seconds)
        nemesis = Nemesis(cluster, workload, seconds, fault_mix)
    else:
        seconds = setup.seconds or REAL_TIME_SECONDS
        rate = REAL_TIME_REQUESTS_PER_SECOND
        times = [number / rate for number in range(round(seconds * rate))]
        nemesis = LeaderNemesis(cluster, workload, seconds)
    scheduler = nemesis.scheduler
    for at in times:
        scheduler.time.call_at(at, nemesis.send_client_request)

    def is_long_enough() -> bool:
        return cluster.is_lockstep and len(cluster.steps) >= FAULT_PHASE_STEPS_MAX

    cluster.start()
    fault_seconds = seconds * FAULT_DURATION_FACTOR if cluster.is_lockstep else seconds
    scheduler.run(fault_seconds, until=is_long_enough)
    nemesis.stop()


def _run_fault_free_phase(run: AttackRun, cluster: Cluster, workload: Workload) -> None:
    """Continue without faults. A crashed minority stays down; messages in flight may be lost."""
    workload.check()
    setup = cluster.setup
    # In seeds and saved runs, "calm" labels this phase, and "weather" the network model.
    source = RandomSource(setup.seed).child("calm")
    now = cluster.time.now
    if cluster.is_lockstep:
        now = cluster.steps[-1].at if cluster.steps else 0.0
    run.fault_free_from = len(cluster.steps)
    cluster.events.append(Event("calm", now, text="no more faults"))
    model = source.choice("weather", (DEFAULT_NETWORK, CONSTANT_DELAY_NETWORK))
    scheduler = Scheduler(cluster, model=model, seed=source.seed, now=now)
    for packet in list(cluster.packets.values()):
        is_losable = setup.loses_messages and packet.sender in cluster.nodes
        if not (packet.arrived or packet.lost or is_losable):
            scheduler.send(packet)
    if len(cluster.running_nodes) <= setup.nodes // 2:
        for name in setup.names:
            cluster.take_step(ScheduleStep(Action.RESTART, name))
    workload.check_progress(scheduler)
