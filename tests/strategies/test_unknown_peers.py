"""
Tests of how a server treats peers that neither its configuration file nor its state lists.

Such a peer may be a newer member, or show that this server bootstrapped a second chain by mistake.
"""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CHAIN_ID,
    CLUSTER_CONFIG,
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    sent_messages,
    stored_state,
)
from tests.strategies.support import STRATEGIES_WITH_MASTER, STRATEGIES_WITHOUT_MASTER, result_of

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.links import Founding, Snapshot
from multipaxos.chain.messages import CURRENT_RELEASE, IAmAt, Sync, WhereAreYou
from multipaxos.composition import NON_TEXTBOOK_GROUP, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

TEXTBOOK = strategy_names(master=False, without=[NON_TEXTBOOK_GROUP])
EARLIER_LINK_0 = replace(LINK_0_WITHOUT_SETTINGS, chain_id="earlier")


def cluster_grown_from_a(strategies: tuple[str, ...]) -> SimulatedCluster:
    """Return an idle cluster that A bootstrapped alone, and that B and C then joined."""
    cluster = SimulatedCluster("ABC", founders="A", strategies=strategies)
    cluster.start()
    cluster.run_for(3)
    cluster.submit("A", ("SET", "100"))
    for uid in "BC":
        config = cluster.servers["A"].replica.snapshot.charter
        assert config is not None
        addresses = (f"{uid}:1", f"{uid}:2")
        # `since` is the link of the last membership change, and guards against concurrent changes.
        cluster.submit("A", ("MULTIPAXOS", "MEMBERS", "ADD", str(config.since), uid, *addresses))
        cluster.run_for(5)
    assert cluster.servers["A"].replica.voters == ("A", "B", "C")
    return cluster


def lose_disk(cluster: SimulatedCluster) -> None:
    """Start A without state, and with the configuration that lists only itself."""
    cluster.crash("A")
    cluster.servers["A"].disk.wipe()
    cluster.start("A")


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "strategies", [TEXTBOOK, STRATEGIES_WITHOUT_MASTER, STRATEGIES_WITH_MASTER]
)
def test_first_member_that_lost_its_disk_rejoins_the_grown_cluster(
    strategies: tuple[str, ...],
) -> None:
    cluster = cluster_grown_from_a(strategies)

    lose_disk(cluster)
    read = cluster.submit("A", ("GET",))
    cluster.run_for(8)

    assert result_of(read) == "100"
    assert cluster.servers["A"].replica.is_member


@pytest.mark.no_coverage
def test_first_member_that_hears_of_its_earlier_chain_too_late_halts() -> None:
    cluster = cluster_grown_from_a(STRATEGIES_WITHOUT_MASTER)
    # For a while there are two chains.
    cluster.invariants.on_violation = cluster.invariants.votes.on_violation = lambda _: None
    cluster.crash("B")
    cluster.crash("C")
    lose_disk(cluster)
    cluster.run_for(3)

    cluster.start("B")
    cluster.run_for(cluster.settings.rejoin_seconds + 0.1)

    assert "move its state file to a safe place" in (cluster.servers["A"].halted or "")
    assert cluster.servers["B"].halted is None


def test_second_chain_stays_stopped_after_a_restart() -> None:
    """Containers are restarted whatever their exit code, so the halt must be durable."""
    save = receive_report_from_d(member_of_chain(), "ADE").save
    assert save is not None

    server = ManualReplica(compose(STRATEGIES_WITHOUT_MASTER), servers="A", state=save.state)
    server.start()

    assert not server.replica.may_propose()
    server.replica.go_on_alone()
    assert server.replica.may_propose()


def member_of_chain(
    servers: str = "A", founding: Founding = LINK_0_WITHOUT_SETTINGS
) -> ManualReplica:
    """Return A, in a chain of *servers*."""
    members = tuple(member for member in CLUSTER_CONFIG.members if member.uid in servers)
    snapshot = Snapshot(charter=replace(CLUSTER_CONFIG, members=members))
    state = stored_state(instance=5, founding=founding, snapshot=snapshot)
    return ManualReplica(compose(TEXTBOOK), servers=servers, state=state)


def receive_report_from_d(
    server: ManualReplica, voters: str, founding: Founding = EARLIER_LINK_0
) -> Outbox:
    """Deliver a report from the unknown peer D about its chain and that chain's *voters*."""
    position_report = IAmAt(
        asked_in=server.replica.birth,
        birth="birth-of-D",
        newborn=False,
        may_have_voted_on=9,
        founders=(),
        founding=founding,
        voters=tuple(voters),
    )
    return server.receive(position_report, sender="D", instance=9, chain_id=founding.chain_id)


