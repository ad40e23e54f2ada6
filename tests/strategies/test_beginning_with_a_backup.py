"""A new chain begins with the backup of another: one server has it, and all must agree."""

from collections.abc import Mapping

import pytest
from immutables import Map
from tests.chain.support import Hand, events, refusals, sent
from tests.strategies.support import MASTER, PLAIN, instances, link_of_call, result_of, traced

from composable_paxos import PeerID, Prepare, ProposalID
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Backup, Snapshot
from multipaxos.chain.messages import RELEASE, IAmAt
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import NetworkModel
from multipaxos.instruments.simulation.servers.server import Equipment
from multipaxos.machines.dictionary import Dictionary

AT = 1
"""
Where the links go on. Real ones go on far above the old chain's; so the checkers, which count from
link 0, follow all the way.
"""


def backup_of(text: str, *, chain: str = "old") -> Backup:
    """Return a backup in which ``key`` holds *text*."""
    snapshot = Snapshot(value=Map({"key": text}), forgotten_before=AT, time=7)
    return Backup(chain_id=chain, instance=AT, sessions_max=50, snapshot=snapshot)


def new_cluster(
    backups: Mapping[PeerID, Backup],
    *,
    seed: int = 0,
    strategies: tuple[str, ...] = MASTER,
    weather: NetworkModel | None = None,
) -> SimulatedCluster:
    """Return three servers without memory, of which some have backups."""
    cluster = SimulatedCluster(
        seed=seed,
        strategies=strategies,
        machine=Dictionary(),
        equipment={uid: holder(backup, strategies) for uid, backup in backups.items()},
        weather=weather or NetworkModel(),
    )
    for backup in backups.values():
        cluster.invariants.applied.model.backup = backup.snapshot
    return cluster


def holder(backup: Backup | None, strategies: tuple[str, ...] = MASTER) -> Equipment:
    """Return what makes a server one that has *backup*."""
    woven = compose(strategies)

    class Holder(woven):  # type: ignore[misc,valid-type]
        def __init__(self, **arguments: object) -> None:
            super().__init__(**arguments)
            self.backup = backup

    made: type[BaseReplicatedValue] = Holder
    return Equipment(made, Settings())


def have_begun(cluster: SimulatedCluster) -> bool:
    """Tell whether all servers have the state of a backup, or more."""
    return min(instances(cluster)) >= AT


@pytest.mark.parametrize("uid", ["A", "B"])
@pytest.mark.parametrize("strategies", [PLAIN, MASTER])
def test_all_servers_begin_with_the_backup_of_one(uid: str, strategies: tuple[str, ...]) -> None:
    """Under a new name, far above the old links, with the old rules; then they go on as any."""
    cluster = new_cluster({uid: backup_of("old")}, strategies=strategies)
    cluster.start()

    assert cluster.run_until(lambda: have_begun(cluster), limit_seconds=30.0)
    read = cluster.submit("C", ("GET", "key"))
    write = cluster.submit("A", ("SET", "key", "new"))
    cluster.run_for(5.0)

    assert result_of(read) in ("old", "new")
    assert link_of_call(write) >= AT
    for server in cluster.live():
        replica = server.replica
        assert replica.snapshot.value == Map({"key": "new"})
        assert replica.snapshot.charter is not None
        assert replica.snapshot.charter.voters == ("A", "B", "C")
        assert replica.snapshot.charter.rules.sessions_max == 50
        assert replica.founding == cluster.servers["A"].replica.founding
        assert replica.founding is not None
        assert replica.founding.succeeds == "old" != replica.chain_id
        assert replica.chain_id.startswith("old.")


def test_two_servers_with_backups_found_no_chain() -> None:
    """Which of them counts, nobody could say; each waits, and tells why."""
    cluster = new_cluster({"A": backup_of("one"), "C": backup_of("other")})
    cluster.start()

    cluster.run_for(30.0)

    assert instances(cluster) == [0, 0, 0]
    told = {event.fields["text"] for event in traced(cluster, "waiting", server="A")}
    assert "founds no chain, for C was given a backup, too: leave one of them" in told


def test_a_backup_does_not_replace_an_existing_chain() -> None:
    """Whoever lost its state and is given a backup stops, and says what to do."""
    cluster = new_cluster({})
    cluster.start()
    kept = cluster.submit("A", ("SET", "key", "newest"))
    assert cluster.run_until(lambda: kept.answered, limit_seconds=30.0)
    cluster.crash("B")
    cluster.servers["B"].disk.wipe()
    cluster.equipment["B"] = holder(backup_of("old"))

    cluster.start("B")
    cluster.run_for(10.0)

    halted = cluster.servers["B"].halted
    assert halted is not None
    assert "has a chain already" in halted
    assert "remove B.backup" in halted
    read = cluster.submit("C", ("GET", "key"))
    cluster.run_for(5.0)
    assert result_of(read) == "newest"


@pytest.mark.uncounted
@pytest.mark.parametrize("seed", range(6))
def test_crashes_and_message_loss_during_a_restore_leave_one_chain(seed: int) -> None:
    """The founder dies at any time, and messages are lost: all have its backup in the end."""
    weather = NetworkModel(loss=0.2, duplication=0.1)
    cluster = new_cluster({"B": backup_of("old")}, seed=seed, weather=weather)
    cluster.start()

    for _ in range(4):
        cluster.run_for(cluster.rng.uniform(0.001, 0.8))
        uid = cluster.rng.choice("ABC")
        cluster.crash(uid)
        cluster.run_for(cluster.rng.uniform(0.0, 0.5))
        cluster.start(uid)

    assert cluster.run_until(lambda: have_begun(cluster), limit_seconds=60.0)
    read = cluster.submit("C", ("GET", "key"))
    assert cluster.run_until(lambda: read.answered, limit_seconds=30.0)
    assert result_of(read) == "old"


# ------------------------------------------------------------------------------------ one by one


def founder() -> Hand:
    """Return server A, which has a backup and no memory, and has asked the others."""
    hand = Hand(compose(PLAIN), memoryless=True)
    hand.value.backup = backup_of("old")
    hand.start()
    return hand


def tell(hand: Hand, sender: PeerID, *, release: int) -> Outbox:
    """Let *sender* answer that it knows no chain."""
    message = IAmAt(
        asked_in=hand.value.birth,
        birth=f"birth-of-{sender}",
        newborn=True,
        may_have_voted_on=0,
        founders=(),
        founding=None,
        release=release,
    )
    return hand.receive(message, sender=sender, chain_id="")


def test_a_founder_with_a_backup_votes_for_no_other() -> None:
    """Whoever heard of it before it was given the backup may want to found a chain without."""
    hand = founder()

    outbox = hand.receive(
        Prepare(proposal_id=ProposalID(2, "B")), sender="B", instance=0, chain_id=""
    )

    assert refusals(outbox) == ["this server founds the chain, with its backup"]


def test_a_restore_waits_for_servers_of_an_older_version() -> None:
    """It would take link 0 for a beginning without data."""
    hand = founder()
    hand.timeout(Timer.GRACE)
    tell(hand, "B", release=RELEASE)

    outbox = tell(hand, "C", release=RELEASE - 1)

    assert [event.text for event in events(outbox, EventKind.WAITING)] == [
        "founds no chain with servers of an older version: C"
    ]
    assert sent(tell(hand, "C", release=RELEASE), Prepare) != []
