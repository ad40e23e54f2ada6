"""The first server of the built-in cluster founds it for all three, if they share a directory."""

from itertools import product
from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.runtime.operations import first_start

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Return a cluster of which nothing runs yet, neither here nor elsewhere."""
    monkeypatch.setattr(first_start, "_is_any_running", lambda _: False)
    return Cluster(tmp_path, starts=False, options={"shares_directory": True})


def delete_files(cluster: Cluster, pattern: str) -> None:
    """Delete these files."""
    for path in cluster.directory.glob(pattern):
        path.unlink()


def test_any_two_servers_decide_and_the_third_votes_at_once(cluster: Cluster) -> None:
    """It needs nobody to admit it."""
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
    """Try each order of four steps; "A" starts server A once, and "a" deletes its state."""
    for steps in product("ABCabc", repeat=3):
        history, incarnations, chains = "A" + "".join(steps), [], {}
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
                for path, content in bootstrap_files.items() if keeps_bootstrap_files else ():
                    path.write_bytes(content)
            if len(set(incarnations)) < len(incarnations) or len(set(chains.values())) > 1:
                return history
    return None


def test_no_order_of_starts_and_disk_losses_reuses_an_incarnation_or_creates_two_chains(
    cluster: Cluster,
) -> None:
    """A server that began the same life twice would have forgotten its votes."""
    assert first_unsafe_history(cluster, keeps_bootstrap_files=False) is None


def test_a_reused_bootstrap_file_lets_a_server_forget_its_votes(cluster: Cluster) -> None:
    """The search above finds this bug."""
    assert first_unsafe_history(cluster, keeps_bootstrap_files=True) == "ABbB"


def test_deleting_all_states_begins_a_new_cluster(cluster: Cluster) -> None:
    """The unused ticket of C does not bring the old cluster back."""
    cluster.start("A")
    old_chain_id = cluster.server.replica.chain_id
    cluster.stop("A")
    delete_files(cluster, "A.*")

    cluster.start("CB")
    cluster.run_until_serving()

    assert cluster.servers["C"].replica.chain_id not in ("", old_chain_id)


@pytest.mark.parametrize("obstacle", ["own directories", "a server runs", "a backup", "a state"])
def test_bootstrapping_needs_all_servers_unless_they_share_an_unused_directory(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    """The missing server may know of a cluster."""
    if obstacle == "own directories":
        cluster = Cluster(cluster.directory, starts=False)
    elif obstacle == "a server runs":
        monkeypatch.setattr(first_start, "_is_any_running", lambda _: True)
    else:
        (cluster.directory / ("C.backup" if obstacle == "a backup" else "C.json")).touch()

    cluster.start("AB")
    cluster.run(10)

    assert cluster.server.replica.waits_for() == ("C",)
