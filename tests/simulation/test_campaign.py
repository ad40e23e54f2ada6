"""Tests campaigns: their plans, statistics and coverage."""

import pickle
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from itertools import chain

import pytest
from tests.simulation.campaigns import all_runs

from composable_paxos import PeerID, ProposalID
from multipaxos.instruments.invariants.step_coverage import SPEC_STEP_PREREQUISITES
from multipaxos.instruments.simulation.campaigns.campaign import (
    COMBINATIONS,
    COVERAGE_CHECK_RUNS_MIN,
    RANDOMIZED_FIELDS,
    REQUEST_RATES,
    CampaignPlan,
    CampaignTotals,
    Combination,
    RunReport,
    execute_run,
    in_run_order,
)
from multipaxos.instruments.simulation.campaigns.guided_search import GuidedSearch
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import CrashPoint, SimulatedDisk
from multipaxos.instruments.simulation.nemesis.fault_plan import FAULT_LEVELS
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.rare_states import RareState, RareStateDetector
from multipaxos.instruments.simulation.statistics import (
    EVENT_DESCRIPTIONS,
    CoverageEvent,
    Statistics,
    StatisticsCollector,
    is_duel,
)

SHORT_PLAN = RunPlan(seed=0, seconds=3)


def simulated_disk_factory(_plan: RunPlan) -> Callable[[PeerID], SimulatedDisk]:
    return lambda _uid: SimulatedDisk()


def execute_all_runs(plan: CampaignPlan) -> list[RunReport]:
    """Return the reports of all runs of *plan*."""
    return [execute_run(run, disk_factory_for=simulated_disk_factory) for run in all_runs(plan)]


def test_a_campaign_covers_all_fault_levels_and_strategy_combinations() -> None:
    rounds = 2 * len(FAULT_LEVELS) * len(COMBINATIONS)
    plan = CampaignPlan(seed=1, runs=rounds, settled=frozenset({"focus"}))

    runs = list(all_runs(plan))

    pairs = Counter((run.plan.faults, run.combination) for run in runs)
    assert set(pairs.values()) == {2}
    assert len(pairs) == len(FAULT_LEVELS) * len(COMBINATIONS)
    assert Counter(run.plan.founded for run in runs) == {False: len(pairs), True: len(pairs)}
    assert {run.plan.rate for run in runs if run.plan.variety is None} == set(REQUEST_RATES)
    assert len({run.plan.seed for run in runs}) == len(runs)
    assert all(run.plan.demands_progress for run in runs)


def test_the_same_seed_gives_the_same_runs_and_another_gives_others() -> None:
    few, many = (list(all_runs(CampaignPlan(seed=7, runs=runs))) for runs in (10, 50))

    assert many[:10] == few
    assert CampaignPlan(seed=8, runs=10).plan_run(3).plan.seed != few[3].plan.seed


def test_given_options_hold_in_all_runs() -> None:
    base_plan = RunPlan(seed=0, seconds=5, clients=2, founded=True)

    runs = all_runs(
        CampaignPlan(seed=1, runs=30, levels=("calm",), rates=(2.0,), pattern=base_plan)
    )

    for run in runs:
        plan = run.plan
        assert (plan.seconds, plan.clients, plan.founded) == (5, 2, True)
        assert (plan.faults, plan.rate) == ("calm", 2.0)


def test_reports_are_yielded_in_run_order() -> None:
    """The violation of the earliest run is then reported, whichever process was faster."""
    reports = execute_all_runs(CampaignPlan(seed=1, runs=6, pattern=SHORT_PLAN))
    shuffled = [reports[number] for number in (2, 0, 1, 5, 4, 3)]

    assert list(in_run_order(shuffled)) == reports
    assert list(in_run_order(shuffled[:1])) == []


def test_campaign_totals_are_the_sums_of_the_runs() -> None:
    reports = execute_all_runs(
        CampaignPlan(seed=2, runs=28, pattern=SHORT_PLAN, settled=frozenset(RANDOMIZED_FIELDS))
    )
    totals = CampaignTotals()

    for report in reports:
        totals.add(report)

    assert totals.total.runs == 28
    assert totals.total.delivered == sum(report.statistics.delivered for report in reports) > 0
    for sums in (totals.by_level, totals.by_combination):
        assert sum(subtotal.runs for subtotal in sums.values()) == 28
        assert sum(subtotal.links for subtotal in sums.values()) == totals.total.links
    assert set(totals.by_level) == set(FAULT_LEVELS)
    assert set(totals.by_combination) == {combination.name for combination in COMBINATIONS}


