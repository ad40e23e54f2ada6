"""Vouching: a server with an older copy of its state finds out that it has forgotten votes."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CHAIN,
    CHARTER,
    FOUNDING,
    LOWEST_B,
    Hand,
    events,
    link_of,
    refusals,
    sent,
    stored,
    timers,
    write,
)
from tests.strategies.support import PLAIN, others, result_of, running_with_master, traced

from composable_paxos import LOWEST, Accept, Accepted, AcceptorState, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox, Save, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import NewMaster, Snapshot
from multipaxos.chain.messages import RELEASE, CatchUp, Forward, IAmAt, Sync, WhereAreYou
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.machines.charter import Member
from multipaxos.strategies.vouching import UNSAVED_LINKS, Vouching

VOUCHING = compose(("vouching", "rejoin"))
VOTED = AcceptorState(promised_id=LOWEST_B)


def restarted() -> Hand:
    """Return a member that has just started again, at link 5, where it had promised 2.B."""
    state = stored(instance=5, acceptor=VOTED, snapshot=Snapshot(charter=CHARTER))
    return Hand(VOUCHING, state=state)


def tell(
    hand: Hand,
    sender: str,
    heard: tuple[int, ProposalID] | None,
    chain_id: str = CHAIN,
    release: int = RELEASE,
) -> Outbox:
    """Let *sender* say which vote of this server it has heard of."""
    message = IAmAt(
        asked_in=hand.value.birth,
        birth=f"birth-of-{sender}",
        newborn=False,
        may_have_voted_on=5,
        founders=(),
        founding=FOUNDING,
        release=release,
        heard=heard,
    )
    return hand.receive(message, sender=sender, chain_id=chain_id)


def test_a_restarted_server_votes_once_its_peers_have_vouched() -> None:
    """All of them; after a while a quorum with itself, which is needed to decide anything."""
    hand = restarted()
    question = WhereAreYou(birth="birth-of-A", release=RELEASE)

    assert sent(hand.start(), WhereAreYou) == [("B", question), ("C", question)]
    assert refusals(hand.receive(Prepare(proposal_id=ProposalID(3, "B")))) == [
        "the others are still to say whether this state is new"
    ]
    tell(hand, "C", None)
    assert refusals(hand.receive(Prepare(proposal_id=ProposalID(3, "B")))) != []

    hand.timeout(Timer.VOUCH)

    assert sent(hand.receive(Prepare(proposal_id=ProposalID(3, "B"))), Promise) != []


def test_a_restarted_server_asks_until_its_peers_vouch() -> None:
    """Questions and answers may be lost."""
    hand = restarted()
    hand.start()

    again = hand.timeout(Timer.VOUCH)
    tell(hand, "B", None)

    assert len(sent(again, WhereAreYou)) == 2
    assert timers(again) == {Timer.VOUCH: 0.5}
    assert sent(hand.timeout(Timer.VOUCH)) == []


def test_a_catch_up_that_ends_the_wait_begins_no_round_against_a_lease() -> None:
    """The lease would keep the server from promising its own number, so it could use it twice."""
    four = replace(CHARTER, members=(*CHARTER.members, Member(uid="D", birth="birth-of-D")))
    state = stored(instance=5, snapshot=Snapshot(charter=four))
    hand = Hand(compose(strategy_names(master=False)), state=state)
    hand.start()
    hand.write("x")
    tell(hand, "B", None)
    tell(hand, "C", None)
    master = NewMaster(uid="B", lease_seconds=1.0, bid="b")

    outbox = hand.catch_up(9, Snapshot(charter=replace(CHARTER, since=7), master=master))

    assert not vars(hand.value)["waits"]
    assert not sent(outbox, Prepare)


def test_a_server_removed_while_down_keeps_looking_for_its_chain() -> None:
    """The others vouch for its memory; it is no member all the same."""
    hand = restarted()
    hand.start()
    removal = replace(write("x"), command=("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "A"))
    hand.decide(link_of(removal))

    tell(hand, "B", None)
    outbox = tell(hand, "C", None)

    assert Timer.REJOIN not in timers(outbox)
    assert not hand.value.may_propose()


@pytest.mark.parametrize(
    "heard", [None, (4, ProposalID(9, "C")), (5, LOWEST_B)], ids=["nothing", "earlier", "the same"]
)
def test_remembered_votes_do_not_start_a_new_life(
    heard: tuple[int, ProposalID] | None,
) -> None:
    """It has saved them before anybody heard of them."""
    hand = restarted()
    hand.start()

    tell(hand, "B", heard)
    tell(hand, "C", None)

    assert hand.value.birth == "birth-of-A"
    assert hand.value.may_propose()


@pytest.mark.parametrize("heard", [(5, ProposalID(3, "C")), (9, LOWEST_B)], ids=["number", "link"])
def test_a_later_vote_shows_that_the_state_is_an_older_copy(heard: tuple[int, ProposalID]) -> None:
    """It is as good as lost: a new life begins, which is to be named."""
    hand = restarted()
    hand.start()

    outbox = tell(hand, "B", heard)

    (event,) = events(outbox, EventKind.FORGOT)
    assert event.text == f"its state is an older copy: B knows of its vote on link {heard[0]}"
    assert outbox.save is not None
    assert outbox.save.state.birth != "birth-of-A"
    assert outbox.save.state.acceptor == AcceptorState()
    assert len(sent(outbox, Forward)) == 2
    assert not hand.value.may_propose()


def caught_up() -> Hand:
    """Return a member that restarted at link 5, and has reached link 200 before any answer came."""
    hand = Hand(compose(("vouching", "rejoin", "sync")), state=restarted().state)
    hand.start()
    hand.catch_up(200, Snapshot(charter=CHARTER))
    return hand


def test_a_peer_learns_nothing_of_a_catch_up_before_it_has_answered() -> None:
    """It would infer votes from the new position, and its answer would prove nothing."""
    hand = caught_up()
    tell(hand, "C", None)

    told = [
        *hand.receive(Sync(votes_from=0), sender="B", instance=9).send,
        *hand.receive(WhereAreYou(birth="b", release=RELEASE), sender="B").send,
        *hand.receive(Sync(votes_from=0), sender="C", instance=9).send,
    ]

    assert [(each.receiver, type(each.message), each.instance) for each in told] == [
        ("B", WhereAreYou, 5),
        ("B", IAmAt, 5),
        ("C", CatchUp, 200),
    ]


@pytest.mark.parametrize("link", [6, 200 - UNSAVED_LINKS], ids=["its last Accept", "its position"])
@pytest.mark.parametrize("is_first", [True, False])
def test_an_inferred_vote_is_evidence_only_in_a_peers_first_answer(
    link: int, is_first: bool
) -> None:
    """Afterwards the peer hears of the new position, and may infer the vote from that."""
    hand = caught_up()
    if not is_first:
        tell(hand, "B", None)
    hand.receive(Sync(votes_from=0), sender="B", instance=9)

    tell(hand, "B", (link, ProposalID(1, "A")))

    assert hand.value.is_member is not is_first


def test_a_forgotten_round_of_its_own_is_evidence_in_any_answer() -> None:
    """An ordinary number is saved before it is sent, so no peer has merely inferred it."""
    hand = caught_up()
    tell(hand, "B", None)

    tell(hand, "B", (5, ProposalID(3, "A")))

    assert not hand.value.is_member


def test_peer_that_knows_the_chain_cannot_vouch_for_a_founder_that_does_not() -> None:
    """The server has only voted on link 0, and the peer knows what became of it."""
    hand = Hand(VOUCHING, state=stored(instance=0, founding=None))
    hand.start()

    tell(hand, "B", None)

    assert isinstance(hand.value, Vouching)
    assert not hand.value.vouched


def test_an_answer_that_cannot_report_votes_confirms_nothing() -> None:
    """A peer leaves them out if the question named no release, as a user's strategy may ask."""
    hand = restarted()
    hand.start()

    tell(hand, "B", None, release=0)
    tell(hand, "C", None, release=0)

    assert not hand.value.may_propose()


