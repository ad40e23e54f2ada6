"""Campaigns: which runs they are made of, what is counted, and what must happen sometimes."""

import pickle
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from itertools import chain

import pytest
from tests.simulation.campaigns import all_runs

from composable_paxos import PeerID, ProposalID
from multipaxos.instruments.invariants.step_coverage import NEEDS
from multipaxos.instruments.simulation.campaigns.campaign import (
    COMBINATIONS,
    DEMANDING_RUNS_MIN,
    FREE,
    RATES,
    CampaignPlan,
    Combination,
    RunReport,
    Tally,
    in_order,
    play,
)
from multipaxos.instruments.simulation.campaigns.search import Search
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import Cut, SimulatedDisk
from multipaxos.instruments.simulation.nemesis.fault_plan import LEVELS
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.situations import Situation, Witness
from multipaxos.instruments.simulation.statistics import (
    MEANINGS,
    Counting,
    Sometimes,
    Statistics,
    is_duel,
)

SHORT = RunPlan(seed=0, seconds=3)


def disks_of(_plan: RunPlan) -> Callable[[PeerID], SimulatedDisk]:
    """Return what makes disks for any plan: simulated ones."""
    return lambda _uid: SimulatedDisk()


def play_all(plan: CampaignPlan) -> list[RunReport]:
    """Return the reports of all runs of *plan*."""
    return [play(run, disks_of=disks_of) for run in all_runs(plan)]


def test_a_campaign_goes_through_all_levels_and_combinations() -> None:
    """One round of a campaign has each level of faults with each combination of strategies."""
    rounds = 2 * len(LEVELS) * len(COMBINATIONS)
    plan = CampaignPlan(seed=1, runs=rounds, settled=frozenset({"focus"}))

    runs = list(all_runs(plan))

    pairs = Counter((run.plan.faults, run.combination) for run in runs)
    assert set(pairs.values()) == {2}
    assert len(pairs) == len(LEVELS) * len(COMBINATIONS)
    assert Counter(run.plan.founded for run in runs) == {False: len(pairs), True: len(pairs)}
    assert {run.plan.rate for run in runs if run.plan.variety is None} == set(RATES)
    assert len({run.plan.seed for run in runs}) == len(runs)
    assert all(run.plan.demands_progress for run in runs)


def test_the_same_seed_gives_the_same_runs_and_another_gives_others() -> None:
    """A run depends on the campaign's seed and its own number only, not on how many there are."""
    few, many = (list(all_runs(CampaignPlan(seed=7, runs=runs))) for runs in (10, 50))

    assert many[:10] == few
    assert CampaignPlan(seed=8, runs=10).run(3).plan.seed != few[3].plan.seed


def test_given_options_hold_in_all_runs() -> None:
    """The pattern's seconds, storage and clients hold in every run."""
    pattern = RunPlan(seed=0, seconds=5, clients=2, founded=True)

    runs = all_runs(CampaignPlan(seed=1, runs=30, levels=("calm",), rates=(2.0,), pattern=pattern))

    for run in runs:
        plan = run.plan
        assert (plan.seconds, plan.clients, plan.founded) == (5, 2, True)
        assert (plan.faults, plan.rate) == ("calm", 2.0)


def test_reports_are_taken_in_order_however_they_come() -> None:
    """Of two violations the one with the lower number is told, whichever process was faster."""
    reports = play_all(CampaignPlan(seed=1, runs=6, pattern=SHORT))
    mixed = [reports[number] for number in (2, 0, 1, 5, 4, 3)]

    assert list(in_order(mixed)) == reports
    assert list(in_order(mixed[:1])) == []


def test_the_sums_are_those_of_the_runs() -> None:
    """Each run is counted once in the total, once at its level, once with its combination."""
    reports = play_all(CampaignPlan(seed=2, runs=28, pattern=SHORT, settled=frozenset(FREE)))
    tally = Tally()

    for report in reports:
        tally.add(report)

    assert tally.total.runs == 28
    assert tally.total.delivered == sum(report.statistics.delivered for report in reports) > 0
    for sums in (tally.by_level, tally.by_combination):
        assert sum(each.runs for each in sums.values()) == 28
        assert sum(each.links for each in sums.values()) == tally.total.links
    assert set(tally.by_level) == set(LEVELS)
    assert set(tally.by_combination) == {each.name for each in COMBINATIONS}


