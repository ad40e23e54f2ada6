"""Varied runs: tight limits, servers that differ, faults that wait for their moment."""

from dataclasses import fields, replace
from hashlib import sha256
from random import Random

import pytest
from tests.simulation.campaigns import all_runs

from multipaxos.chain.settings import Settings
from multipaxos.composition import INDISPENSABLE, strategy_names
from multipaxos.instruments.diagram.matching import match_messages
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan, CampaignRun, play
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, FaultPlan
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import draw_fault
from multipaxos.instruments.simulation.nemesis.stragglers import Stragglers
from multipaxos.instruments.simulation.nemesis.swarm import (
    LIVELY,
    SETTINGS,
    TRAITS,
    draw_swarm_config,
)
from multipaxos.instruments.simulation.nemesis.triggers import Aim, Trigger, TriggerWatcher
from multipaxos.instruments.simulation.network import NONE
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.situations import Situation
from multipaxos.instruments.simulation.workloads.schedule import RETRY_SECONDS
from multipaxos.trace.file import format_line

STACK = strategy_names(master=True)
VARIED = RunPlan(seed=3, variety=5, master=True, seconds=10, rate=4.0)


def digest(plan: RunPlan) -> str:
    """Return the digest of the whole trace of *plan*."""
    run = RandomRun(replace(plan, traced=True))
    run.play()
    return sha256("\n".join(map(format_line, run.cluster.trace.events)).encode()).hexdigest()


def test_a_variety_gives_the_same_run_again_and_another_variety_another_run() -> None:
    """Its number stands for all that is out of the ordinary."""
    plan = replace(VARIED, seconds=3)

    assert digest(plan) == digest(plan) != digest(replace(plan, variety=6))
    assert "--variety 5" in VARIED.command_line()


def test_servers_of_a_varied_run_differ() -> None:
    """In strategies, in settings, and in when they start first."""
    configs = [draw_swarm_config(number, "ABC", STACK) for number in range(40)]

    assert any(len({s.without for s in v.servers.values()}) > 1 for v in configs)
    assert any(len({str(s.settings) for s in v.servers.values()}) > 1 for v in configs)
    assert any(s.starts_at > 0 for v in configs for s in v.servers.values())
    lacking = {name for v in configs for s in v.servers.values() for name in s.without}
    # The fast path goes with any of them.
    assert lacking == set(STACK) - {*INDISPENSABLE, *LIVELY, "express"}


def test_pipelining_does_not_bring_back_what_it_needs() -> None:
    """Servers lack a master or brevity as often as if there were no pipelining."""
    for number in range(40):
        usual, serial = (draw_swarm_config(number, "ABC", each) for each in (STACK, STACK[1:]))

        for uid, server in usual.servers.items():
            assert server.without - {"pipelining"} == serial.servers[uid].without


def test_a_server_stays_as_it_is_when_others_are_left_out() -> None:
    """So a run can be made smaller."""
    for number in range(10):
        few, many = (draw_swarm_config(number, uids, STACK) for uids in ("ABC", "ABCDE"))
        assert [many.servers[uid] for uid in "ABC"] == [few.servers[uid] for uid in "ABC"]
        assert few.aimed == many.aimed


def test_one_more_strategy_or_setting_changes_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    """A variety keeps its meaning when the protocol grows."""
    before = [draw_swarm_config(number, "ABC", STACK) for number in range(20)]
    monkeypatch.setitem(SETTINGS, "compare_seconds", (1.0,))

    for number, old in enumerate(before):
        new = draw_swarm_config(number, "ABC", ("thrifty", *STACK))
        servers = {
            uid: replace(
                server,
                without=server.without - {"thrifty"},
                settings={n: v for n, v in server.settings.items() if n != "compare_seconds"},
            )
            for uid, server in new.servers.items()
        }
        assert replace(new, servers=servers) == old


def test_a_tempo_fits_the_faults_of_a_long_run_into_a_short_one() -> None:
    """They come earlier and end sooner by the same factor."""
    number = next(n for n in range(99) if draw_swarm_config(n, "ABC", STACK).tempo == 8)

    slow = RunPlan(seed=1, seconds=80).fault_schedule()
    fast = RunPlan(seed=1, seconds=10, variety=number).fault_schedule()

    assert slow
    assert [(f.kind, 8 * f.at, 8 * f.seconds) for f in fast if f.aim is None] == [
        (f.kind, f.at, f.seconds) for f in slow
    ]


def test_stragglers_arrive_long_after_their_originals() -> None:
    """They are faults: a calm run has none, nor has one without duplication."""
    number = next(n for n in range(99) if draw_swarm_config(n, "ABC", STACK).straggler_seconds == 5)
    plan = RunPlan(
        seed=1, seconds=3, variety=number, chances=FaultPlan(), kept_faults=(), traced=True
    )

    def longest_delay(plan: RunPlan) -> float:
        run = RandomRun(plan)
        run.play()
        events = run.cluster.trace.events
        sent = {e.fields["id"]: e.seconds for e in events if e.kind == "sent"}
        return max(e.seconds - sent[e.fields["id"]] for e in events if e.kind == "delivered")

    assert longest_delay(plan) > 1
    assert longest_delay(replace(plan, faults="calm")) < 1
    assert longest_delay(replace(plan, switched_off=("duplication", "replays"))) < 1