def test_votes_in_another_chain_are_no_evidence() -> None:
    """They were cast by another life under the same name."""
    hand = restarted()
    hand.start()

    tell(hand, "B", (9, LOWEST_B), chain_id="chain-2")

    assert hand.value.is_member


@pytest.mark.parametrize("master", [False, True])
def test_intact_server_that_was_far_behind_keeps_its_vote(master: bool) -> None:
    """A catches up from B while it waits for C, which is gone. A and B are a majority."""
    cluster = SimulatedCluster(strategies=strategy_names(master=master), founded=True)
    cluster.start()
    cluster.run_for(2)
    cluster.crash("A")
    for number in range(UNSAVED_LINKS + 10):
        call = cluster.submit("B", ("SET", str(number)))
        assert cluster.run_until(lambda: call.answered, limit_seconds=10)  # noqa: B023 - used at once
    cluster.run_for(1)
    cluster.crash("B")
    cluster.crash("C")
    cluster.start("A")
    cluster.run_for(1.1)
    cluster.start("B")

    call = cluster.submit("B", ("SET", "again"))
    cluster.run_for(10)

    assert traced(cluster, "forgot") == []
    assert result_of(call) is True


@pytest.mark.parametrize("is_told_first", [True, False])
@pytest.mark.parametrize("link, stays", [(7, True), (10, False)], ids=["earlier life", "this life"])
def test_only_votes_after_its_admission_count_against_a_life(
    link: int, stays: bool, is_told_first: bool
) -> None:
    """Link 9 admitted it, and it restarted before it had saved that."""
    a, *others = CHARTER.members
    before = replace(CHARTER, members=(replace(a, birth="earlier"), *others))
    after = replace(CHARTER, members=(replace(a, birth="new"), *others), since=9)
    state = stored(birth="new", instance=5, snapshot=Snapshot(charter=before))
    hand = Hand(compose(("vouching", "rejoin", "sync")), state=state)
    hand.start()

    if is_told_first:
        tell(hand, "B", (link, LOWEST_B))
    hand.catch_up(10, Snapshot(charter=after))
    tell(hand, "C", None if is_told_first else (link, LOWEST_B))

    assert hand.value.is_member is stays