def test_combination_names_are_unique() -> None:
    """A line of the table stands for one combination."""
    assert len({each.name for each in COMBINATIONS}) == len(COMBINATIONS)
    assert Combination(master=True, without=("reads",)).name == "master, 3, no reads"


@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_statistics_say_what_the_trace_says(master: bool) -> None:
    """What is counted without a trace is what a trace of the same run shows."""
    counting = Counting()
    plan = RunPlan(seed=12, faults="cruel", master=master, rate=2.0, traced=True)
    run = RandomRun(plan, observers=(counting,))

    result = run.play()

    counted = counting.result(run.cluster.invariants.chosen, result)
    events = run.cluster.trace.events
    kinds = Counter(event.kind for event in events)
    assert counted.sent == kinds["sent"] > 100
    assert counted.delivered == kinds["delivered"] > 100
    assert counted.dropped == kinds["dropped"] > 0
    assert counted.duplicated == kinds["duplicated"]
    assert counted.seen[Sometimes.TAKEOVER] == kinds["takeover"]
    assert counted.seen[Sometimes.CATCH_UP] == kinds["caught up"] > 0
    assert counted.seen[Sometimes.LEASE_LOSS] == kinds["lease ended"]
    assert counted.seen[Sometimes.FORWARDED] == kinds["forwarded"]
    assert counted.links == kinds["chosen"]
    refused = [event.fields["message"] for event in events if event.kind == "refused"]
    assert counted.seen[Sometimes.REFUSED_ACCEPT] == sum(
        isinstance(message, dict) and message["type"] == "Accept" for message in refused
    )
    assert (
        (counted.seen[Sometimes.LEASE_LOSS] > 0)
        == (counted.seen[Sometimes.FORWARDED] > 0)
        == master
    )
    assert 0 < counted.wasted_rounds < counted.rounds
    conditions = [
        event for event in events if event.kind == "returned" and event.fields["result"] is False
    ]
    assert counted.seen[Sometimes.FAILED_CONDITION] == len(conditions) > 0
    assert counted.seen[Sometimes.ANSWERED_ELSEWHERE] > 0
    assert (counted.seen[Sometimes.LOCAL_READ] > 0) == master


def test_counting_does_not_change_a_run() -> None:
    """A run that is counted is the same, to the last byte of its trace, as one that is not."""
    plan = RunPlan(seed=5, faults="rough", seconds=20, traced=True)
    counted, alone = RandomRun(plan, observers=(Counting(),)), RandomRun(plan)

    counted.play()
    alone.play()

    assert counted.cluster.trace.events == alone.cluster.trace.events


def test_a_link_taken_as_given_is_not_counted() -> None:
    """A run that begins with a founded chain has not decided link 0."""
    counting = Counting()
    run = RandomRun(replace(SHORT, founded=True, rate=0.001), observers=(counting,))

    result = run.play()

    assert counting.result(run.cluster.invariants.chosen, result).links == 0


@pytest.mark.parametrize("dies", [False, True])
def test_a_death_between_a_save_and_its_message_is_counted_only_if_it_happens(dies: bool) -> None:
    """A situation that every run seems to reach tells nothing, and steers nowhere."""
    cluster = SimulatedCluster(founded=True)
    cluster.watch(witness := Witness(cluster))
    cluster.start()
    if dies:
        cluster.cut_at_save("B", Cut.AFTER_SAVE)

    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1)

    assert witness.counts[Situation.DIED_BEFORE_SENDING] == dies


def test_a_duel_is_to_outbid_each_other_in_turn() -> None:
    """Two proposals in one link are no duel; a third one by whoever was outbid makes one."""
    first, second = ProposalID(2, "A"), ProposalID(3, "B")

    def duel(*rounds: ProposalID) -> bool:
        return is_duel(dict.fromkeys(rounds))

    assert not duel()
    assert not duel(first)
    assert not duel(first, ProposalID(3, "A"))
    assert not duel(first, second)
    assert not duel(first, second, ProposalID(4, "B"))
    assert duel(first, second, ProposalID(4, "A"))
    assert duel(ProposalID(4, "A"), second, first)


