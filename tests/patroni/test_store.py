"""Tests that ``Multipaxos`` meets the contract of Patroni's ``AbstractDCS``."""

import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from patroni.dcs import Leader, Member
from patroni.exceptions import DCSError
from patroni.postgresql.mpp import get_mpp
from tests.client.fake_cluster import LOSE_REPLY, SocketCluster

from multipaxos import Change, Store, UnknownOutcomeError, connect
from multipaxos.machines.dictionary import Dictionary
from multipaxos.patroni import config_section
from multipaxos.patroni.connection import Connection
from multipaxos.patroni.multipaxos import Multipaxos

SERVER = ("127.0.0.1", 7001)
ADDRESS = "127.0.0.1:7001"
LEADER = Leader(1, None, Member(1, "a", None, {}))
DcsFactory = Callable[..., Any]


@pytest.fixture
def cluster() -> Iterator[SocketCluster]:
    cluster = SocketCluster(SERVER, machine=Dictionary())
    yield cluster
    cluster.close()


@pytest.fixture
def store(cluster: SocketCluster) -> Iterator[Store]:
    with connect(ADDRESS, open_socket=cluster.connect, timeout_seconds=60) as store:
        yield store


@pytest.fixture
def make_dcs(cluster: SocketCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[DcsFactory]:
    """Yield a factory for the DCS object of a named Patroni node, without its watcher thread."""
    monkeypatch.setattr(config_section, "connect", partial(connect, open_socket=cluster.connect))
    instances = []

    def make_dcs(name: str, **patroni_config: Any) -> Multipaxos:
        times = {"ttl": 300, "retry_timeout": 60}
        config = {"hosts": ADDRESS, "name": name, "scope": "s", "patronictl": True, **times}
        instances.append(Multipaxos(config, get_mpp(patroni_config)))
        return instances[-1]

    yield make_dcs
    for dcs in instances:
        dcs._connection.close()  # noqa: SLF001 - Patroni never closes its store


def test_only_one_patroni_holds_the_leader_key(make_dcs: DcsFactory, store: Store) -> None:
    a = make_dcs("a")
    b = make_dcs("b")

    assert a.attempt_to_acquire_leader()
    assert not b.attempt_to_acquire_leader()
    assert not b.update_leader(b.get_cluster(), None)
    assert not b.delete_leader(LEADER)
    assert 0 < (store.seconds_left("/service/s/leader") or 0) <= 300

    a.set_ttl(900)
    assert a.watch(None, 60), "a new ttl is applied at once"
    assert a.update_leader(a.get_cluster(), None)
    assert (store.seconds_left("/service/s/leader") or 0) > 300
    assert a.delete_leader(LEADER)
    assert b.attempt_to_acquire_leader()


def test_a_leader_renews_a_key_that_expired_and_is_still_free(
    make_dcs: DcsFactory, store: Store
) -> None:
    """The leader need not demote itself after a long outage in which nobody else took over."""
    a = make_dcs("a")
    a.take_leader()
    view = a.get_cluster()
    store.delete("/service/s/leader")

    assert a.update_leader(view, None)
    assert a.get_cluster().leader.name == "a"


def test_a_cluster_is_read_as_it_was_written(make_dcs: DcsFactory) -> None:
    a = make_dcs("a")
    b = make_dcs("b")
    assert a.initialize()
    assert not b.initialize()
    assert b.get_cluster().initialize == ""
    assert a.initialize(create_new=False, sysid="17")
    a.touch_member({"role": "primary"})
    a.take_leader()
    a.update_leader(a.get_cluster(), 42, failsafe={"a": "url"})
    a.set_history_value('[[1, 2, "why"]]')
    a.manual_failover("a", "b")

    view = b.get_cluster()

    assert (view.initialize, view.status.last_lsn, view.failsafe) == ("17", 42, {"a": "url"})
    assert (view.leader.data, view.failover.candidate) == ({"role": "primary"}, "b")
    assert view.history.lines == [[1, 2, "why"]]
    assert b.delete_cluster()
    assert b.get_cluster().is_empty()


def test_a_coordinator_reads_all_groups(make_dcs: DcsFactory) -> None:
    """With Citus, each group has a leader of its own."""
    coordinator, worker = (make_dcs(f"n{n}", citus={"group": n, "database": "d"}) for n in (0, 1))
    assert coordinator.attempt_to_acquire_leader()
    assert worker.attempt_to_acquire_leader()

    view = coordinator.get_cluster()

    assert (view.leader.name, view.workers[1].leader.name) == ("n0", "n1")
    assert worker.get_mpp_coordinator().leader.name == "n0"


@pytest.mark.parametrize(
    "key, write",
    [
        ("config", lambda dcs, version: dcs.set_config_value('{"a": 1}', version)),
        ("failover", lambda dcs, version: dcs.manual_failover("a", "b", version=version)),
        ("sync", lambda dcs, version: dcs.write_sync_state("a", ["b"], 0, version)),
        ("sync", lambda dcs, version: dcs.delete_sync_state(version)),
    ],
)
def test_a_versioned_write_fails_after_a_change_that_was_undone(
    make_dcs: DcsFactory, store: Store, key: str, write: Callable[[Any, Any], Any]
) -> None:
    a = make_dcs("a")
    value = json.dumps({"leader": "a"})
    store.set(f"/service/s/{key}", value)
    old = getattr(a.get_cluster(), key).version
    assert getattr(a.get_cluster(), key).version == old

    store.set(f"/service/s/{key}", "other")
    store.set(f"/service/s/{key}", value)

    assert not write(a, old)
    assert write(a, getattr(a.get_cluster(), key).version)


def test_a_written_sync_state_has_its_version(make_dcs: DcsFactory) -> None:
    """Patroni writes the sync state several times in one loop, without reading in between."""
    a = make_dcs("a")
    first = a.write_sync_state("a", None, 0)

    assert a.write_sync_state("a", ["b"], 0, first.version).version == a.get_cluster().sync.version
    assert a.write_sync_state("a", ["c"], 0, first.version) is None


FAILURES = {
    "unknown": b"-UNKNOWN no majority answered\r\n",
    "refused": b"-OOM the quota is reached\r\n",
    "unreachable": None,
}
METHODS_THAT_RAISE: dict[str, tuple[object, ...]] = {
    "get_cluster": (),
    "attempt_to_acquire_leader": (),
    "_update_leader": (LEADER,),
}
METHODS_THAT_RETURN_FALSE: dict[str, tuple[object, ...]] = {
    "take_leader": (),
    "_delete_leader": (LEADER,),
    "touch_member": ({},),
    "initialize": (),
    "cancel_initialization": (),
    "delete_cluster": (),
    "delete_sync_state": (),
    **dict.fromkeys(("set_config_value", "set_failover_value", "set_history_value"), ("{}",)),
    **dict.fromkeys(("set_sync_state_value", "_write_status", "_write_failsafe"), ("{}",)),
    "_write_leader_optime": ("1",),
}


@pytest.mark.parametrize("failure", FAILURES)
def test_a_store_failure_raises_or_returns_false(
    make_dcs: DcsFactory, cluster: SocketCluster, failure: str
) -> None:
    """The methods on which a primary's role depends raise; all others return False."""
    a = make_dcs("a")
    a.set_retry_timeout(0.02)
    if (reply := FAILURES[failure]) is None:
        cluster.kill(SERVER)
    else:
        cluster.servers[SERVER].scripted_replies.extend([reply] * 10_000)

    for name, arguments in METHODS_THAT_RAISE.items():
        with pytest.raises(DCSError):
            getattr(a, name)(*arguments)
    for name, arguments in METHODS_THAT_RETURN_FALSE.items():
        assert getattr(a, name)(*arguments) is False, name


def test_a_lost_answer_does_not_cost_the_leader_key(
    make_dcs: DcsFactory, cluster: SocketCluster
) -> None:
    a = make_dcs("a")
    cluster.servers[SERVER].scripted_replies.append(LOSE_REPLY)

    assert a.attempt_to_acquire_leader()
    assert a.delete_leader(LEADER)
    # All requests use one client id.
    assert len({proposal[0] for proposal in cluster.servers[SERVER].received_proposals()}) == 1


@pytest.mark.parametrize("restarts", [True, False])
@pytest.mark.parametrize("was_applied", [True, False])
def test_a_claim_to_bootstrap_whose_outcome_is_unknown_blocks_nothing(
    make_dcs: DcsFactory, monkeypatch: pytest.MonkeyPatch, was_applied: bool, restarts: bool
) -> None:
    """Otherwise all nodes would wait for a node that believes it has lost the race."""
    a = make_dcs("a")
    b = make_dcs("b")
    transaction = Store.transaction

    def unanswered(*arguments: Any, **options: Any) -> None:
        if was_applied:
            transaction(*arguments, **options)
        raise UnknownOutcomeError("no answer in time")

    with monkeypatch.context() as patch:
        patch.setattr(Store, "transaction", unanswered)
        assert not a.initialize()
    assert b.initialize() is not was_applied
    a = make_dcs("a") if restarts else a

    assert a.get_cluster().initialize == (None if was_applied else "")
    assert a.initialize() is was_applied
    assert a.get_cluster().initialize == ""
    assert not a.initialize()


def test_a_bootstrap_claim_of_a_stopped_patroni_is_logged(
    make_dcs: DcsFactory, caplog: pytest.LogCaptureFixture
) -> None:
    a = make_dcs("a")
    b = make_dcs("b")
    a.initialize()

    b.get_cluster()
    a.touch_member({})
    b.get_cluster()

    (message,) = caplog.messages
    assert message.startswith("a has claimed the first bootstrap, and is not running")


def test_the_last_patroni_to_stop_does_not_wait_long_for_a_majority() -> None:
    """Patroni makes three calls at shutdown, which may take half a retry_timeout in total."""
    timeouts = []

    def unanswered(*, timeout_seconds: float) -> Store:
        timeouts.append(timeout_seconds)
        raise UnknownOutcomeError("no majority")

    connection = Connection(unanswered, 1000)  # With a retry_timeout of 1000 s.
    connection.is_stopping = True
    for _ in range(3):
        with pytest.raises(UnknownOutcomeError), connection.call(is_critical=False):
            pass

    assert sum(timeouts) <= 500
    connection.is_stopping = False
    assert connection.timeout_seconds() == 1000
    assert connection.timeout_seconds(is_critical=False) == 100


@pytest.mark.parametrize("ttl, loop_wait, retry", [(30, 10, 10), (20, 2, 9), (30, 24, 3)])
def test_a_leader_that_is_cut_off_finds_out_before_its_key_expires(
    ttl: int, loop_wait: int, retry: int
) -> None:
    now = 0.0
    connection = Connection(connect, retry, lambda: now)
    connection.leader_key_expires_at = ttl
    for _ in range(5):
        now += connection.timeout_seconds()
    assert now < ttl

    now = loop_wait
    assert connection.timeout_seconds() == retry
    now = ttl
    assert connection.timeout_seconds() == retry


@pytest.mark.parametrize(
    "key, value, wakes_leader, wakes_replica",
    [
        ("leader", None, True, True),
        ("leader", "a", False, True),
        ("config", "{}", True, True),
        ("status", "{}", False, True),
        ("members/c", "{}", False, False),
    ],
)
def test_a_change_wakes_those_who_must_act(
    make_dcs: DcsFactory, key: str, value: str | None, wakes_leader: bool, wakes_replica: bool
) -> None:
    a = make_dcs("a")
    b = make_dcs("b")
    a.take_leader()
    change = Change(link=1, index=0, key=f"/service/s/{key}", value=value)

    assert [dcs._should_wake_loop(change) for dcs in (a, b)] == [wakes_leader, wakes_replica]  # noqa: SLF001
