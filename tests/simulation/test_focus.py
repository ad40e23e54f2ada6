"""Focused runs: one part of the protocol is kept busy and disturbed, so that its mistakes show."""

from dataclasses import replace
from random import Random

import pytest
from tests.simulation.campaigns import all_runs
from tests.simulation.mistakes import MISTAKES, Method, instead

from composable_paxos import Accepted, Promise
from multipaxos.chain.effects import Save
from multipaxos.composition import strategy_names
from multipaxos.instruments.diagram.matching import match_messages
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan
from multipaxos.instruments.simulation.campaigns.search import FIRST_GENERATION
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.fault_plan import PARTS, FaultKind
from multipaxos.instruments.simulation.nemesis.focus import FOCUSES
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import Fault, draw_fault
from multipaxos.instruments.simulation.nemesis.stragglers import Stragglers
from multipaxos.instruments.simulation.nemesis.triggers import Aim, Trigger
from multipaxos.instruments.simulation.network import NONE, Hindrance
from multipaxos.instruments.simulation.plan import PlanError, RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.runtime.driver import Driver

AIM = Aim(Trigger.ACCEPTS, count=1, hits=True)


def plan_of(focus: str, seed: int, **changes: object) -> RunPlan:
    """Return a run with *focus*, as a campaign would play it."""
    arguments = {"master": True, "founded": True, **FOCUSES[focus].plan, **changes}
    return RunPlan(seed=seed, focus=focus, **arguments)


def breaks(plan: RunPlan) -> str | None:
    """Return the invariant that a run of *plan* breaks without an audit."""
    try:
        RandomRun(plan, audited=False).play()
    except InvariantViolation as violation:
        return violation.name
    return None


def brief(kind: FaultKind) -> Fault:
    """Return a fault that is aimed at AIM, strikes at once, and lasts a millisecond."""
    fault = draw_fault(Random(1), at=0.0, kind=kind, outage_seconds_max=1.0, aim=AIM)
    return replace(fault, seconds=0.001)


@pytest.mark.parametrize(
    "name, focus, invariant, first_seed",
    [
        ("snapshots mixed by the sender", "transfers", "I9", 50),
        ("snapshots mixed by the receiver", "transfers", "I9", 6),
        ("one server without parts", "transfers", "I12", 13),
        ("lease respected from the bid", "elections", "I10", 29),
        ("acceptance without a value", "rounds", "I10", 2),
        ("forward never repeated", "rounds", "I12", 0),
        ("deciding save in the background", "collections", "I7", 0),
    ],
)
def test_a_mistake_does_harm(name: str, focus: str, invariant: str, first_seed: int) -> None:
    """No audit is needed to see it, and the same run without the mistake passes."""
    mistake = MISTAKES[name]
    plans = (plan_of(focus, seed, bug=mistake.bug) for seed in range(first_seed, first_seed + 99))

    with mistake.planted():
        failing = next(p for p in plans if (breaks(p) or "").startswith(f"{invariant} "))

    assert breaks(replace(failing, bug=None)) is None


@pytest.mark.uncounted
@pytest.mark.parametrize("name", ["fast path learns a stale vote", "promise taken for a vote"])
def test_an_ordinary_campaign_finds_a_stale_vote_that_is_learned(name: str) -> None:
    """Its first generation has the runs for that; without the mistake, the failing one passes."""
    runs = all_runs(CampaignPlan(seed=1, runs=FIRST_GENERATION, has_service=False))
    plans = [run.plan for run in runs if run.plan.fault_plan().stale_votes]

    with MISTAKES[name].planted():
        failing = next(plan for plan in plans if RandomRun(plan).violation())

    assert RandomRun(failing).violation() is None


def test_servers_without_a_master_save_long_links_in_the_background() -> None:
    """They do so while they apply one, and when they have learned it; I7 holds meanwhile."""
    have_learned = set()

    def noted(right: Method, driver: Driver, save: Save) -> bool:
        if is_long := right(driver, save):
            have_learned.add(bool(save.decided))
        return is_long

    with instead(Driver, "_is_for_long_link", noted)():
        assert RandomRun(plan_of("applying", 0, master=False)).violation() is None

    assert have_learned == {False, True}