def test_a_copy_from_before_the_admission_is_detected() -> None:
    """It learns the links since then, one of which names the life whose votes it forgot."""
    a, *others = CHARTER.members
    charter = replace(CHARTER, members=(replace(a, birth=""), *others))
    hand = Hand(VOUCHING, state=stored(instance=5, snapshot=Snapshot(charter=charter)))
    hand.start()

    tell(hand, "B", (9, LOWEST_B))

    assert hand.state.birth != "birth-of-A"


def test_catching_up_does_not_hide_forgotten_votes() -> None:
    """A catch-up may come before the answers, and lead past the votes that they tell of."""
    hand = restarted()
    hand.start()
    hand.value.install(9, FOUNDING, Snapshot(charter=CHARTER))

    tell(hand, "B", (7, LOWEST_B))

    assert hand.state.birth != "birth-of-A"


def test_a_server_remembers_its_peers_newest_votes() -> None:
    """The newest of each; also one that comes when its link is closed."""
    hand = Hand(VOUCHING)
    promise = Promise(
        acceptor="B", proposal_id=ProposalID(4, "A"), accepted_id=LOWEST, accepted_value=None
    )
    late = Accepted(acceptor="C", proposal_id=LOWEST_B, value=None)

    hand.receive(promise, sender="B")
    hand.receive(late, sender="C")
    hand.decide(link_of(write("x")), proposal_id=ProposalID(4, "A"), acceptors="AB")
    hand.receive(late, sender="C", instance=1)
    hand.receive(promise, sender="B", instance=0)

    assert hand.value.newest_vote_of("B") == (1, ProposalID(4, "A"))
    assert hand.value.newest_vote_of("C") == (1, LOWEST_B)
    assert hand.value.newest_vote_of("A") is None
    ((_, answer),) = sent(hand.receive(WhereAreYou(birth="b", release=RELEASE)), IAmAt)
    assert isinstance(answer, IAmAt)
    assert answer.heard == (1, ProposalID(4, "A"))


def test_an_accept_followed_by_a_later_link_implies_a_vote() -> None:
    """Its own vote is saved while the request is under way; one that starts again may lack it."""
    known = []
    for starts_again in (False, True):
        hand = Hand(VOUCHING)
        hand.receive(Accept(proposal_id=LOWEST_B, value=link_of(write("x"))))
        known.append(hand.value.newest_vote_of("B"))
        if starts_again:
            hand.receive(WhereAreYou(birth="b", release=RELEASE))
        hand.receive(Sync(votes_from=0), instance=2)
        known.append(hand.value.newest_vote_of("B"))

    assert known == [None, (1, LOWEST_B), None, None]


