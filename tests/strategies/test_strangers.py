"""Strangers: a server hears members that its configuration and its state do not name."""

from dataclasses import replace

import pytest
from tests.chain.support import CHAIN, CHARTER, FOUNDING, Hand, sent, stored
from tests.strategies.support import MASTER, PLAIN, result_of

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.links import Founding, Snapshot
from multipaxos.chain.messages import RELEASE, IAmAt, Sync, WhereAreYou
from multipaxos.composition import SHORTCUTS, compose, strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

TEXTBOOK = strategy_names(master=False, without=[SHORTCUTS])
EARLIER = replace(FOUNDING, chain_id="earlier")


def grown(strategies: tuple[str, ...]) -> SimulatedCluster:
    """Return an idle cluster that A founded alone, and that B and C have joined since."""
    cluster = SimulatedCluster("ABC", founders="A", strategies=strategies)
    cluster.start()
    cluster.run_for(3)
    cluster.submit("A", ("SET", "100"))
    for uid in "BC":
        charter = cluster.servers["A"].replica.snapshot.charter
        assert charter is not None
        where = (f"{uid}:1", f"{uid}:2")
        cluster.submit("A", ("MULTIPAXOS", "MEMBERS", "ADD", str(charter.since), uid, *where))
        cluster.run_for(5)
    assert cluster.servers["A"].replica.voters == ("A", "B", "C")
    return cluster


def lose_disk(cluster: SimulatedCluster) -> None:
    """Start A without state, and with the configuration that lists only itself."""
    cluster.crash("A")
    cluster.servers["A"].disk.wipe()
    cluster.start("A")


@pytest.mark.uncounted
@pytest.mark.parametrize("strategies", [TEXTBOOK, PLAIN, MASTER])
def test_founder_that_lost_its_disk_rejoins_the_grown_cluster(strategies: tuple[str, ...]) -> None:
    """Even if the others have nothing to decide."""
    cluster = grown(strategies)

    lose_disk(cluster)
    read = cluster.submit("A", ("GET",))
    cluster.run_for(8)

    assert result_of(read) == "100"
    assert cluster.servers["A"].replica.is_member


@pytest.mark.uncounted
def test_founder_that_hears_of_its_earlier_chain_too_late_halts() -> None:
    """The others were down when it started. They go on, with the data."""
    cluster = grown(PLAIN)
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
    """Containers are restarted whatever their exit code. Only an operator can revive it."""
    save = report(founded(), "ADE").save
    assert save is not None

    hand = Hand(compose(PLAIN), servers="A", state=save.state)
    hand.start()

    assert not hand.value.may_propose()
    hand.value.go_on_alone()
    assert hand.value.may_propose()


def founded(servers: str = "A", founding: Founding = FOUNDING) -> Hand:
    """Return A, in a chain of *servers*."""
    members = tuple(member for member in CHARTER.members if member.uid in servers)
    snapshot = Snapshot(charter=replace(CHARTER, members=members))
    state = stored(instance=5, founding=founding, snapshot=snapshot)
    return Hand(compose(TEXTBOOK), servers=servers, state=state)


def report(hand: Hand, voters: str, founding: Founding = EARLIER) -> Outbox:
    """Let the stranger D tell of its chain and its *voters*."""
    at = IAmAt(
        asked_in=hand.value.birth,
        birth="birth-of-D",
        newborn=False,
        may_have_voted_on=9,
        founders=(),
        founding=founding,
        voters=tuple(voters),
    )
    return hand.receive(at, sender="D", instance=9, chain_id=founding.chain_id)


@pytest.mark.parametrize(
    "ours, theirs, halts",
    [
        ("A", "AD", True),
        ("AB", "ABDEF", True),
        ("A", "", True),  # An older version.
        ("ABC", "ABCD", False),  # D is left over.
        ("A", "AEF", False),  # D was removed.
        ("A", "DEF", False),  # A was removed, and put to another use.
    ],
)
def test_only_a_minority_of_the_strangers_chain_halts(ours: str, theirs: str, halts: bool) -> None:
    """One forgotten machine must not stop a new cluster."""
    assert (report(founded(ours), theirs).halt is not None) is halts