def test_a_campaign_gives_most_runs_without_faults_a_focus() -> None:
    """Elections and windows need a master. A fixed length or level means no focus."""
    plan = CampaignPlan(seed=1, runs=200, has_service=False)
    focused = [run.plan for run in all_runs(plan) if run.plan.focus is not None]

    assert 60 < len(focused) < 100
    assert {each.focus for each in focused} == {name for name in FOCUSES if FOCUSES[name].weight}
    assert {each.faults for each in focused} == {"rough"}
    assert all("master" in each.strategies for each in focused if each.focus == "elections")
    for fixed in (replace(plan, settled=frozenset({"seconds"})), replace(plan, levels=("calm",))):
        assert not any(run.plan.focus for run in all_runs(fixed))


def test_a_focus_is_described_and_can_be_switched_off_part_by_part() -> None:
    """So a failing run can be repeated and shrunk. An unknown focus is refused."""
    plan = plan_of("rounds", 1)
    quiet = Hindrance(loss=0.0, duplication=0.0, detour=0.0, jam=0.0, detour_seconds_max=0.05)

    assert plan.command_line().endswith("--focus rounds")
    assert any("jammed" in line for line in plan.fault_plan().describe())
    assert {*replace(plan, switched_off=PARTS).fault_plan().network.hindrances.values()} == {quiet}
    assert not replace(plan, faults="calm").fault_plan().network.hindrances
    with pytest.raises(PlanError, match="one of transfers, elections, rounds"):
        replace(plan, focus="all")


def test_a_jam_holds_up_all_messages_of_one_kind_together() -> None:
    """Both promises arrive late, at one instant; the other messages take their usual time."""
    jam = Hindrance(loss=0.0, duplication=0.0, detour=0.0, jam=1.0, detour_seconds_max=0.5)
    cluster = SimulatedCluster(founded=True, weather=replace(NONE, hindrances={Promise: jam}))
    cluster.start()

    cluster.submit("A", ("SET", "x"))
    cluster.run_for(0.9)

    events = cluster.trace.events
    late = [
        (m.message["type"], round(events[m.ended].seconds, 9))
        for m in match_messages(events)
        if m.sent and m.ended and events[m.ended].seconds - events[m.sent].seconds > 0.002
    ]
    assert [kind for kind, _ in late] == ["Promise", "Promise"]
    assert late[0] == late[1]


def test_old_votes_arrive_again_when_another_round_begins() -> None:
    """A restarts without having heard them, and gets them ahead of any new promise."""
    cluster = SimulatedCluster(strategies=strategy_names(master=False), founded=True, weather=NONE)
    cluster.watch(Stragglers(cluster, delay_seconds_max=0.0, until=9.0))
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(0.0035)
    cluster.crash("A")
    cluster.run_for(0.1)

    cluster.start("A")
    cluster.submit("A", ("SET", "y"))
    cluster.run_until(lambda: cluster.servers["A"].replica.paxos.wish is not None, limit_seconds=1)

    votes = [each.message for each in cluster.network.under_way() if each.receiver == "A"]
    assert {vote.acceptor for vote in votes if isinstance(vote, Accepted)} == {"B", "C"}


def test_a_brief_crash_in_a_save_is_mended_after_that_save() -> None:
    """The server is back although it died long after the fault should have ended."""
    cluster = SimulatedCluster(founded=True)
    nemesis = Nemesis(cluster, [brief(FaultKind.CRASH_IN_SAVE)])
    cluster.start()
    nemesis.meet("B", AIM)
    cluster.run_for(1)

    cluster.submit("A", ("SET", "x"))
    cluster.run_for(0.1)

    assert cluster.servers["B"].up
    assert cluster.servers["B"].starts == 2


def test_an_aimed_loss_of_a_disk_undoes_only_the_last_votes() -> None:
    """The server comes back at the link on which it has voted, and its peers tell it so."""
    cluster = SimulatedCluster(founded=True)
    nemesis = Nemesis(cluster, [brief(FaultKind.LOST_DISK)])
    cluster.start()
    for value in "xyz":
        cluster.submit("A", ("SET", value))
        cluster.run_for(0.1)
    cluster.run_for(cluster.settings.compare_seconds)

    nemesis.meet("A", AIM)
    cluster.run_for(0.0)

    copy = cluster.servers["A"].disk.state
    assert copy is not None
    assert copy.instance == 3
    cluster.run_for(1)
    assert cluster.servers["A"].replica.birth != copy.birth
