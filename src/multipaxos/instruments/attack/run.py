"""One run: faults first, drawn from a seed or given as steps; then calm, to check progress."""

import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

import msgspec

from multipaxos.instruments.attack.aiming import AimingNemesis
from multipaxos.instruments.attack.cluster import Cluster
from multipaxos.instruments.attack.consensus import Consensus, Leader, Log
from multipaxos.instruments.attack.key_value import KeyValue
from multipaxos.instruments.attack.lockstep import LockstepCluster
from multipaxos.instruments.attack.nemesis import USUAL, Nemesis, draw_tactic
from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.protocol import PROGRESS, Body, Violation
from multipaxos.instruments.attack.real_time import RealTimeCluster
from multipaxos.instruments.attack.scheduler import Scheduler
from multipaxos.instruments.attack.steps import Action, Event, ScheduleStep, Setup
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.simulation.random_source import RandomSource

WORKLOADS: dict[str, Callable[[Setup], Workload]] = {
    "consensus": Consensus,
    "log": Log,
    "lin-kv": KeyValue,
    "leader": Leader,
}
FAULTY_STEPS_MAX = 3000
LINGER = 1.5
"""The faults last this much longer than the requests, so that they hit the last one too."""

REAL_TIME_SECONDS = 50.0
"""Enough for most plots, even if an election takes three seconds."""

REAL_TIME_REQUESTS_PER_SECOND = 30

EVEN = replace(USUAL, delay_seconds_min=0.005, delay_seconds_max=0.005)
"""Equal delays never break a tie between two proposers; they have to do that themselves."""


@dataclass(kw_only=True)
class Run:
    """
    What happened in a run, and the rule that it broke, if any.

    *calm_from* is the number of steps before the calm; None if it did not get that far. *undecided*
    is set if its history was too hard to check. *inputs* has the lines that each process was sent.
    """

    setup: Setup
    is_lockstep: bool
    steps: list[ScheduleStep] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    violation: Violation | None = None
    calm_from: int | None = None
    undecided: bool = False
    summary: dict[str, int] = field(default_factory=dict)
    inputs: list[list[Body]] = field(default_factory=list)


def play(program: Program, setup: Setup, *, lockstep: bool = True) -> Run:
    """Play the run that the seed of *setup* stands for."""
    with _playing(program, setup, lockstep=lockstep, watched=False) as (run, cluster, workload):
        _inject_faults(cluster, workload)
        _settle(run, cluster, workload)
    return run


def replay(
    program: Program,
    setup: Setup,
    steps: Iterable[ScheduleStep],
    *,
    settles: bool,
    watched: bool = False,
) -> Run:
    """Take those of *steps* that are possible, in lockstep; if the run *settles*, calm follows."""
    with _playing(program, setup, lockstep=True, watched=watched) as (run, cluster, workload):
        cluster.start()
        for step in steps:
            cluster.take(_with_request(step, workload))
        if settles:
            _settle(run, cluster, workload)
    return run


def _with_request(step: ScheduleStep, workload: Workload) -> ScheduleStep:
    """Let the clients fill in a request that has no body."""
    if step.action is not Action.REQUEST or step.body is not None:
        return step
    drawn = workload.next_request(step.node, math.inf) or step
    return msgspec.structs.replace(drawn, number=step.number)


@contextmanager
def _playing(
    program: Program, setup: Setup, *, lockstep: bool, watched: bool
) -> Iterator[tuple[Run, Cluster, Workload]]:
    workload = WORKLOADS[setup.workload](setup)
    cluster = (
        LockstepCluster(program, setup, workload, watched=watched)
        if lockstep
        else RealTimeCluster(program, setup, workload)
    )
    run = Run(setup=setup, is_lockstep=lockstep, steps=cluster.steps, events=cluster.events)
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
            _end_at(run, violation.reply)
    finally:
        cluster.close()
    run.undecided, run.summary = workload.undecided, workload.summary()


def _end_at(run: Run, reply: Body) -> None:
    """Drop the events after *reply*, since a run in real time cannot be shrunk."""
    while (message := run.events[-1].message) is None or message.body is not reply:
        run.events.pop()


def _inject_faults(cluster: Cluster, workload: Workload) -> None:
    setup = cluster.setup
    if cluster.is_lockstep:
        seconds = setup.seconds or RandomSource(setup.seed).choice("seconds", workload.durations)
        times = workload.request_times(seconds)
        tactic = draw_tactic(RandomSource(setup.seed).of("faults"), seconds)
        nemesis = Nemesis(cluster, workload, seconds, tactic)
    else:
        seconds, rate = setup.seconds or REAL_TIME_SECONDS, REAL_TIME_REQUESTS_PER_SECOND
        times = [number / rate for number in range(round(seconds * rate))]
        nemesis = AimingNemesis(cluster, workload, seconds)
    scheduler = nemesis.scheduler
    for at in times:
        scheduler.time.call_at(at, nemesis.ask)

    def is_long_enough() -> bool:
        return cluster.is_lockstep and len(cluster.steps) >= FAULTY_STEPS_MAX

    cluster.start()
    scheduler.run(seconds * LINGER if cluster.is_lockstep else seconds, until=is_long_enough)
    nemesis.stop()


def _settle(run: Run, cluster: Cluster, workload: Workload) -> None:
    """Go on without faults. A minority that is down stays down, and what is in flight is lost."""
    workload.check()
    setup, source = cluster.setup, RandomSource(cluster.setup.seed).of("calm")
    now = cluster.time.now
    if cluster.is_lockstep:
        now = cluster.steps[-1].at if cluster.steps else 0.0
    run.calm_from = len(cluster.steps)
    cluster.events.append(Event("calm", now, text="no more faults"))
    model = source.choice("weather", (USUAL, EVEN))
    scheduler = Scheduler(cluster, model=model, seed=source.seed, now=now)
    for packet in list(cluster.packets.values()):
        is_losable = setup.loses_messages and packet.sender in cluster.nodes
        if not (packet.arrived or packet.lost or is_losable):
            scheduler.send(packet)
    if len(cluster.up) <= setup.nodes // 2:
        for name in setup.names:
            cluster.take(ScheduleStep(Action.RESTART, name))
    workload.settle(scheduler)