def test_an_older_copy_of_a_disk_costs_no_acknowledged_write() -> None:
    """The others know of the votes that it has forgotten, or of what they decided."""
    cluster = SimulatedCluster(strategies=PLAIN, founded=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    disk = cluster.servers["C"].disk
    older = disk.state
    for value in "yz":
        cluster.submit("A", ("SET", value))
        cluster.run_for(1.0)
    cluster.crash("C")
    cluster.wipe("C")
    assert older is not None
    storage = disk.open()
    storage.save(Save(state=older))
    storage.close()
    cluster.start("C")
    cluster.run_for(2.0)

    cluster.crash("A")
    read = cluster.submit("C", ("GET",))
    cluster.run_for(5.0)
    assert result_of(read) == "z"


# ------------------------------------------------------------------------- links instead of votes


def written(cluster: SimulatedCluster, count: int) -> None:
    """Have *count* links decided, one after the other."""
    for _ in range(count):
        (uid, *_) = cluster.trusting() or ("A",)
        call = cluster.submit(uid, ("SET", "x"))
        assert cluster.run_until(lambda call=call: call.answered, limit_seconds=30.0)  # type: ignore[misc]


def restored_while_the_master_is_away() -> tuple[SimulatedCluster, str]:
    """Put an older copy back where only the master has heard votes, and the master is dead."""
    cluster, master = running_with_master()
    written(cluster, 5)
    restored, witness = others(cluster, master)
    copy = cluster.servers[restored].disk.state
    assert copy is not None
    written(cluster, UNSAVED_LINKS + 10)
    cluster.run_for(5.0)
    cluster.crash(restored)
    cluster.crash(master)
    cluster.put_back(restored, copy)
    # What the witness knows are links, not votes.
    heard = cluster.servers[witness].replica.newest_vote_of(restored)
    assert heard is None or heard[1] == ProposalID(1, restored)

    cluster.start(restored)
    cluster.run_for(3.0)

    return cluster, restored


def test_an_older_copy_is_detected_from_link_numbers_alone() -> None:
    """The votes went to the master alone. The third server knows how far the restored one was."""
    cluster, restored = restored_while_the_master_is_away()

    (forgot,) = traced(cluster, "forgot", server=restored)
    assert "older copy" in str(forgot.fields["text"])
    # With a majority's memory the cluster goes on, and admits the restored server again.
    cluster.start()
    written(cluster, 1)


def test_without_vouching_an_older_copy_would_vote_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """The planted mistake: nobody heeds at which links the others say that they are."""
    monkeypatch.setattr("multipaxos.strategies.vouching.UNSAVED_LINKS", 10**9)

    cluster, restored = restored_while_the_master_is_away()

    assert not traced(cluster, "forgot", server=restored)
    replica = cluster.servers[restored].replica
    assert isinstance(replica, Vouching)
    assert replica.is_member
    assert not replica.waits


def crash_under_load() -> None:
    """Kill servers again and again while links are decided; none may take its disk for old."""
    cluster, _ = running_with_master()
    for _ in range(12):
        written(cluster, cluster.rng.randrange(1, 25))
        uid = cluster.rng.choice(cluster.uids)
        cluster.crash(uid)
        cluster.run_for(cluster.rng.uniform(0.0, 0.3))
        cluster.start(uid)
        cluster.run_for(2.5)
    assert traced(cluster, "forgot") == []


def test_a_crash_is_not_mistaken_for_an_older_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has not saved a few links. Without an allowance for them, there would be false alarms."""
    crash_under_load()

    monkeypatch.setattr("multipaxos.strategies.vouching.UNSAVED_LINKS", 0)

    # It forgets for nothing what it has promised: where that was in the present link, I3 says so.
    with pytest.raises((AssertionError, InvariantViolation), match=r"forgot|PromiseKept"):
        crash_under_load()


def test_the_operator_is_warned_about_an_older_copy() -> None:
    """On standard error, whether it prints its traffic or not."""
    hand = restarted()
    hand.start()

    outbox = tell(hand, "B", (90, ProposalID(1, "A")))

    assert outbox.warning is not None
    assert "B saw it at link 90, and the copy is of link 5" in outbox.warning
    assert "start it without state" in outbox.warning


def test_a_server_that_was_never_a_member_gets_no_warning() -> None:
    """What is known of its name is an earlier life's: nobody has put anything back."""
    state = stored(birth="newcomer", instance=5, snapshot=Snapshot(charter=CHARTER))
    hand = Hand(VOUCHING, state=state)
    hand.start()

    outbox = tell(hand, "B", (90, ProposalID(1, "A")))

    assert hand.value.birth == "newcomer"
    assert outbox.warning is None


def test_recovery_clears_the_remembered_votes() -> None:
    """They come back without memory, to a chain that may lack links that they had."""
    hand = Hand(
        compose(strategy_names(master=True)), state=stored(snapshot=Snapshot(charter=CHARTER))
    )
    hand.receive(Sync(votes_from=0), sender="B", instance=500)
    assert hand.value.newest_vote_of("B") == (500 - UNSAVED_LINKS, ProposalID(1, "B"))

    hand.value.go_on_alone()

    assert hand.value.newest_vote_of("B") is None