def test_combination_names_are_unique() -> None:
    assert len({combination.name for combination in COMBINATIONS}) == len(COMBINATIONS)
    assert Combination(master=True, without=("reads",)).name == "master, 3, no reads"


@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_statistics_match_the_trace(master: bool) -> None:
    collector = StatisticsCollector()
    plan = RunPlan(seed=16, faults="cruel", master=master, rate=2.0, traced=True)
    run = RandomRun(plan, observers=(collector,))

    result = run.play()

    statistics = collector.result(run.cluster.invariants.chosen, result)
    events = run.cluster.trace.events
    kinds = Counter(event.kind for event in events)
    assert statistics.sent == kinds["sent"] > 100
    assert statistics.delivered == kinds["delivered"] > 100
    assert statistics.dropped == kinds["dropped"] > 0
    assert statistics.duplicated == kinds["duplicated"]
    assert statistics.event_counts[CoverageEvent.TAKEOVER] == kinds["takeover"]
    assert statistics.event_counts[CoverageEvent.CATCH_UP] == kinds["caught up"] > 0
    assert statistics.event_counts[CoverageEvent.LEASE_LOSS] == kinds["lease ended"]
    assert statistics.event_counts[CoverageEvent.FORWARDED] == kinds["forwarded"]
    assert statistics.links == kinds["chosen"]
    refused = [event.fields["message"] for event in events if event.kind == "refused"]
    assert statistics.event_counts[CoverageEvent.REFUSED_ACCEPT] == sum(
        isinstance(message, dict) and message["type"] == "Accept" for message in refused
    )
    assert (
        (statistics.event_counts[CoverageEvent.LEASE_LOSS] > 0)
        == (statistics.event_counts[CoverageEvent.FORWARDED] > 0)
        == master
    )
    assert 0 < statistics.wasted_rounds < statistics.rounds
    failed_conditions = [
        event for event in events if event.kind == "returned" and event.fields["result"] is False
    ]
    assert statistics.event_counts[CoverageEvent.FAILED_CONDITION] == len(failed_conditions) > 0
    assert statistics.event_counts[CoverageEvent.ANSWERED_ELSEWHERE] > 0
    assert (statistics.event_counts[CoverageEvent.LOCAL_READ] > 0) == master


def test_collecting_statistics_does_not_change_a_run() -> None:
    plan = RunPlan(seed=5, faults="rough", seconds=20, traced=True)
    observed = RandomRun(plan, observers=(StatisticsCollector(),))
    unobserved = RandomRun(plan)

    observed.play()
    unobserved.play()

    assert observed.cluster.trace.events == unobserved.cluster.trace.events


def test_the_preset_first_link_is_not_counted_as_decided() -> None:
    collector = StatisticsCollector()
    run = RandomRun(replace(SHORT_PLAN, founded=True, rate=0.001), observers=(collector,))

    result = run.play()

    assert collector.result(run.cluster.invariants.chosen, result).links == 0


@pytest.mark.parametrize("dies", [False, True])
def test_a_crash_between_save_and_send_is_counted_only_if_it_happens(dies: bool) -> None:
    """A rare state that every run seems to reach would be useless for guiding the search."""
    cluster = SimulatedCluster(founded=True)
    detector = RareStateDetector(cluster)
    cluster.watch(detector)
    cluster.start()
    if dies:
        cluster.cut_at_save("B", CrashPoint.AFTER_SAVE)  # B will crash after its next save.

    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1)

    assert detector.counts[RareState.DIED_BEFORE_SENDING] == dies


def test_a_duel_needs_two_proposers_that_preempt_each_other() -> None:
    first = ProposalID(2, "A")
    second = ProposalID(3, "B")

    def duel(*rounds: ProposalID) -> bool:
        return is_duel(dict.fromkeys(rounds))

    assert not duel()
    assert not duel(first)
    assert not duel(first, ProposalID(3, "A"))
    assert not duel(first, second)
    assert not duel(first, second, ProposalID(4, "B"))
    assert duel(first, second, ProposalID(4, "A"))
    assert duel(ProposalID(4, "A"), second, first)


