"""Tests of restoring: empty servers bootstrap a new chain from a backup that one of them has."""

from collections.abc import Mapping

import pytest
from tests.chain.support import ManualReplica, events, refusals, sent_messages
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    STRATEGIES_WITHOUT_MASTER,
    chosen_link_number,
    current_link_numbers,
    result_of,
    trace_events,
)

from composable_paxos import PeerID, Prepare, ProposalID
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Backup, Snapshot
from multipaxos.chain.messages import CURRENT_RELEASE, IAmAt
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.maps import Map

FIRST_LINK_AFTER_RESTORE = 1
"""A real restore skips far ahead, but the invariant checkers need consecutive link numbers."""


def backup_of(value: str, *, chain: str = "old") -> Backup:
    """Return a backup in which ``key`` holds *value*."""
    snapshot = Snapshot(
        value=Map({"key": value}), forgotten_before=FIRST_LINK_AFTER_RESTORE, time=7
    )
    return Backup(
        chain_id=chain, instance=FIRST_LINK_AFTER_RESTORE, sessions_max=50, snapshot=snapshot
    )


def new_cluster(
    backups: Mapping[PeerID, Backup],
    *,
    seed: int = 0,
    strategies: tuple[str, ...] = STRATEGIES_WITH_MASTER,
    network_model: NetworkModel | None = None,
) -> SimulatedCluster:
    """Return three servers with empty disks, some of which have *backups*."""
    cluster = SimulatedCluster(
        seed=seed,
        strategies=strategies,
        machine=Dictionary(),
        equipment={
            uid: replica_spec_with_backup(backup, strategies) for uid, backup in backups.items()
        },
        weather=network_model or NetworkModel(),
    )
    for backup in backups.values():
        cluster.invariants.applied.model.backup = backup.snapshot
    return cluster


def replica_spec_with_backup(
    backup: Backup | None, strategies: tuple[str, ...] = STRATEGIES_WITH_MASTER
) -> ReplicaSpec:
    composed_class = compose(strategies)

    class Holder(composed_class):  # type: ignore[misc,valid-type]
        def __init__(self, **arguments: object) -> None:
            super().__init__(**arguments)
            self.backup = backup

    replica_class: type[BaseReplicatedValue] = Holder
    return ReplicaSpec(replica_class, Settings())


def all_have_restored(cluster: SimulatedCluster) -> bool:
    """Return whether all servers have at least reached the backup's state."""
    return min(current_link_numbers(cluster)) >= FIRST_LINK_AFTER_RESTORE


@pytest.mark.parametrize("uid", ["A", "B"])
@pytest.mark.parametrize("strategies", [STRATEGIES_WITHOUT_MASTER, STRATEGIES_WITH_MASTER])
def test_all_servers_begin_with_the_backup_of_one(uid: str, strategies: tuple[str, ...]) -> None:
    cluster = new_cluster({uid: backup_of("old")}, strategies=strategies)
    cluster.start()

    assert cluster.run_until(lambda: all_have_restored(cluster), limit_seconds=30.0)
    read = cluster.submit("C", ("GET", "key"))
    write = cluster.submit("A", ("SET", "key", "new"))
    cluster.run_for(5.0)

    assert result_of(read) in ("old", "new")
    assert chosen_link_number(write) >= FIRST_LINK_AFTER_RESTORE
    for server in cluster.live():
        replica = server.replica
        assert replica.snapshot.value == Map({"key": "new"})
        assert replica.snapshot.charter is not None
        assert replica.snapshot.charter.voters == ("A", "B", "C")
        assert replica.snapshot.charter.rules.sessions_max == 50
        assert replica.founding == cluster.servers["A"].replica.founding
        assert replica.founding is not None
        predecessor_chain_id = replica.founding.succeeds
        assert predecessor_chain_id == "old" != replica.chain_id
        assert replica.chain_id.startswith("old.")


