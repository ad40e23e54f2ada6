"""A server serves neither an old version of the state machine, nor a peer of an old release."""

import json
from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from tests.runtime.fake_sockets import MessengerHarness, envelope_to_a

from multipaxos.chain.links import Code, Outcome, Refused, RequestID, Unknown
from multipaxos.chain.messages import CURRENT_RELEASE, IAmAt, WhereAreYou
from multipaxos.cli.status import format_statuses
from multipaxos.health.alarms import lost_majority_advice
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.version_gates import NEWEST_VERSION
from multipaxos.runtime.peers.old_peers import new_run_id

CURE = "multipaxos upgrade finish"


class OwnDictionary(Dictionary):
    """A user's subclass."""

    kind = "own"
    version = 1
    earlier = None


def finish_upgrade(cluster: Cluster) -> None:
    since = cluster.server.status().to_dict()["charter_since"]
    cluster.ask(f"MULTIPAXOS RULES SET {since} machine_version {NEWEST_VERSION}")
    cluster.run_until_serving()


def submit(cluster: Cluster, uid: str, *command: str) -> list[Outcome]:
    outcomes: list[Outcome] = []
    cluster.servers[uid].requests.submit(RequestID("c", 1), command, outcomes.append)
    cluster.run()
    return outcomes


@pytest.mark.parametrize("version", [2, 7, 10])
def test_a_held_cluster_serves_once_it_has_switched(version: int) -> None:
    cluster = Cluster(version=version)

    for uid, server in cluster.servers.items():
        assert f"version {version} of its state machine" in str(server.why_not_ready())
        assert CURE in server.alarms()["MultipaxosServerMissing"]
        assert CURE in str(cluster.ask("SET key old", uid))
    finish_upgrade(cluster)

    assert cluster.ask("SETNX key new") == 1
    assert not cluster.server.alarms()


@pytest.mark.parametrize(
    "commands",
    [
        ["GET key"],
        ["KEYS *"],
        ["FLUSHALL"],
        ["BLPOP list 0"],
        ["WATCH key"],
        ["EVAL return(1) 0"],
        ["SELECT 3", "RPUSH list a"],
        ["MULTI", "SET key value", "EXEC"],
        ["MULTIPAXOS STALE GET key"],
        ["MULTIPAXOS STALE KEYS *"],
    ],
    ids=" ".join,
)
def test_a_held_cluster_refuses_each_kind_of_request(commands: list[str]) -> None:
    cluster = Cluster(version=NEWEST_VERSION)
    cluster.ask("RPUSH list element")
    cluster.restart_with_settings(machine_version=6)
    client = cluster.connect("A")

    replies = [client.ask(*command.split()) for command in commands]

    assert "REFUSED" in str(replies[-1])
    assert CURE in str(replies[-1])


def test_status_shows_a_held_cluster_as_waiting_and_advises_no_recovery() -> None:
    statuses = {uid: server.status() for uid, server in Cluster(version=10).servers.items()}

    _, *rows = format_statuses(statuses, width=200)[:4]

    assert all("waits for the switch" in row.plain for row in rows)
    assert lost_majority_advice(statuses) == "'multipaxos upgrade' names the next step."


def test_the_client_library_may_retry_until_the_switch() -> None:
    (outcome,) = submit(Cluster(version=10), "A", "SET", "key", "value")

    assert isinstance(outcome, Refused)
    assert outcome.code is Code.BUSY


def test_a_held_cluster_gives_a_backup() -> None:
    client = Cluster(version=7).connect("A")

    assert isinstance(client.ask("MULTIPAXOS", "BACKUP"), int)
    chunk: Any = client.ask("MULTIPAXOS", "BACKUP", "NEXT")

    assert json.loads(chunk.splitlines()[0])["version"] == 7


@pytest.mark.parametrize("has_master", [True, False])
def test_a_write_that_waited_at_an_empty_server_is_not_applied_by_an_old_version(
    has_master: bool,
) -> None:
    cluster = Cluster(version=3, has_master=has_master)
    cluster.cut_off = {"C"}
    cluster.restart("C", None)
    outcomes = submit(cluster, "C", "SET", "key", "value")

    cluster.cut_off = set()
    cluster.run(30)

    assert [type(outcome) for outcome in outcomes] == [Unknown]
    assert cluster.servers["C"].replica.is_member
    assert "SET" not in cluster.applied_commands()


def test_a_custom_machine_is_served_at_its_own_version() -> None:
    cluster = Cluster(options={"state": f"{__name__}:OwnDictionary"})

    assert cluster.server.replica.machine.version == 1
    assert (cluster.ask("SET key value"), cluster.ask("GET key")) == ("OK", "value")


@pytest.mark.parametrize("release, save_count", [(0, None), (10, None), (11, ("b", "0af3", 7))])
def test_a_peer_of_an_old_release_is_refused_until_it_is_upgraded(
    release: int, save_count: Any
) -> None:
    server = MessengerHarness()
    warnings: list[str] = []
    server.messenger.old_peers.on_found = warnings.append

    for _ in range(2):
        server.receive(
            envelope_to_a(WhereAreYou(birth="b", release=release), save_count=save_count)
        )
        server.receive(envelope_to_a())

    assert (server.received, len(server.dropped)) == ([], 4)
    (warning,) = warnings
    assert warning.startswith("B runs release 0.14.0 or earlier")
    assert warning.endswith("stop all servers, proxies and programs, and upgrade them together")

    probe = WhereAreYou(birth="b", release=CURRENT_RELEASE)
    server.receive(envelope_to_a(probe, save_count=("b", new_run_id(), 8)))
    server.receive(envelope_to_a())
    assert len(server.received) == 2


def test_a_peer_of_release_0_14_is_refused_from_its_first_message_on() -> None:
    server = MessengerHarness()

    server.receive(envelope_to_a(save_count=("b", "0af3", 7)))

    assert (server.received, len(server.dropped)) == ([], 1)


def test_the_run_id_has_the_prefix_by_which_release_0_15_knows_a_new_peer() -> None:
    assert new_run_id().startswith("v")


def test_a_probe_of_release_0_14_does_not_end_the_refusal() -> None:
    """That release leaves its save count out of its probes."""
    server = MessengerHarness()
    warnings: list[str] = []
    server.messenger.old_peers.on_found = warnings.append

    for _ in range(2):
        server.receive(envelope_to_a(save_count=("b", "0af3", 7)))
        server.receive(envelope_to_a(WhereAreYou(birth="b", release=CURRENT_RELEASE)))

    assert (server.received, len(server.dropped), len(warnings)) == ([], 4, 1)


def test_a_new_server_without_a_state_replaces_a_refused_one() -> None:
    server = MessengerHarness()
    server.receive(envelope_to_a(save_count=("b", "0af3", 7)))
    reply = IAmAt(
        asked_in="a",
        birth="new",
        newborn=True,
        may_have_voted_on=0,
        founders=(),
        founding=None,
        release=CURRENT_RELEASE,
    )

    server.receive(envelope_to_a(reply))
    server.receive(envelope_to_a(WhereAreYou(birth="new", release=CURRENT_RELEASE)))

    assert [type(envelope.message) for envelope in server.received] == [WhereAreYou]


def test_the_silence_of_a_refused_peer_is_not_blamed_on_the_firewall() -> None:
    server = Cluster().servers["A"]
    server.messenger.old_peers.uids.add("B")

    assert "upgrade them together" in server.connection_advice("B")
    assert "must be open" in server.connection_advice("C")