def test_a_lookalike_arrives_just_ahead_of_the_message_that_it_resembles() -> None:
    """B's promise of 2.A for link 1 comes again while A waits for that of link 2."""
    cluster = SimulatedCluster("AB", founded=True)
    cluster.watch(Stragglers(cluster, delay_seconds_max=0.0, until=9.0))
    cluster.start()

    for value in "xy":
        cluster.submit("A", ("SET", value))
        cluster.run_for(1)

    events = cluster.trace.events
    promises = [m for m in match_messages(events) if m.message["type"] == "Promise"]
    first, second, *_ = (m for m in promises if m.ended and events[m.ended].seconds > 1)
    assert (first.instance, second.instance) == (1, 2)
    assert first.sent is not None
    assert events[first.sent].seconds < 1


def test_each_server_is_built_as_it_was_drawn() -> None:
    """From its own strategies, with its own settings, and the limits of all."""
    run = RandomRun(replace(VARIED, seconds=1))
    run.play()

    assert run.swarm is not None
    for uid, drawn in run.swarm.servers.items():
        replica = run.cluster.servers[uid].replica
        for name, value in drawn.settings.items():
            assert getattr(replica.settings, name) == value
        for name, value in run.swarm.limits.items():
            assert getattr(replica, name, value) == value


def test_a_swarm_configuration_is_described() -> None:
    """Who reads of a violation sees what was out of the ordinary."""
    configs = [draw_swarm_config(number, "AB", STACK) for number in range(20)]

    heads = {line.partition(":")[0] for each in configs for line in each.describe(STACK)}
    servers, clients = {"server A", "server B"}, {"patience", "listeners", "echoes"}
    assert (
        heads
        == {"limits", "quorums", "hasty", "entries", "tempo", "stragglers"} | servers | clients
    )


def test_servers_may_be_far_apart_and_clients_impatient() -> None:
    """A message may take long; a dictionary is not empty; whoever waits asks on soon."""
    drawn = list(enumerate(draw_swarm_config(number, "ABC", STACK) for number in range(99)))
    far = next(number for number, each in drawn if each.distance == max(TRAITS["distance"][1]))
    full = next(number for number, each in drawn if each.entries == max(TRAITS["entries"][1]))
    impatient = next(
        number for number, each in drawn if each.patience == min(TRAITS["patience"][1])
    )
    usual = replace(VARIED, variety=None, state="dictionary", founded=True)

    for level, founded, least in (
        ("none", True, NONE.delay_seconds_min),
        ("calm", True, max(TRAITS["distance"][1])),
        ("calm", False, max(TRAITS["distance"][1])),
        ("rough", True, max(TRAITS["distance"][1])),
        ("rough", False, max(TRAITS["distance"][1])),
    ):
        plan = replace(usual, variety=far, faults=level, founded=founded).fault_plan()
        assert plan.network.delay_seconds_min == least
    first, *others = replace(usual, variety=full).request_schedule()
    assert (first.number, first.command[0], len(first.command)) == (
        0,
        "MSET",
        1 + 2 * max(TRAITS["entries"][1]),
    )
    assert [request.number for request in others] == [
        request.number for request in usual.request_schedule()
    ]
    assert replace(usual, variety=full, state="register").request_schedule()[0].number == 1
    for request in replace(usual, variety=impatient).request_schedule():
        assert request.retry_seconds <= min(TRAITS["patience"][1]) * max(RETRY_SECONDS)


def test_rounds_of_hasty_servers_overlap() -> None:
    """They give rounds up before the answers come, and then hear that they have won."""
    drawn = [(number, draw_swarm_config(number, "ABC", STACK)) for number in range(99)]
    hasty = [n for n, each in drawn if each.haste]
    usual = replace(VARIED, without=("master",), faults="calm", founded=True, clients=6)

    assert all(each.distance for number, each in drawn if number in hasty)
    assert 20 < len(hasty) < 50
    situations: set[Situation] = set()
    for number in hasty:
        if Situation.WON_AFTER_LOSS in situations:
            break
        run = CampaignRun(number=0, combination="", plan=replace(usual, variety=number))
        situations.update(play(run, disks_of=lambda _: lambda _: SimulatedDisk()).situations)
    assert Situation.WON_AFTER_LOSS in situations


def test_quorums_of_all_are_for_servers_that_forward() -> None:
    """Beside a master whose lease all respect, nobody else gets such a quorum."""
    plans = [
        RunPlan(seed=1, variety=n, founded=True, master=True, without=without)
        for n in range(60)
        for without in ((), ("forwarding",))
    ]
    drawn = [(plan, plan.swarm) for plan in plans if plan.swarm.servers]

    fewer_promises = [(plan, swarm) for plan, swarm in drawn if swarm.shifted < 0]
    assert fewer_promises
    for plan, swarm in fewer_promises:
        assert not plan.without
        assert not any("forwarding" in server.without for server in swarm.servers.values())