@pytest.mark.release
def test_every_coverage_event_and_rare_state_is_reached() -> None:
    # Only the key-value state machine sends snapshots in chunks, which the rarest states need.
    base_plan = RunPlan(seed=0, state="dictionary", seconds=20)
    plan = CampaignPlan(
        seed=1, runs=300, levels=("cruel",), rates=(0.1, 2.0, 2.0), pattern=base_plan
    )
    total = Statistics()
    search = GuidedSearch()

    for run in chain.from_iterable(plan.generations(search)):
        report = execute_run(run, disk_factory_for=simulated_disk_factory)
        assert not report.failed
        total += report.statistics
        messages = report.statistics.delivered
        search.record_run(run.number, run.plan, report.rare_states, messages=messages)
        is_enough = min(total.crashes, total.partitions) > 30 and all(search.counts.values())
        if is_enough and {*total.event_counts} == {*CoverageEvent}:
            break

    assert {*total.event_counts} == {*CoverageEvent}
    assert 0 not in search.counts.values()
    assert total.crashes > 30
    assert total.partitions > 30


def test_each_step_of_the_specification_is_taken_in_a_tenth_of_the_runs() -> None:
    """Only the runs that could take a step count towards its tenth."""
    plan = CampaignPlan(seed=2, runs=20, combinations=[Combination(master=True)], has_service=False)
    # Runs with the fault profile "votes" (stale votes) are long, and take only the common steps.
    runs = [run for run in all_runs(plan) if run.plan.focus != "votes"]

    total = sum(
        (execute_run(run, disk_factory_for=simulated_disk_factory).statistics for run in runs),
        Statistics(),
    )

    taken = total.taken_spec_steps
    possible = total.possible_spec_steps
    assert [step for step in SPEC_STEP_PREREQUISITES if taken[step] <= possible[step] / 10] == []
    assert taken["lose_disk"] < taken["restart"] < taken["accept"]
    assert 0 < total.incomplete_spec_checks <= taken["lose_disk"]


def test_required_coverage_events_depend_on_the_plan() -> None:
    large = CampaignPlan(seed=1, runs=COVERAGE_CHECK_RUNS_MIN)
    masterless = (Combination(), Combination(servers=5))

    assert large.required_events == tuple(CoverageEvent)
    assert replace(large, runs=COVERAGE_CHECK_RUNS_MIN - 1).required_events == ()
    assert replace(large, levels=("none", "calm")).required_events == ()
    assert replace(large, combinations=(Combination(servers=2),)).required_events == ()
    # *bug* names a deliberate bug to inject into the servers.
    assert replace(large, pattern=replace(SHORT_PLAN, bug="own-value")).required_events == ()
    without_masters = replace(large, combinations=masterless).required_events
    assert set(CoverageEvent) - set(without_masters) == {
        CoverageEvent.LEASE_LOSS,
        CoverageEvent.FORWARDED,
        CoverageEvent.LOCAL_READ,
    }
    with_custom_machine = replace(
        large, pattern=replace(SHORT_PLAN, state="tests.simulation.machines:Bids")
    )
    assert set(CoverageEvent) - set(with_custom_machine.required_events) == {
        CoverageEvent.FAILED_CONDITION
    }


def test_statistics_start_empty_and_every_coverage_event_has_a_description() -> None:
    assert not Statistics().event_counts
    assert set(EVENT_DESCRIPTIONS) == set(CoverageEvent)


def test_a_report_with_a_violation_can_be_pickled() -> None:
    plan = CampaignPlan(seed=1, runs=1, pattern=RunPlan(seed=0, bug="saved-after-sent"))

    (report,) = execute_all_runs(plan)
    received: RunReport = pickle.loads(pickle.dumps(report))  # noqa: S301 - our own, just made

    assert report.failed
    assert received.violation is not None
    assert str(received.violation) == str(report.violation)
    assert received.violation.name == "I8 SavedBeforeSent"
    assert received.run == report.run
    assert received.statistics.runs == 1


def test_an_unexpected_exception_is_reported_with_its_run() -> None:

    def broken_disks(_plan: RunPlan) -> Callable[[PeerID], SimulatedDisk]:
        def make(_uid: PeerID) -> SimulatedDisk:
            disk = SimulatedDisk()
            disk.write = None  # type: ignore[method-assign,assignment]
            return disk

        return make

    run = CampaignPlan(seed=1, runs=1, pattern=SHORT_PLAN).plan_run(0)

    report = execute_run(run, disk_factory_for=broken_disks)

    assert report.failed
    assert report.violation is None
    assert report.exception_traceback is not None
    assert "TypeError" in report.exception_traceback
    assert f"--seed {run.plan.seed}" in str(run)