def test_after_a_recovery_the_predecessor_halts_and_not_the_successor() -> None:
    """Neither was founded by mistake, so neither gives up its votes."""
    successor, predecessor = founded(founding=replace(FOUNDING, succeeds="earlier")), founded()

    assert report(successor, "ADE").halt is None
    assert "was given up" in (
        report(predecessor, "ADE", replace(EARLIER, succeeds=CHAIN)).halt or ""
    )
    assert predecessor.value.is_member


def test_stranger_is_asked_until_it_has_answered() -> None:
    """Two strangers to each other must not trade questions for ever."""
    hand = founded()
    greeting = WhereAreYou(birth="birth-of-D", release=RELEASE)

    first = hand.receive(greeting, sender="D", chain_id="earlier")
    report(hand, "DEF")
    second = hand.receive(greeting, sender="D", chain_id="earlier")

    assert [len(sent(outbox, WhereAreYou)) for outbox in (first, second)] == [1, 0]
    ((_, at),) = sent(second, IAmAt)
    assert isinstance(at, IAmAt)
    assert at.voters == ("A",)


@pytest.mark.parametrize("chain_id", ["another", "later"])
def test_stranger_is_asked_again_when_it_keeps_another_chain(chain_id: str) -> None:
    """Its earlier answer says nothing about that one."""
    hand = founded()
    report(hand, "DEF")

    outbox = hand.receive(WhereAreYou(birth="birth-of-D"), sender="D", chain_id=chain_id)

    assert len(sent(outbox, WhereAreYou)) == 1


@pytest.mark.parametrize("link, asks", [(9, True), (5, False)])
def test_server_that_was_away_asks_a_member_added_since(link: int, asks: bool) -> None:
    """All the peers that it knows may be gone."""
    hand = founded("ABC")

    outbox = hand.receive(WhereAreYou(birth="birth-of-D"), sender="D", instance=link)

    assert sent(outbox, Sync) == [("D", Sync(votes_from=0))] * asks


def test_a_member_that_hears_no_voter_asks_the_others_in_its_configuration() -> None:
    """It may have been removed and added again, and know none of today's members."""
    charter = replace(CHARTER, members=CHARTER.members[:2])
    hand = Hand(compose(TEXTBOOK), state=stored(snapshot=Snapshot(value=None, charter=charter)))
    assert Timer.GREETING in hand.start().timers

    asking = hand.timeout(Timer.GREETING)
    hand.receive(Sync(votes_from=0), sender="B")
    later = hand.timeout(Timer.GREETING)

    assert [(one.receiver, type(one.message)) for one in asking.send] == [("C", WhereAreYou)]
    assert (later.send, Timer.GREETING in asking.timers) == ((), True)
    assert Timer.GREETING not in later.timers


def test_a_former_member_goes_on_asking_the_others_in_its_configuration() -> None:
    """It may have been added again, and the voters that it knows may have moved or be stale."""
    charter = replace(CHARTER, members=CHARTER.members[1:2])
    hand = Hand(compose(TEXTBOOK), state=stored(snapshot=Snapshot(value=None, charter=charter)))
    assert Timer.GREETING in hand.start().timers

    hand.receive(Sync(votes_from=0), sender="B")
    asking = hand.timeout(Timer.GREETING)

    assert [(one.receiver, type(one.message)) for one in asking.send] == [("C", WhereAreYou)]
    assert Timer.GREETING in asking.timers


def test_an_expected_member_whose_file_names_only_a_former_one_is_greeted() -> None:
    """Only members tell a newcomer about their chain, so nobody would answer it."""
    cluster = SimulatedCluster("ABC", founders="A", founded=True)
    cluster.start("A", "B")

    for words in (("REPLACE", "A", "B", "B:1", "B:2"), ("ADD", "C", "C:1", "C:2")):
        assert cluster.charter is not None
        change = ("MULTIPAXOS", "MEMBERS", words[0], str(cluster.charter.since), *words[1:])
        cluster.submit(cluster.charter.voters[0], change)
        cluster.run_for(3)
    cluster.start("C")
    cluster.run_for(3)

    assert cluster.servers["C"].replica.voters == ("B", "C")
