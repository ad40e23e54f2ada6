"""Real proxies in front of simulated servers. test_bugs_found.py plants the classic mistakes."""

import re

import pytest
from tests.simulation.test_focus import plan_of
from tests.simulation.test_waiting import after, write

from multipaxos.chain.links import Unknown
from multipaxos.instruments.invariants.linearizability import Status, check_linearizable
from multipaxos.instruments.invariants.proxy import BATCH, ProxyCheck
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.redis.proxy_run import ProxyRun
from multipaxos.machines.pipelines import TRANSACTION, pack_transaction
from multipaxos.machines.state_machine import Command
from multipaxos.proxy.connection import ProxyConnection
from multipaxos.proxy.feed import Feed

INCREMENT = "INCR", "n"


@pytest.mark.uncounted
def test_every_outcome_is_known_although_replies_are_lost() -> None:
    """The proxies change servers and retry. Some watched transactions succeed, and some abort."""
    run = RandomRun(plan_of("proxy", 1, seconds=3.0))

    run.play()

    assert isinstance(run.redis, ProxyRun)
    assert all(each.proxy.counts()["retries"] for each in run.redis.proxies)
    history = run.redis.check.history
    assert {one.status for one in history if one.command[0] != TRANSACTION} == {Status.OK}
    watched = {one.status for one in history if one.command[0] == TRANSACTION}
    assert watched == {Status.OK, Status.REFUSED}
    assert run.undecided is None


def test_lost_replies_can_be_switched_off() -> None:
    """So a failing run can be shrunk. A calm run has none."""
    assert "lost replies" in str(plan_of("proxy", 1).fault_plan().describe())
    for change in ({"switched_off": ("lost-replies",)}, {"faults": "calm"}):
        assert not plan_of("proxy", 1, **change).fault_plan().lost_replies


def test_a_proxy_must_not_disconnect_a_client(monkeypatch: pytest.MonkeyPatch) -> None:
    """A server may."""
    monkeypatch.setattr(ProxyConnection, "dataReceived", lambda self, _: self.abort())

    violation = RandomRun(plan_of("proxy", 1, seconds=0.0)).violation()

    assert re.match("I18.*disconnects a client", str(violation))


def test_subscribers_stay_while_a_server_has_their_messages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only a true gap excuses their end."""
    heard = vars(Feed)["_heard"]
    monkeypatch.setattr(Feed, "_heard", lambda self, _: heard(self, Unknown(reason="")))

    violation = RandomRun(plan_of("proxy", 1, seconds=0.0)).violation()

    assert re.match("I18.*has their messages", str(violation))


@pytest.mark.parametrize(
    "command, reply, wrong",
    [
        (INCREMENT, OSError("UNKNOWN"), "I18"),
        (INCREMENT, 2, "no order"),
        (pack_transaction({"n": "7"}, [INCREMENT]), [1], "no order"),
        ((BATCH, "2", *INCREMENT, "2", *INCREMENT), [2, 1], "keeps its order"),
        (("RPUSH", "q", "e:2"), 2, "the chosen links give 1"),
        (("PUBLISH", "c", "m"), 0, "no link has applied"),
        (("LPOP", "q"), "e:1", "before the call"),
    ],
)
def test_only_the_true_reply_passes(command: Command, reply: object, wrong: str) -> None:
    """Counters are judged by their history, and the rest by the chosen links."""
    cluster, _ = after(("RPUSH", "q", "e:1"), ("LPOP", "q"))
    check = ProxyCheck(cluster.invariants.applied, lambda: cluster.time.now)
    check.called("one", command)
    write(cluster, ("RPUSH", "q", "e:2"))

    def judge() -> None:
        check.replied("one", reply)
        check_linearizable(check.history, cluster.machine)

    with pytest.raises(InvariantViolation, match=wrong):
        judge()
