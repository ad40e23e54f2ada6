"""Swarm testing: simulated runs with random limits, per-server features and triggered faults."""

from dataclasses import fields, replace
from hashlib import sha256
from random import Random

import pytest
from tests.simulation.campaigns import all_runs

from multipaxos.chain.settings import Settings
from multipaxos.composition import UNREMOVABLE_STRATEGIES, strategy_names
from multipaxos.instruments.diagram.matching import match_messages
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.campaign import (
    CampaignPlan,
    CampaignRun,
    execute_run,
)
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.instruments.simulation.nemesis.delayed_duplicates import DelayedDuplicates
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, FaultPlan
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import random_fault
from multipaxos.instruments.simulation.nemesis.swarm import (
    FIELD_CHOICES,
    LIVENESS_STRATEGIES,
    SETTING_CHOICES,
    random_swarm_config,
)
from multipaxos.instruments.simulation.nemesis.triggers import (
    Trigger,
    TriggerCondition,
    TriggerWatcher,
)
from multipaxos.instruments.simulation.network import NONE
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.rare_states import RareState
from multipaxos.instruments.simulation.workloads.schedule import RETRY_SECONDS
from multipaxos.trace.file import format_line

STRATEGIES = strategy_names(master=True)
SWARM_PLAN = RunPlan(seed=3, variety=5, master=True, seconds=10, rate=4.0)


def digest(plan: RunPlan) -> str:
    """Return the digest of the whole trace of *plan*."""
    run = RandomRun(replace(plan, traced=True))
    run.play()
    return sha256("\n".join(map(format_line, run.cluster.trace.events)).encode()).hexdigest()


def test_the_swarm_seed_determines_the_run() -> None:
    plan = replace(SWARM_PLAN, seconds=3)

    assert digest(plan) == digest(plan) != digest(replace(plan, variety=6))
    assert "--variety 5" in SWARM_PLAN.command_line()


def test_servers_of_a_swarm_run_differ() -> None:
    configs = [random_swarm_config(number, "ABC", STRATEGIES) for number in range(40)]

    assert any(
        len({server.missing_strategies for server in config.servers.values()}) > 1
        for config in configs
    )
    assert any(
        len({str(server.settings) for server in config.servers.values()}) > 1 for config in configs
    )
    assert any(server.starts_at > 0 for config in configs for server in config.servers.values())
    lacking = {
        name
        for config in configs
        for server in config.servers.values()
        for name in server.missing_strategies
    }
    # The fast path ("express") is dropped together with any strategy that it covers.
    assert lacking == set(STRATEGIES) - {*UNREMOVABLE_STRATEGIES, *LIVENESS_STRATEGIES, "express"}


def test_pipelining_does_not_change_which_other_strategies_are_omitted() -> None:
    for number in range(40):
        usual, serial = (
            random_swarm_config(number, "ABC", strategies)
            for strategies in (STRATEGIES, STRATEGIES[1:])  # The first is "pipelining".
        )

        for uid, server in usual.servers.items():
            assert (
                server.missing_strategies - {"pipelining"} == serial.servers[uid].missing_strategies
            )


def test_a_servers_configuration_does_not_depend_on_the_cluster_size() -> None:
    """Shrinking a failing run removes servers, which must not change the remaining servers."""
    for number in range(10):
        few, many = (random_swarm_config(number, uids, STRATEGIES) for uids in ("ABC", "ABCDE"))
        assert [many.servers[uid] for uid in "ABC"] == [few.servers[uid] for uid in "ABC"]
        assert few.triggered_faults == many.triggered_faults


def test_one_more_strategy_or_setting_changes_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    """A swarm seed must keep its meaning when the protocol is extended."""
    before = [random_swarm_config(number, "ABC", STRATEGIES) for number in range(20)]
    monkeypatch.setitem(SETTING_CHOICES, "compare_seconds", (1.0,))

    for number, old in enumerate(before):
        # "thrifty" serves as an example of a strategy that is off by default.
        new = random_swarm_config(number, "ABC", ("thrifty", *STRATEGIES))
        servers = {
            uid: replace(
                server,
                missing_strategies=server.missing_strategies - {"thrifty"},
                settings={n: v for n, v in server.settings.items() if n != "compare_seconds"},
            )
            for uid, server in new.servers.items()
        }
        assert replace(new, servers=servers) == old


def test_a_fault_speedup_fits_the_faults_of_a_long_run_into_a_short_one() -> None:
    number = next(
        n for n in range(99) if random_swarm_config(n, "ABC", STRATEGIES).fault_speedup == 8
    )

    slow = RunPlan(seed=1, seconds=80).fault_schedule()
    fast = RunPlan(seed=1, seconds=10, variety=number).fault_schedule()

    assert slow
    assert [(f.kind, 8 * f.at, 8 * f.seconds) for f in fast if f.condition is None] == [
        (f.kind, f.at, f.seconds) for f in slow
    ]


