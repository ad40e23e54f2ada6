"""Waiters and subscribers at the real client ports of simulated servers: I15 to I17."""

import re
from dataclasses import replace

import pytest
from tests.simulation.campaigns import all_runs
from tests.simulation.test_bugs_found import violation_of
from tests.simulation.test_digests import digest
from tests.simulation.test_focus import plan_of

from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.waiting import WaitingCheck
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.fault_plan import Gone
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.machines.collections.groups import Group
from multipaxos.machines.commands.waits import Want
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import Command


def after(*commands: Command) -> tuple[SimulatedCluster, WaitingCheck]:
    """Return a cluster that has applied *commands*, and a checker that follows it."""
    cluster = SimulatedCluster(founded=True, machine=Dictionary())
    cluster.start()
    write(cluster, *commands)
    return cluster, WaitingCheck(cluster.invariants.applied)


def write(cluster: SimulatedCluster, *commands: Command) -> None:
    """Apply *commands*, one after the other."""
    for command in commands:
        cluster.submit("A", command)
        cluster.run_for(0.1)


@pytest.mark.uncounted
@pytest.mark.parametrize("gone", [Gone.MUTE, Gone.DEAF, Gone.HALF_CUT])
def test_no_client_is_left_waiting_behind_a_one_way_cut(gone: Gone) -> None:
    """All that there was for them has arrived, and no element is lost."""
    plans = (plan_of("waiting", seed, seconds=2.0) for seed in range(99))
    run = RandomRun(next(plan for plan in plans if plan.fault_plan().gone is gone))

    result = run.play()

    assert run.cluster.network.wires.blocked
    assert result.answered > 5


@pytest.mark.parametrize("focus", ["waiting", "groups", "proxy"])
def test_a_run_with_real_ports_follows_from_its_seed(focus: str) -> None:
    """A port draws random names, keeps connections in a set, and reads the time of day."""
    plan = plan_of(focus, 1, seconds=1.0, traced=True)

    assert digest(plan) == digest(plan)


@pytest.mark.uncounted
@pytest.mark.parametrize(
    "owner, method, mistake, wrong",
    [
        (Group, "advance", lambda *_: None, "by the chosen links"),
        (Group, "release", lambda *_: 0, "XACK finds 0"),
        (Keyspace, "has_reached", lambda *_: True, "by the chosen links"),
        (Keyspace, "left", lambda keys, _: keys.time - 10**9, "is idle for"),
        (Want, "served", lambda *_: 0, "there always was more|has no reply"),
    ],
)
def test_a_group_is_judged_by_rules_of_its_own(
    owner: type, method: str, mistake: object, wrong: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So a mistake shows even if all servers make it."""
    monkeypatch.setattr(owner, method, mistake)
    plans = (plan_of("groups", seed, seconds=2.0, rate=40.0) for seed in range(9))

    violation, _ = next(filter(None, map(violation_of, plans)))

    assert re.search(wrong, str(violation))


def test_campaigns_have_redis_clients_unless_an_option_prevents_it() -> None:
    """Without a way to the master, their requests would wait for ever."""
    plans = [run.plan for run in all_runs(CampaignPlan(seed=1, runs=60)) if run.plan.has_waiters]

    assert plans
    for change in ({"state": "register"}, {"spares": 1}, {"master": True, "without": ("detours",)}):
        assert not replace(plans[0], **change).has_waiters


def test_an_element_has_one_taker() -> None:
    """It is lost while nobody has it, and must not come back once somebody has."""
    cluster, check = after(("RPUSH", "q", "e:1"), ("BLPOP", "q", "0"))
    assert "e:1" in str(check.lost_element(lambda _pop: False))

    check.replied("one", ["q", "e:1"])

    assert check.lost_element(lambda _pop: False) is None
    with pytest.raises(InvariantViolation, match="other gets e:1, but one has got it already"):
        check.replied("other", ["q", "e:1"])
    write(cluster, ("LPUSH", "q", "e:1"))
    with pytest.raises(InvariantViolation, match="e:1 is pushed, but one has it"):
        check.silent_wait()


def test_nil_means_that_the_keys_were_empty() -> None:
    """A moment is enough. Until then, the waiter counts as overlooked."""
    cluster, check = after(("RPUSH", "q", "e:1"))
    for client in ("early", "late"):
        check.called(client, ("BLPOP", "p", "q", "0"))
    assert check.silent_wait() == "early has no reply to BLPOP p q 0"

    with pytest.raises(InvariantViolation, match="I11 Linearizable: early gets nil"):
        check.replied("early", None)
    write(cluster, ("LPOP", "q"), ("RPUSH", "q", "e:2"))
    check.replied("late", None)


@pytest.mark.parametrize(
    "heard, wrong",
    [("23", None), ("123", None), ("3", "2 is due"), ("13", "2 is due"), ("22", "3 is due")],
)
def test_a_subscriber_may_begin_early_but_skips_and_repeats_nothing(
    heard: str, wrong: str | None
) -> None:
    """It has subscribed after the first message, at a server that may lag."""
    cluster, check = after(("PUBLISH", "c", "1"))
    check.called("one", ("SUBSCRIBE", "c"))
    check.replied("one", ["subscribe", "c", 1])
    write(cluster, ("PUBLISH", "c", "2"), ("PUBLISH", "other", "x"), ("PUBLISH", "c", "3"))
    for text in heard[:-1]:
        check.heard("one", "c", text)
    assert "still subscribed" in str(check.silent_wait())

    if wrong is None:
        check.heard("one", "c", heard[-1])
        assert check.silent_wait() is None
    else:
        with pytest.raises(InvariantViolation, match=f"I16 NoGap.*{wrong}"):
            check.heard("one", "c", heard[-1])
