"""
Bootstrapping the default local cluster, whose three servers share a directory.

Normally all servers must be running to create a cluster. Here the first server creates it alone,
and leaves a single-use bootstrap file (``*.first``) for each of the others.
"""

from itertools import product
from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.runtime.operations import first_start

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(first_start, "_is_any_running", lambda _: False)
    return Cluster(tmp_path, starts=False, options={"shares_directory": True})


def delete_files(cluster: Cluster, pattern: str) -> None:
    for path in cluster.directory.glob(pattern):
        path.unlink()


def test_any_two_servers_decide_and_the_third_votes_at_once(cluster: Cluster) -> None:
    cluster.start("CA")
    cluster.run_until_serving()
    cluster.ask("SET key value")

    cluster.stop("C")
    cluster.start("B")
    cluster.run_until_serving()

    assert cluster.ask("GET key", "B") == "value"
    assert not [*cluster.directory.glob("*.first")]


def test_a_server_that_loses_its_state_does_not_vote_as_before(cluster: Cluster) -> None:
    """B and C would otherwise decide without what A and B have chosen."""
    cluster.start("AB")
    cluster.run_until_serving()
    cluster.ask("SET key value")
    cluster.stop("AB")
    delete_files(cluster, "B.state")

    cluster.start("BC")
    cluster.run(30)
    assert not cluster.servers["B"].replica.is_member

    cluster.start("A")
    cluster.run_until_serving()
    assert cluster.ask("GET key", "C") == "value"


def first_unsafe_history(cluster: Cluster, *, keeps_bootstrap_files: bool) -> str | None:
    """
    Return the first four-step history that reuses an incarnation or creates two chains.

    The step "A" starts and stops server A, and "a" deletes its state.
    """
    for steps in product("ABCabc", repeat=3):
        history = "A" + "".join(steps)
        incarnations = []
        chains = {}
        delete_files(cluster, "*")
        for step in history:
            uid = step.upper()
            if step.islower():
                delete_files(cluster, f"{uid}.state")
                chains.pop(uid, None)
            elif uid not in chains:
                bootstrap_files = {
                    path: path.read_bytes() for path in cluster.directory.glob("*.first")
                }
                cluster.start(uid)
                replica = cluster.servers[uid].replica
                if not replica.memoryless:
                    incarnations.append(replica.durable.birth)
                    chains[uid] = replica.chain_id
                cluster.stop(uid)
                if keeps_bootstrap_files:
                    for path, content in bootstrap_files.items():
                        path.write_bytes(content)
            if len(set(incarnations)) < len(incarnations) or len(set(chains.values())) > 1:
                return history
    return None


def test_no_order_of_starts_and_disk_losses_reuses_an_incarnation_or_creates_two_chains(
    cluster: Cluster,
) -> None:
    """A server that started the same incarnation twice would have forgotten its votes."""
    assert first_unsafe_history(cluster, keeps_bootstrap_files=False) is None


def test_a_reused_bootstrap_file_lets_a_server_forget_its_votes(cluster: Cluster) -> None:
    """The search in ``first_unsafe_history`` must be able to find a bug."""
    assert first_unsafe_history(cluster, keeps_bootstrap_files=True) == "ABbB"


def test_deleting_all_states_begins_a_new_cluster(cluster: Cluster) -> None:
    """C's unused bootstrap file must not bring the old cluster back."""
    cluster.start("A")
    old_chain_id = cluster.server.replica.chain_id
    cluster.stop("A")
    delete_files(cluster, "A.*")

    cluster.start("CB")
    cluster.run_until_serving()

    assert cluster.servers["C"].replica.chain_id not in ("", old_chain_id)


@pytest.mark.parametrize("condition", ["own directories", "a server runs", "a backup", "a state"])
def test_bootstrapping_needs_all_servers_unless_they_share_an_unused_directory(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, condition: str
) -> None:
    """The missing server may know of a cluster."""
    if condition == "own directories":
        cluster = Cluster(cluster.directory, starts=False)
    elif condition == "a server runs":
        monkeypatch.setattr(first_start, "_is_any_running", lambda _: True)
    else:
        (cluster.directory / ("C.backup" if condition == "a backup" else "C.json")).touch()

    cluster.start("AB")
    cluster.run(10)

    assert cluster.server.replica.waits_for() == ("C",)