def test_delayed_duplicates_arrive_long_after_their_originals() -> None:
    number = next(
        n
        for n in range(99)
        if random_swarm_config(n, "ABC", STRATEGIES).duplicate_delay_seconds == 5
    )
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


def test_an_old_duplicate_arrives_just_before_a_similar_new_message() -> None:
    """B's promise for link 1 arrives again while A waits for the promise for link 2."""
    cluster = SimulatedCluster("AB", founded=True)
    cluster.watch(DelayedDuplicates(cluster, delay_seconds_max=0.0, until=9.0))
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


def test_each_server_is_built_from_its_swarm_configuration() -> None:
    run = RandomRun(replace(SWARM_PLAN, seconds=1))
    run.play()
    run.cluster.start()  # A minority may have stayed down.

    assert run.swarm is not None
    for uid, server_config in run.swarm.servers.items():
        replica = run.cluster.servers[uid].replica
        for name, value in server_config.settings.items():
            assert getattr(replica.settings, name) == value
        for name, value in run.swarm.limits.items():
            assert getattr(replica, name, value) == value


def test_a_swarm_configuration_is_described() -> None:
    configs = [random_swarm_config(number, "AB", STRATEGIES) for number in range(20)]

    labels = {line.partition(":")[0] for config in configs for line in config.describe(STRATEGIES)}
    # "hasty" is short timeouts, "tempo" the fault speedup, and "stragglers" delayed duplicates.
    general = {"limits", "quorums", "hasty", "entries", "tempo", "stragglers"}
    servers = {"server A", "server B"}
    # These stand for retry intervals, reads after writes, and late retries.
    clients = {"patience", "listeners", "echoes"}
    assert labels == general | servers | clients


def test_a_swarm_varies_latency_preloaded_keys_and_retry_intervals() -> None:
    configs = list(
        enumerate(random_swarm_config(number, "ABC", STRATEGIES) for number in range(99))
    )
    latency_max = max(FIELD_CHOICES["latency_seconds"][1])
    keys_max = max(FIELD_CHOICES["extra_keys"][1])
    retry_factor_min = min(FIELD_CHOICES["retry_interval_factor"][1])
    high_latency_seed = next(
        seed for seed, config in configs if config.latency_seconds == latency_max
    )
    many_keys_seed = next(seed for seed, config in configs if config.extra_keys == keys_max)
    fast_retry_seed = next(
        seed for seed, config in configs if config.retry_interval_factor == retry_factor_min
    )
    usual = replace(SWARM_PLAN, variety=None, state="dictionary", founded=True)

    for level, is_bootstrapped, delay_min in (
        ("none", True, NONE.delay_seconds_min),
        ("calm", True, latency_max),
        ("calm", False, latency_max),
        ("rough", True, latency_max),
        ("rough", False, latency_max),
    ):
        plan = replace(
            usual, variety=high_latency_seed, faults=level, founded=is_bootstrapped
        ).fault_plan()
        assert plan.network.delay_seconds_min == delay_min
    first, *others = replace(usual, variety=many_keys_seed).request_schedule()
    assert (first.number, first.command[0], len(first.command)) == (0, "MSET", 1 + 2 * keys_max)
    assert [request.number for request in others] == [
        request.number for request in usual.request_schedule()
    ]
    assert (
        replace(usual, variety=many_keys_seed, state="register").request_schedule()[0].number == 1
    )
    for request in replace(usual, variety=fast_retry_seed).request_schedule():
        assert request.retry_seconds <= retry_factor_min * max(RETRY_SECONDS)


def test_rounds_overlap_when_timeouts_are_short() -> None:
    configs = [(number, random_swarm_config(number, "ABC", STRATEGIES)) for number in range(99)]
    short_timeout_seeds = [n for n, config in configs if config.timeout_overrides]
    usual = replace(SWARM_PLAN, without=("master",), faults="calm", founded=True, clients=6)

    assert all(
        config.latency_seconds for number, config in configs if number in short_timeout_seeds
    )
    assert 20 < len(short_timeout_seeds) < 50
    rare_states: set[RareState] = set()
    for number in short_timeout_seeds:
        if RareState.ABANDONED_ROUND_WON in rare_states:
            break
        run = CampaignRun(number=0, combination="", plan=replace(usual, variety=number))
        rare_states.update(
            execute_run(run, disk_factory_for=lambda _: lambda _: SimulatedDisk()).rare_states
        )
    assert RareState.ABANDONED_ROUND_WON in rare_states


def test_larger_accept_quorums_are_generated_only_with_forwarding() -> None:
    """During a master's lease, no other server could gather such a quorum for its own clients."""
    plans = [
        RunPlan(seed=1, variety=n, founded=True, master=True, without=without)
        for n in range(60)
        for without in ((), ("forwarding",))
    ]
    swarms = [(plan, plan.swarm) for plan in plans if plan.swarm.servers]

    fewer_promises = [(plan, swarm) for plan, swarm in swarms if swarm.quorum_shift < 0]
    assert fewer_promises
    for plan, swarm in fewer_promises:
        assert not plan.without
        assert not any(
            "forwarding" in server.missing_strategies for server in swarm.servers.values()
        )