def test_every_sometimes_property_is_reached() -> None:
    """In idle and busy clusters under many faults nothing is missing, the rare included."""
    # Only dictionaries travel in parts, which leads to the rarest situations.
    pattern = RunPlan(seed=0, state="dictionary", seconds=20)
    plan = CampaignPlan(seed=1, runs=300, levels=("cruel",), rates=(0.1, 2.0, 2.0), pattern=pattern)
    total, search = Statistics(), Search()

    for run in chain.from_iterable(plan.generations(search)):
        report = play(run, disks_of=disks_of)
        assert not report.failed
        total += report.statistics
        messages = report.statistics.delivered
        search.note(run.number, run.plan, report.situations, messages=messages)
        is_enough = min(total.crashes, total.partitions) > 30 and all(search.counts.values())
        if is_enough and {*total.seen} == {*Sometimes}:
            break

    assert {*total.seen} == {*Sometimes}
    assert 0 not in search.counts.values()
    assert total.crashes > 30
    assert total.partitions > 30


def test_each_step_of_the_specification_is_taken_in_a_tenth_of_the_runs() -> None:
    """Of those that could take it. A run that I14 could not follow to its end is counted, too."""
    plan = CampaignPlan(seed=2, runs=20, combinations=[Combination(master=True)], has_service=False)
    # These runs are long, and take only the common steps.
    runs = [run for run in all_runs(plan) if run.plan.focus != "votes"]

    total = sum((play(run, disks_of=disks_of).statistics for run in runs), Statistics())

    assert [step for step in NEEDS if total.took[step] <= total.could_take[step] / 10] == []
    assert total.took["lose_disk"] < total.took["restart"] < total.took["accept"]
    assert 0 < total.stopped_early <= total.took["lose_disk"]


def test_required_properties_depend_on_the_plan() -> None:
    """Nothing is demanded of few runs, of runs without faults, or of runs with a bug."""
    large = CampaignPlan(seed=1, runs=DEMANDING_RUNS_MIN)
    plain = (Combination(), Combination(servers=5))

    assert large.demanded == tuple(Sometimes)
    assert replace(large, runs=DEMANDING_RUNS_MIN - 1).demanded == ()
    assert replace(large, levels=("none", "calm")).demanded == ()
    assert replace(large, combinations=(Combination(servers=2),)).demanded == ()
    assert replace(large, pattern=replace(SHORT, bug="own-value")).demanded == ()
    without_masters = replace(large, combinations=plain).demanded
    assert set(Sometimes) - set(without_masters) == {
        Sometimes.LEASE_LOSS,
        Sometimes.FORWARDED,
        Sometimes.LOCAL_READ,
    }
    of_bids = replace(large, pattern=replace(SHORT, state="tests.simulation.machines:Bids"))
    assert set(Sometimes) - set(of_bids.demanded) == {Sometimes.FAILED_CONDITION}


def test_empty_statistics_miss_every_property() -> None:
    """Statistics of no run lack all that must happen; each of it is explained."""
    assert not Statistics().seen
    assert set(MEANINGS) == set(Sometimes)


def test_a_violation_is_reported_and_can_be_sent() -> None:
    """What breaks in another process arrives here with its name, link and explanation."""
    plan = CampaignPlan(seed=1, runs=1, pattern=RunPlan(seed=0, bug="saved-after-sent"))

    (report,) = play_all(plan)
    received: RunReport = pickle.loads(pickle.dumps(report))  # noqa: S301 - our own, just made

    assert report.failed
    assert received.violation is not None
    assert str(received.violation) == str(report.violation)
    assert received.violation.name == "I8 SavedBeforeSent"
    assert received.run == report.run
    assert received.statistics.runs == 1


def test_a_fault_of_the_program_is_reported_with_its_run() -> None:
    """An exception that is no violation ends its run, and its traceback is told."""

    def broken_disks(_plan: RunPlan) -> Callable[[PeerID], SimulatedDisk]:
        def make(_uid: PeerID) -> SimulatedDisk:
            disk = SimulatedDisk()
            disk.write = None  # type: ignore[method-assign,assignment]
            return disk

        return make

    run = CampaignPlan(seed=1, runs=1, pattern=SHORT).run(0)

    report = play(run, disks_of=broken_disks)

    assert report.failed
    assert report.violation is None
    assert report.fault is not None
    assert "TypeError" in report.fault
    assert f"--seed {run.plan.seed}" in str(run)