@pytest.mark.parametrize(
    "own_voters, peer_voters, halts",
    [
        ("A", "AD", True),
        ("AB", "ABDEF", True),
        ("A", "", True),  # An older version.
        ("ABC", "ABCD", False),  # D is left over.
        ("A", "AEF", False),  # D was removed.
        ("A", "DEF", False),  # A was removed, and put to another use.
    ],
)
def test_only_a_minority_of_an_unknown_peers_chain_halts(
    own_voters: str, peer_voters: str, halts: bool
) -> None:
    """One forgotten machine must not stop a new cluster."""
    assert (
        receive_report_from_d(member_of_chain(own_voters), peer_voters).halt is not None
    ) is halts


def test_after_a_recovery_the_predecessor_halts_and_not_the_successor() -> None:
    """Neither chain was bootstrapped by mistake, so neither server gives up its membership."""
    successor = member_of_chain(founding=replace(LINK_0_WITHOUT_SETTINGS, succeeds="earlier"))
    predecessor = member_of_chain()

    assert receive_report_from_d(successor, "ADE").halt is None
    outbox = receive_report_from_d(predecessor, "ADE", replace(EARLIER_LINK_0, succeeds=CHAIN_ID))
    assert "was given up" in (outbox.halt or "")
    assert predecessor.replica.is_member


def test_unknown_peer_is_probed_until_it_has_answered() -> None:
    """Two servers that do not know each other must not exchange probes forever."""
    server = member_of_chain()
    position_request = WhereAreYou(birth="birth-of-D", release=CURRENT_RELEASE)

    first = server.receive(position_request, sender="D", chain_id="earlier")
    receive_report_from_d(server, "DEF")
    second = server.receive(position_request, sender="D", chain_id="earlier")

    assert [len(sent_messages(outbox, WhereAreYou)) for outbox in (first, second)] == [1, 0]
    ((_, position_report),) = sent_messages(second, IAmAt)
    assert isinstance(position_report, IAmAt)
    assert position_report.voters == ("A",)


@pytest.mark.parametrize("chain_id", ["another", "later"])
def test_unknown_peer_is_probed_again_when_it_reports_another_chain(chain_id: str) -> None:
    server = member_of_chain()
    receive_report_from_d(server, "DEF")

    outbox = server.receive(WhereAreYou(birth="birth-of-D"), sender="D", chain_id=chain_id)

    assert len(sent_messages(outbox, WhereAreYou)) == 1


@pytest.mark.parametrize("link, asks", [(9, True), (5, False)])
def test_server_that_was_away_asks_a_member_added_since(link: int, asks: bool) -> None:
    """All the peers that the server knows may be gone."""
    server = member_of_chain("ABC")

    outbox = server.receive(WhereAreYou(birth="birth-of-D"), sender="D", instance=link)

    # A Sync reports the sender's position, so that a peer that is ahead helps it to catch up.
    assert sent_messages(outbox, Sync) == [("D", Sync(votes_from=0))] * asks


def test_a_member_that_hears_no_voter_asks_the_others_in_its_configuration() -> None:
    """The server may have been removed and added again, and know none of the current members."""
    config = replace(CLUSTER_CONFIG, members=CLUSTER_CONFIG.members[:2])
    server = ManualReplica(
        compose(TEXTBOOK), state=stored_state(snapshot=Snapshot(value=None, charter=config))
    )
    assert Timer.GREETING in server.start().timers

    outbox = server.timeout(Timer.GREETING)
    server.receive(Sync(votes_from=0), sender="B")
    later = server.timeout(Timer.GREETING)

    assert [(envelope.receiver, type(envelope.message)) for envelope in outbox.send] == [
        ("C", WhereAreYou)
    ]
    assert (later.send, Timer.GREETING in outbox.timers) == ((), True)
    assert Timer.GREETING not in later.timers


def test_a_former_member_keeps_probing_the_others_in_its_configuration() -> None:
    """The server may have been added again, and its list of voters may be out of date."""
    config = replace(CLUSTER_CONFIG, members=CLUSTER_CONFIG.members[1:2])
    server = ManualReplica(
        compose(TEXTBOOK), state=stored_state(snapshot=Snapshot(value=None, charter=config))
    )
    assert Timer.GREETING in server.start().timers

    server.receive(Sync(votes_from=0), sender="B")
    outbox = server.timeout(Timer.GREETING)

    assert [(envelope.receiver, type(envelope.message)) for envelope in outbox.send] == [
        ("C", WhereAreYou)
    ]
    assert Timer.GREETING in outbox.timers


def test_a_pending_member_joins_even_if_its_file_lists_only_a_former_member() -> None:
    """Only members report their chain to a new server, so its own requests get no reply."""
    cluster = SimulatedCluster("ABC", founders="A", founded=True)
    cluster.start("A", "B")

    for arguments in (("REPLACE", "A", "B", "B:1", "B:2"), ("ADD", "C", "C:1", "C:2")):
        assert cluster.charter is not None
        change = ("MULTIPAXOS", "MEMBERS", arguments[0], str(cluster.charter.since), *arguments[1:])
        cluster.submit(cluster.charter.voters[0], change)
        cluster.run_for(3)
    cluster.start("C")
    cluster.run_for(3)

    assert cluster.servers["C"].replica.voters == ("B", "C")