@pytest.mark.parametrize("hits", [True, False])
def test_an_aimed_fault_waits_for_its_trigger(hits: bool) -> None:
    """It strikes whose moment it is, or somebody else, so many seconds later."""
    cluster = SimulatedCluster(founded=True)
    aim = Aim(Trigger.IS_MASTER, count=2, hits=hits)
    crash = draw_fault(Random(1), at=0.25, kind=FaultKind.CRASH, outage_seconds_max=9, aim=aim)
    nemesis = Nemesis(cluster, [replace(crash, draw=1, seconds=9.0)])
    cluster.start()
    nemesis.start()

    nemesis.meet("B", aim)
    cluster.run_for(0.2)
    assert len(cluster.live()) == 3
    cluster.run_for(0.1)

    assert {*"ABC"} - {server.uid for server in cluster.live()} == {"B" if hits else "C"}


def test_no_fault_is_aimed_at_the_founding() -> None:
    """Founders that die before they saved anything may leave no chain; what follows is of use."""
    met: list[int] = []
    cluster, aim = SimulatedCluster(), Aim(Trigger.ASKS_FOR_PROMISES, count=1, hits=True)
    servers = cluster.servers
    cluster.watch(
        TriggerWatcher(cluster, [aim], lambda uid, _: met.append(servers[uid].replica.instance))
    )
    cluster.start()
    cluster.run_for(2)
    assert met == []

    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1)

    assert met == [1]


def test_a_brief_fault_strikes_again_and_again() -> None:
    """Every so many times, but not for ever; another one strikes once."""
    once, again = (Aim(Trigger.BIDS, count=3, hits=True, again=again) for again in (False, True))

    assert [count for count in range(1, 100) if once.is_met(count)] == [3]
    assert [count for count in range(1, 100) if again.is_met(count)] == list(range(3, 61, 3))


def test_flexible_quorums_meet_whatever_the_number_of_servers() -> None:
    """In any chain: whoever founds one is still there for the quorums after link 0."""
    plans = [
        RunPlan(seed=1, variety=number, servers=servers, founded=founded)
        for number in range(20)
        for servers in (1, 2, 3, 5)
        for founded in (False, True)
    ]
    shifted = [plan for plan in plans if plan.swarm.shifted]

    assert {plan.founded for plan in shifted} == {False, True}
    sizes = set()
    for plan in shifted:
        quorums = RandomRun(plan).cluster.invariants.quorums
        assert not quorums.can_decide(plan.uids[1:]) or plan.servers == 5
        sizes.add(plan.servers)
    assert sizes == {1, 2, 3, 5}


def test_every_trigger_occurs_in_some_run() -> None:
    """Whatever a fault may wait for, happens."""
    met: set[Trigger] = set()
    # Only impatient servers take over a link before its proposer retransmits.
    impatient = replace(VARIED, variety=None, settings=Settings(takeover_seconds=0.01))
    plans = [replace(impatient, seed=number, master=False) for number in range(10)]
    plans += [replace(VARIED, seed=n, variety=n, master=n % 3 > 0) for n in range(10, 50)]
    for varied in plans:
        if met == set(Trigger):
            break
        run = RandomRun(replace(varied, faults="cruel", state="dictionary"))
        aims = [Aim(trigger, count=1, hits=True) for trigger in Trigger]
        run.cluster.watch(TriggerWatcher(run.cluster, aims, lambda _, aim: met.add(aim.trigger)))
        run.play()

    assert met == set(Trigger)


def test_most_runs_of_a_campaign_are_varied_unless_that_is_settled() -> None:
    """What an option says holds in each run."""
    plan = CampaignPlan(seed=1, runs=100, settled=frozenset({"focus"}))
    varied = [run.plan for run in all_runs(plan) if run.plan.variety is not None]

    assert 60 < len(varied) < 90
    assert {each.state for each in varied} == {"register", "dictionary"}
    assert {each.storage for each in varied} == {"simulated", "json", "log"}
    assert {each.sessions for each in varied} == {None, 1, 2, 3}
    settled = replace(plan, settled=frozenset({"state", "seconds", "variety"}))
    for run in all_runs(settled):
        assert (run.plan.state, run.plan.seconds, run.plan.variety) == ("register", 60, None)


def test_a_server_that_never_catches_up_breaks_progress() -> None:
    """I12: who is there learns what was chosen, also where nobody waits for it."""
    run = RandomRun(RunPlan(seed=1, faults="calm", seconds=5, founded=True))
    run.cluster.time.call_at(1.0, lambda: run.cluster.partition("AB", "C"))
    run.nemesis.stop = lambda *_: None  # type: ignore[method-assign]

    with pytest.raises(InvariantViolation, match=r"I12 Progress: .*C stays at link \d"):
        run.play()


def test_settings_that_are_drawn_exist() -> None:
    """A setting that is renamed is renamed there, too."""
    assert set(SETTINGS) <= {field.name for field in fields(Settings)}
