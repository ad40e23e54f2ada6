"""
Defect 23 of the original: its limits.

It had fixed server names, no history and no reads, and it compared None with numbers.
"""

from pathlib import Path

import pytest
from tests.defects.support import MASTERLESS, WITH_MASTER, RecordingCluster, chosen_link

from composable_paxos import (
    LOWEST,
    AcceptorState,
    PaxosInstance,
    PeerID,
    Promise,
    ProposalID,
    Quorums,
)
from multipaxos.chain.effects import Save
from multipaxos.chain.links import (
    Chosen,
    DecidedLink,
    DurableState,
    Founding,
    NewMaster,
    Nothing,
    Updates,
)
from multipaxos.composition import compose
from multipaxos.configuration.config import ConfigError, load_config
from multipaxos.machines.register import Register
from multipaxos.runtime.storage import LogStorage

NAMES = ("north-1", "Z", "a_b", "7", "db-3", "eu", "us-west", "_", "the-ninth")


@pytest.mark.slow
@pytest.mark.parametrize("size", range(1, 10))
@pytest.mark.parametrize("strategies", [MASTERLESS, WITH_MASTER], ids=["plain", "master"])
def test_one_to_nine_servers_of_any_names_agree(strategies: tuple[str, ...], size: int) -> None:
    servers: tuple[PeerID, ...] = NAMES[:size]
    cluster = RecordingCluster(servers, replica_class=compose(strategies), founded=False)
    cluster.start()
    first = cluster.write(servers[-1], "x")
    minority = servers[: (size - 1) // 2]
    for uid in minority:
        cluster.crash(uid)

    second = cluster.write(servers[-1], "y")
    cluster.start()
    cluster.run_for(20)

    assert 1 <= chosen_link(first) < chosen_link(second)
    assert {cluster.value_on_disk(uid) for uid in servers} == {"y"}


def test_servers_come_from_a_config_file(tmp_path: Path) -> None:
    path = tmp_path / "cluster.toml"
    tables = [
        f'[servers.{name}]\npeer = "10.0.0.{n}:7101"\nclient = "10.0.0.{n}:7001"'
        for n, name in enumerate(NAMES, start=1)
    ]
    path.write_text("\n".join(['cluster = "main"', *tables]))

    config = load_config(path)

    assert config.membership("eu").servers == NAMES
    assert str(config.server("7").peer) == "10.0.0.4:7101"
    path.write_text('cluster = "main"')
    with pytest.raises(ConfigError, match="1 to 9 servers"):
        load_config(path)


@pytest.mark.parametrize("strategies", [MASTERLESS, WITH_MASTER], ids=["plain", "master"])
def test_any_server_answers_reads(strategies: tuple[str, ...]) -> None:
    cluster = RecordingCluster(replica_class=compose(strategies))
    cluster.start()
    cluster.run_for(3)
    seen = []

    for uid, value in zip("ABC", ("1", "2", "3"), strict=True):
        cluster.write(uid, value)
        seen += [cluster.read(reader) for reader in cluster.uids]

    assert seen == ["1"] * 3 + ["2"] * 3 + ["3"] * 3


def test_a_read_before_any_write_finds_nothing() -> None:
    cluster = RecordingCluster()
    cluster.start()

    read = cluster.submit("B", ("GET",))  # Without a key, GET reads the single replicated value.
    cluster.wait_for(read)

    assert read.outcome == Chosen(link=1, result=None)


def test_each_server_keeps_the_history() -> None:
    cluster = RecordingCluster(replica_class=compose(WITH_MASTER), founded=False)
    cluster.start()
    cluster.run_for(5)
    for value in ("1", "2", "3"):
        cluster.write("A", value)
    cluster.run_for(1)

    histories = [cluster.servers[uid].disk.history for uid in cluster.uids]

    for uid, history in zip(cluster.uids, histories, strict=True):
        assert [d.number for d in history] == list(range(cluster.link_in_progress(uid)))
        assert cluster.written_values(uid) == ["1", "2", "3"]
        assert isinstance(history[0].link, Founding)
        assert all(isinstance(d.link, Updates | NewMaster) for d in history[1:])
    assert histories[0] == histories[1] == histories[2]


def test_the_history_is_on_the_disk(tmp_path: Path) -> None:
    def open_storage() -> LogStorage:
        return LogStorage(
            tmp_path, cluster="main", uid="A", machine=Register(), sessions_max=9, history_max=3
        )

    links = [DecidedLink(number=number, link=Nothing()) for number in range(5)]
    storage = open_storage()
    for link in links:
        state = DurableState(birth="b", instance=link.number + 1)
        storage.save(Save(state=state, decided=(link,)))
    storage.close()

    reopened = open_storage()

    assert reopened.history(10) == links[2:]
    assert reopened.history(1) == links[4:]
    reopened.close()


def test_nothing_accepted_is_below_every_acceptance() -> None:
    """The original used None for "nothing accepted", and failed when comparing it with a number."""
    nothing = LOWEST
    low = ProposalID(1, "A")
    high = ProposalID(2, "C")
    for reports in ((nothing, low, high), (high, nothing, low), (low, high, nothing)):
        proposer = PaxosInstance("A", Quorums.majority("ABCDE"), AcceptorState(), lowest_number=2)
        proposer.propose_value("mine")
        round_id = proposer.prepare().proposal_id
        accept = None
        for acceptor, accepted_id in zip("BCD", reports, strict=True):
            accept = proposer.receive_promise(
                Promise(
                    acceptor=acceptor,
                    proposal_id=round_id,
                    accepted_id=accepted_id,
                    accepted_value=None if accepted_id == LOWEST else str(accepted_id),
                )
            )

        assert accept is not None
        assert accept.value == "2.C"  # str(high)


def test_none_cannot_be_proposed() -> None:
    proposer = PaxosInstance("A", Quorums.majority("ABC"), AcceptorState())

    with pytest.raises(ValueError, match="cannot be proposed"):
        proposer.propose_value(None)