def test_two_servers_with_backups_bootstrap_no_chain() -> None:
    cluster = new_cluster({"A": backup_of("one"), "C": backup_of("other")})
    cluster.start()

    cluster.run_for(30.0)

    assert current_link_numbers(cluster) == [0, 0, 0]
    wait_reasons = {event.fields["text"] for event in trace_events(cluster, "waiting", server="A")}
    assert "cannot start a chain, because C was given a backup, too: keep only one" in wait_reasons


def test_a_backup_does_not_replace_an_existing_chain() -> None:
    cluster = new_cluster({})
    cluster.start()
    write = cluster.submit("A", ("SET", "key", "newest"))
    assert cluster.run_until(lambda: write.answered, limit_seconds=30.0)
    cluster.crash("B")
    cluster.servers["B"].disk.wipe()
    cluster.equipment["B"] = replica_spec_with_backup(backup_of("old"))

    cluster.start("B")
    cluster.run_for(10.0)

    halted = cluster.servers["B"].halted
    assert halted is not None
    assert "has a chain already" in halted
    assert "remove B.backup" in halted
    read = cluster.submit("C", ("GET", "key"))
    cluster.run_for(5.0)
    assert result_of(read) == "newest"


@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(6))
def test_crashes_and_message_loss_during_a_restore_leave_one_chain(seed: int) -> None:
    network_model = NetworkModel(loss=0.2, duplication=0.1)
    cluster = new_cluster({"B": backup_of("old")}, seed=seed, network_model=network_model)
    cluster.start()

    for _ in range(4):
        cluster.run_for(cluster.rng.uniform(0.001, 0.8))
        uid = cluster.rng.choice("ABC")
        cluster.crash(uid)
        cluster.run_for(cluster.rng.uniform(0.0, 0.5))
        cluster.start(uid)

    assert cluster.run_until(lambda: all_have_restored(cluster), limit_seconds=60.0)
    read = cluster.submit("C", ("GET", "key"))
    assert cluster.run_until(lambda: read.answered, limit_seconds=30.0)
    assert result_of(read) == "old"


# --------------------------------------------------------------------------------- a single replica


def server_with_backup() -> ManualReplica:
    """Return a started server A that has a backup and an empty disk."""
    server = ManualReplica(compose(STRATEGIES_WITHOUT_MASTER), empty_disk=True)
    server.replica.backup = backup_of("old")
    server.start()
    return server


def receive_no_chain_report(server: ManualReplica, sender: PeerID, *, release: int) -> Outbox:
    """Let *sender* answer that it knows no chain."""
    message = IAmAt(
        asked_in=server.replica.birth,
        birth=f"birth-of-{sender}",
        newborn=True,
        may_have_voted_on=0,
        founders=(),
        founding=None,
        release=release,
    )
    return server.receive(message, sender=sender, chain_id="")


def test_a_server_with_a_backup_votes_for_no_other_servers_link_0() -> None:
    """A peer that heard from A before A had the backup may try to bootstrap an empty chain."""
    server = server_with_backup()

    outbox = server.receive(
        Prepare(proposal_id=ProposalID(2, "B")), sender="B", instance=0, chain_id=""
    )

    assert refusals(outbox) == ["this server founds the chain, with its backup"]


def test_a_restore_waits_for_servers_of_an_older_version() -> None:
    """An older server would take link 0 for the start of an empty chain."""
    server = server_with_backup()
    server.timeout(Timer.GRACE)
    receive_no_chain_report(server, "B", release=CURRENT_RELEASE)

    outbox = receive_no_chain_report(server, "C", release=CURRENT_RELEASE - 1)

    assert [event.text for event in events(outbox, EventKind.WAITING)] == [
        "cannot start a chain with servers of an older version: upgrade C"
    ]
    assert (
        sent_messages(receive_no_chain_report(server, "C", release=CURRENT_RELEASE), Prepare) != []
    )