@pytest.mark.parametrize("targets_source", [True, False])
def test_a_triggered_fault_waits_for_its_trigger(targets_source: bool) -> None:
    cluster = SimulatedCluster(founded=True)
    condition = TriggerCondition(Trigger.IS_MASTER, count=2, targets_source=targets_source)
    crash = random_fault(
        Random(1), at=0.25, kind=FaultKind.CRASH, outage_seconds_max=9, condition=condition
    )
    nemesis = Nemesis(cluster, [replace(crash, selector=1, seconds=9.0)])
    cluster.start()
    nemesis.start()

    nemesis.on_trigger("B", condition)
    cluster.run_for(0.2)
    assert len(cluster.live()) == 3
    cluster.run_for(0.1)

    assert {*"ABC"} - {server.uid for server in cluster.live()} == {"B" if targets_source else "C"}


def test_no_fault_is_triggered_during_bootstrap() -> None:
    """If the initial members crash before their first save, there may be no chain to test."""
    triggered: list[int] = []
    cluster = SimulatedCluster()
    condition = TriggerCondition(Trigger.ASKS_FOR_PROMISES, count=1, targets_source=True)
    servers = cluster.servers
    cluster.watch(
        TriggerWatcher(
            cluster, [condition], lambda uid, _: triggered.append(servers[uid].replica.instance)
        )
    )
    cluster.start()
    cluster.run_for(2)
    assert triggered == []

    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1)

    assert triggered == [1]


def test_a_repeating_trigger_fires_a_bounded_number_of_times() -> None:
    once, again = (
        TriggerCondition(Trigger.BIDS, count=3, targets_source=True, repeats=again)
        for again in (False, True)
    )

    assert [count for count in range(1, 100) if once.is_met(count)] == [3]
    assert [count for count in range(1, 100) if again.is_met(count)] == list(range(3, 61, 3))


def test_flexible_quorums_intersect_at_every_cluster_size() -> None:
    plans = [
        RunPlan(seed=1, variety=number, servers=servers, founded=is_bootstrapped)
        for number in range(20)
        for servers in (1, 2, 3, 5)
        for is_bootstrapped in (False, True)
    ]
    shifted = [plan for plan in plans if plan.swarm.quorum_shift]

    assert {plan.founded for plan in shifted} == {False, True}
    sizes = set()
    for plan in shifted:
        quorums = RandomRun(plan).cluster.invariants.quorums
        assert not quorums.can_decide(plan.uids[1:]) or plan.servers == 5
        sizes.add(plan.servers)
    assert sizes == {1, 2, 3, 5}


def test_every_trigger_occurs_in_some_run() -> None:
    triggered: set[Trigger] = set()
    # Only with a short timeout does a server take over a link before its proposer retransmits.
    fast_takeover = replace(SWARM_PLAN, variety=None, settings=Settings(takeover_seconds=0.01))
    plans = [replace(fast_takeover, seed=number, master=False) for number in range(10)]
    plans += [replace(SWARM_PLAN, seed=n, variety=n, master=n % 3 > 0) for n in range(10, 50)]
    for plan in plans:
        if triggered == set(Trigger):
            break
        run = RandomRun(replace(plan, faults="cruel", state="dictionary"))
        conditions = [
            TriggerCondition(trigger, count=1, targets_source=True) for trigger in Trigger
        ]
        run.cluster.watch(
            TriggerWatcher(
                run.cluster, conditions, lambda _, condition: triggered.add(condition.trigger)
            )
        )
        run.play()

    assert triggered == set(Trigger)


def test_most_campaign_runs_have_a_swarm_seed_unless_it_is_fixed() -> None:
    plan = CampaignPlan(seed=1, runs=100, settled=frozenset({"focus"}))
    swarm_plans = [run.plan for run in all_runs(plan) if run.plan.variety is not None]

    assert 60 < len(swarm_plans) < 90
    assert {run_plan.state for run_plan in swarm_plans} == {"register", "dictionary"}
    assert {run_plan.storage for run_plan in swarm_plans} == {"simulated", "log"}
    assert {run_plan.sessions for run_plan in swarm_plans} == {None, 1, 2, 3}
    fixed = replace(plan, settled=frozenset({"state", "seconds", "variety"}))
    for run in all_runs(fixed):
        assert (run.plan.state, run.plan.seconds, run.plan.variety) == ("register", 60, None)


def test_a_server_that_never_catches_up_breaks_progress() -> None:
    run = RandomRun(RunPlan(seed=1, faults="calm", seconds=5, founded=True))
    run.cluster.time.call_at(1.0, lambda: run.cluster.partition("AB", "C"))
    run.nemesis.stop = lambda *_: None  # type: ignore[method-assign]

    with pytest.raises(InvariantViolation, match=r"I12 Progress: .*C stays at link \d"):
        run.play()


def test_every_randomized_setting_exists() -> None:
    assert set(SETTING_CHOICES) <= {field.name for field in fields(Settings)}
