"""The invariant checkers detect violations in hand-written saves, messages and replies."""

from collections.abc import Collection
from dataclasses import dataclass, replace

import pytest

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Prepare,
    Promise,
    ProposalID,
    Quorums,
)
from multipaxos.chain.effects import Answer, Outbox, Save
from multipaxos.chain.links import (
    Chosen,
    DecidedLink,
    DurableState,
    Founding,
    NewMaster,
    Nothing,
    RequestID,
    Session,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.invariants.cluster import Invariants, ServerCheck
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.vote_records import ChosenLink
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import Register
from multipaxos.machines.requests import RESULT_CHARACTERS_MAX
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE

BOOTSTRAP_LINK = Founding(chain_id="c", machine_kind="register", founders=())
AT_LINK_1 = DurableState(birth="b", founding=BOOTSTRAP_LINK, instance=1)


def write_link(value: str, *, request: str = "r") -> Updates:
    """Return a link that sets the single value of a ``Register`` state machine."""
    update = Update(request_id=RequestID(request, 1), command=("SET", value), since=1)
    return Updates(updates=(update,))


X = write_link("x", request="rx")
Y = write_link("y", request="ry")
TWO_A = ProposalID(2, "A")
TWO_B = ProposalID(2, "B")
THREE_C = ProposalID(3, "C")


@dataclass
class Disk:
    """A server's durable state. *life* counts how often the disk was wiped."""

    state: DurableState | None
    life: int = 0


class CheckedCluster:
    """Invariant checkers over the fake disks of *servers*, which start at link 1."""

    def __init__(
        self,
        servers: str = "ABC",
        quorums: Quorums | None = None,
        machine: StateMachine | None = None,
    ) -> None:
        self.disks = {uid: Disk(AT_LINK_1) for uid in servers}
        self.chosen: list[ChosenLink] = []
        self.invariants = Invariants(
            self.disks, machine=machine or Register(), sessions_max=2, on_chosen=self.chosen.append
        )
        self.invariants.take_as_chosen(0, BOOTSTRAP_LINK)
        self.checks = {uid: self.invariants.observer(uid, quorums) for uid in servers}

    def save(
        self, uid: str, acceptor: AcceptorState | None = None, **changes: object
    ) -> ServerCheck:
        """Let *uid* save its state with these changes, and return its checker."""
        state = self.disks[uid].state
        assert state is not None
        decided = changes.pop("decided", ())
        assert isinstance(decided, tuple)
        if acceptor is not None:
            changes["acceptor"] = acceptor
        state = replace(state, **changes)  # type: ignore[arg-type]
        self.disks[uid].state = state
        self.checks[uid].saved(Outbox(save=Save(state=state, decided=decided)))
        return self.checks[uid]

    def promise(self, uid: str, proposal_id: ProposalID, *, is_delivered: bool = True) -> None:
        """Let *uid* promise, and its promise reach the proposer."""
        state = self.disks[uid].state
        assert state is not None
        self.save(uid, replace(state.acceptor, promised_id=proposal_id))
        message = Promise(
            acceptor=uid, proposal_id=proposal_id, accepted_id=LOWEST, accepted_value=None
        )
        if is_delivered:
            self.checks[proposal_id.uid].delivered(make_envelope(uid, message))

    def wipe_disk(self, uid: str) -> None:
        """Erase the disk of *uid*, and restart it."""
        self.disks[uid] = Disk(None, self.disks[uid].life + 1)
        self.invariants.disks = self.disks
        self.checks[uid] = self.invariants.observer(uid)
        self.disks[uid].state = AT_LINK_1


def promised(proposal_id: ProposalID) -> AcceptorState:
    """Return an acceptor's state after a promise only."""
    return AcceptorState(promised_id=proposal_id)


def accepted(proposal_id: ProposalID, value: Updates) -> AcceptorState:
    """Return an acceptor's state after an acceptance."""
    return AcceptorState(promised_id=proposal_id, accepted_id=proposal_id, accepted_value=value)


def make_envelope(
    sender: str, message: Prepare | Promise | Accept | Accepted, *, instance: int = 1
) -> Envelope:
    return Envelope(
        cluster="c",
        chain_id="c",
        instance=instance,
        sender=sender,
        receiver="A" if sender != "A" else "B",
        message=message,
    )


def test_a_value_is_chosen_at_the_instant_a_quorum_has_saved_it() -> None:
    cluster = CheckedCluster()
    cluster.save("A", accepted(TWO_A, X))
    cluster.save("B", accepted(TWO_B, Y))
    assert cluster.chosen == []

    cluster.save("C", accepted(TWO_B, Y))

    (chosen,) = cluster.chosen
    assert (chosen.link, chosen.proposal_id, chosen.value) == (1, TWO_B, Y)
    assert chosen.acceptors == ("B", "C")


def test_two_values_chosen_for_one_link_are_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.save("A", accepted(TWO_A, X))
    cluster.save("B", accepted(TWO_A, X))
    cluster.save("B", accepted(THREE_C, Y))

    with pytest.raises(
        InvariantViolation,
        match=r"I1 .* link 1: two values are chosen: \"x\" under 2.A, .*A and B.*\"y\" under 3.C",
    ):
        cluster.save("C", accepted(THREE_C, Y))


def test_two_values_under_one_number_are_a_violation() -> None:
    cluster = CheckedCluster()
    check = cluster.save("A", accepted(TWO_A, X))

    with pytest.raises(InvariantViolation, match=r"I2 OneValuePerNumber at link 1"):
        check.sent(make_envelope("A", Accept(proposal_id=TWO_A, value=Y)))


def test_a_promise_that_goes_down_is_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.save("A", promised(THREE_C))

    with pytest.raises(
        InvariantViolation, match=r"I3 PromiseKept at link 1: A had promised 3.C and has only 2.A"
    ):
        cluster.save("A", promised(TWO_A))


def test_an_acceptance_below_the_promise_is_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.save("A", promised(THREE_C))
    below = AcceptorState(promised_id=THREE_C, accepted_id=TWO_A, accepted_value=X)

    with pytest.raises(
        InvariantViolation, match=r"A accepted \"x\" under 2.A, though it had promised 3.C"
    ):
        cluster.save("A", below)


def test_voting_again_on_a_link_after_a_disk_loss_is_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.save("A", promised(TWO_A))
    cluster.wipe_disk("A")
    cluster.save("A", votes_from=3)  # It must abstain from all links before link 3.

    with pytest.raises(InvariantViolation, match=r"A votes on 3.C although it has lost its memory"):
        cluster.save("A", promised(THREE_C))


def test_an_unsafe_value_is_a_violation() -> None:
    """The only quorum that promised 3.C includes A, which has accepted x under 2.A."""
    cluster = CheckedCluster()
    cluster.save("A", accepted(TWO_A, X))
    cluster.save("A", AcceptorState(promised_id=THREE_C, accepted_id=TWO_A, accepted_value=X))
    check = cluster.save("C", promised(THREE_C))

    with pytest.raises(InvariantViolation, match=r"I4 ValueIsSafe at link 1"):
        check.sent(make_envelope("C", Accept(proposal_id=THREE_C, value=Y)))


def test_a_reported_value_is_safe_and_any_value_is_if_none_was_reported() -> None:
    cluster = CheckedCluster()
    cluster.save("A", accepted(TWO_A, X))
    cluster.save("A", AcceptorState(promised_id=THREE_C, accepted_id=TWO_A, accepted_value=X))
    check = cluster.save("C", promised(THREE_C))
    check.sent(make_envelope("C", Accept(proposal_id=THREE_C, value=X)))

    unconstrained = CheckedCluster()
    unconstrained.save("A", accepted(TWO_A, X))
    unconstrained.save("B", promised(THREE_C))
    unconstrained.save("C", promised(THREE_C)).sent(
        make_envelope("C", Accept(proposal_id=THREE_C, value=Y))
    )


def test_an_acceptance_above_the_promise_is_a_violation() -> None:
    cluster = CheckedCluster()
    above = promised(TWO_A)
    object.__setattr__(above, "accepted_id", THREE_C)
    object.__setattr__(above, "accepted_value", X)

    with pytest.raises(InvariantViolation, match=r"I5 AcceptedWithinPromise at link 1"):
        cluster.save("A", above)


def test_a_link_resolved_before_it_is_chosen_is_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.save("A", accepted(TWO_A, X))

    with pytest.raises(InvariantViolation, match=r"I7 ResolvedMeansChosen at link 1"):
        cluster.save("A", AcceptorState(), instance=2, decided=(DecidedLink(number=1, link=X),))


def test_an_answer_for_a_link_that_holds_something_else_is_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.save("A", accepted(TWO_A, X))
    cluster.save("B", accepted(TWO_A, X))
    cluster.save(
        "A",
        AcceptorState(),
        instance=2,
        snapshot=snapshot_after_write("x", client="rx"),
        decided=(DecidedLink(number=1, link=X),),
    )
    outcome = Chosen(link=1, result=True)
    mine, other = (Answer(request_id=RequestID(r, 1), outcome=outcome) for r in ("rx", "ry"))

    # *earlier* is the outcome of a previous reply to the same request, if any.
    cluster.invariants.check_return("A", ("SET", "x"), mine, earlier=None)
    with pytest.raises(InvariantViolation, match=r"I7 ResolvedMeansChosen at link 1: A says"):
        cluster.invariants.check_return("A", ("SET", "y"), other, earlier=None)
    # B has not saved the decision, but may answer, because a quorum has saved its votes.
    cluster.invariants.check_return("B", ("SET", "x"), mine, earlier=None)
    with pytest.raises(InvariantViolation, match=r"I9 AppliedOnce at link 1: request rx/1"):
        cluster.invariants.check_return(
            "A", ("SET", "x"), mine, earlier=Chosen(link=0, result=True)
        )


def snapshot_after_write(value: str, *, client: str) -> Snapshot:
    """Return the state after link 1, in which *client* sets *value*."""
    return Snapshot(value=value, sessions={client: Session(sequence=1, link=1, result=True)})


def test_a_message_that_reveals_what_is_not_saved_is_a_violation() -> None:
    promise = Promise(acceptor="B", proposal_id=TWO_A, accepted_id=LOWEST, accepted_value=None)
    acceptance = Accepted(acceptor="B", proposal_id=TWO_A, value=X)

    for instance, message in ((1, promise), (1, acceptance), (2, promise)):
        with pytest.raises(InvariantViolation, match=r"I8 SavedBeforeSent"):
            CheckedCluster().checks["B"].sent(make_envelope("B", message, instance=instance))


def test_a_state_that_does_not_follow_from_the_links_is_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.save("A", accepted(TWO_A, X))
    cluster.save("B", accepted(TWO_A, X))
    decided = (DecidedLink(number=1, link=X),)

    with pytest.raises(InvariantViolation, match=r"I9 AppliedOnce at link 1: A has no value"):
        cluster.save("A", AcceptorState(), instance=2, snapshot=Snapshot(), decided=decided)
    with pytest.raises(InvariantViolation, match=r"I9 AppliedOnce at link 1: B has sessions"):
        cluster.save(
            "B", AcceptorState(), instance=2, snapshot=Snapshot(value="x"), decided=decided
        )


def test_another_link_than_the_chosen_one_is_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.save("A", accepted(TWO_A, X))
    cluster.save("B", accepted(TWO_A, X))

    with pytest.raises(InvariantViolation, match=r"I1 Agreement at link 1: A resolved"):
        cluster.save(
            "A", AcceptorState(), instance=2, decided=(DecidedLink(number=1, link=Nothing()),)
        )
    with pytest.raises(InvariantViolation, match=r"I9 AppliedOnce"):
        cluster.save("C", AcceptorState(), instance=0)


def test_two_lease_holders_are_a_violation() -> None:
    leases = CheckedCluster().invariants.leases
    holds_lease = {"A": True, "C": True}
    leases.check_server("A", lambda: holds_lease["A"])
    leases.check_server("B", lambda: False)

    with pytest.raises(InvariantViolation, match=r"I10 OneReader: A and C each trust a lease"):
        leases.check_server("C", lambda: holds_lease["C"])
    holds_lease["A"] = False
    leases.check_server("C", lambda: holds_lease["C"])


# ------------------------------------------------------------------------------------- quorums


def test_quorums_that_need_not_intersect_are_a_violation() -> None:
    CheckedCluster("ABCD").invariants.quorums.check_intersection()
    flexible = Quorums(acceptors=frozenset("ABC"), promise_size=3, accept_size=1)
    CheckedCluster(quorums=flexible).invariants.quorums.check_intersection()

    with pytest.raises(InvariantViolation, match=r"I6 .*A and B.* C and D.* no server is in both"):
        CheckedCluster(
            "ABCD", quorums=UncheckedQuorums("ABCD", promise=2, accept=2)
        ).invariants.quorums.check_intersection()
    with pytest.raises(InvariantViolation, match=r"I6 .* promises of A for .* of B and C for"):
        CheckedCluster(
            quorums=UncheckedQuorums("ABC", promise=1, accept=2)
        ).invariants.quorums.check_intersection()


def test_one_server_with_other_quorums_is_enough_for_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.invariants.quorums.set_quorums("B", UncheckedQuorums("ABC", promise=1, accept=3))

    with pytest.raises(
        InvariantViolation, match=r"I6 .*: B takes the promises of A .*, and A takes"
    ):
        cluster.invariants.quorums.check_intersection()


class UncheckedQuorums(Quorums):
    """Quorums by size, without the check that they intersect."""

    def __init__(self, acceptors: Collection[str], *, promise: int, accept: int) -> None:
        object.__setattr__(self, "acceptors", frozenset(acceptors))
        object.__setattr__(self, "promise_size", promise)
        object.__setattr__(self, "accept_size", accept)


def test_two_quorums_in_use_without_a_common_server_are_a_violation() -> None:
    wrong = UncheckedQuorums("ABC", promise=1, accept=2)
    chosen_first = CheckedCluster(quorums=wrong)
    accept_sent_first = CheckedCluster(quorums=wrong)
    for cluster in (chosen_first, accept_sent_first):
        cluster.promise("A", TWO_A)
        cluster.promise("C", THREE_C)
        cluster.save("A", accepted(TWO_A, X))

    chosen_first.save("B", accepted(TWO_A, X))
    assert chosen_first.chosen
    expected_message = r"I6 .* 3.C was promised by C and .* 2.A was accepted by A and B"
    with pytest.raises(InvariantViolation, match=expected_message):
        chosen_first.checks["C"].sent(make_envelope("C", Accept(proposal_id=THREE_C, value=Y)))
    accept_sent_first.checks["C"].sent(make_envelope("C", Accept(proposal_id=THREE_C, value=Y)))
    with pytest.raises(InvariantViolation, match=expected_message):
        accept_sent_first.save("B", accepted(TWO_A, X))


def test_a_promise_that_is_counted_twice_is_a_violation() -> None:
    cluster = CheckedCluster("ABCDE")
    cluster.promise("A", TWO_A)
    cluster.promise("B", TWO_A)
    cluster.promise("B", TWO_A)

    with pytest.raises(
        InvariantViolation, match=r"I6 .* promises of A and B only.* C, D and E may"
    ):
        cluster.checks["A"].sent(make_envelope("A", Accept(proposal_id=TWO_A, value=X)))


def test_a_link_is_chosen_by_the_quorums_in_use() -> None:
    flexible = Quorums(acceptors=frozenset("ABC"), promise_size=3, accept_size=1)
    cluster = CheckedCluster(quorums=flexible)

    cluster.save("A", accepted(TWO_A, X))

    assert [chosen.acceptors for chosen in cluster.chosen] == [("A",)]


def test_phase_1_skipped_is_a_violation() -> None:
    cluster = CheckedCluster()
    cluster.promise("A", TWO_A)

    with pytest.raises(InvariantViolation, match=r"I4 .* 2.A, which only A promised: B and C may"):
        cluster.checks["A"].sent(make_envelope("A", Accept(proposal_id=TWO_A, value=X)))


# --------------------------------------------------------------------------------------- disks


def test_a_disk_that_lost_what_was_saved_is_a_violation_at_the_start() -> None:
    cluster = CheckedCluster()
    cluster.save("A", promised(THREE_C))
    cluster.disks["A"].state = AT_LINK_1

    with pytest.raises(InvariantViolation, match=r"I3 .* A had promised 3.C and has no promise"):
        cluster.invariants.observer("A")


def test_an_unreported_save_is_counted_at_the_next_save() -> None:
    """A process may die after a save, but before it reports the save to the checker."""
    cluster = CheckedCluster()
    state = replace(AT_LINK_1, acceptor=accepted(TWO_A, X))
    cluster.disks["A"].state = state
    check = cluster.invariants.observer("A")
    check.saved(Outbox(save=Save(state=state)))

    cluster.save("B", accepted(TWO_A, X))

    assert [chosen.acceptors for chosen in cluster.chosen] == [("A", "B")]


def test_two_proposers_that_use_the_masters_proposal_number_are_a_violation() -> None:
    """Number 1 is reserved for the master that the earlier links have elected."""
    cluster = CheckedCluster()
    cluster.save("A", accepted(ProposalID(1, "A"), X))

    with pytest.raises(InvariantViolation, match=r"I2 .* number 1 .* A for .x., B for .y."):
        cluster.save("B", accepted(ProposalID(1, "B"), Y))


def test_sending_an_unsaved_proposal_number_is_a_violation() -> None:
    """After a crash, the proposer would use the number again."""
    cluster = CheckedCluster()

    with pytest.raises(InvariantViolation, match=r"I8 .* A sends Prepare 2.A to B before it saved"):
        cluster.checks["A"].sent(make_envelope("A", Prepare(proposal_id=TWO_A)))


# ------------------------------------------------------------------------------------ sessions


def choose(cluster: CheckedCluster, number: int, value: object) -> None:
    """Let A and B accept *value* for link *number*, the one in progress."""
    state = AcceptorState(promised_id=TWO_A, accepted_id=TWO_A, accepted_value=value)
    for uid in "AB":
        on_disk = cluster.disks[uid].state
        assert on_disk is not None
        assert on_disk.instance == number
        cluster.save(uid, state)


def apply(cluster: CheckedCluster, number: int, value: object, snapshot: Snapshot) -> None:
    """Let A and B learn that link *number* is *value*, and save *snapshot*."""
    for uid in "AB":
        cluster.save(
            uid,
            AcceptorState(),
            instance=number + 1,
            snapshot=snapshot,
            decided=(DecidedLink(number=number, link=value),),  # type: ignore[arg-type]
        )


def test_the_oldest_session_is_evicted_when_the_table_is_full() -> None:
    """CheckedCluster keeps two sessions."""
    cluster = CheckedCluster()
    sessions: dict[str, Session] = {}
    for number, client in enumerate(("c1", "c2", "c3"), start=1):
        value = write_link(f"v{number}", request=client)
        choose(cluster, number, value)
        sessions = {**sessions, client: Session(sequence=1, link=number, result=True)}
        if number == 3:
            del sessions["c1"]
        apply(cluster, number, value, Snapshot(value=f"v{number}", sessions=sessions))

    cluster.save("C", snapshot=Snapshot(value="v3", sessions=sessions), instance=4)
    wrong_sessions = {**sessions, "c1": Session(sequence=1, link=1, result=True)}
    del wrong_sessions["c2"]
    with pytest.raises(
        InvariantViolation, match=r"I9 .*C has sessions .* of c1 number 1 in link 1, done, and not"
    ):
        cluster.save("C", snapshot=Snapshot(value="v3", sessions=wrong_sessions))


def test_sessions_are_checked_at_earlier_links_too() -> None:
    cluster = CheckedCluster()
    sessions: dict[str, Session] = {}
    at_100 = Snapshot()
    for number in range(1, 150):
        client = f"c{number % 2}"
        update = Update(
            request_id=RequestID(client, number), command=("SET", f"v{number}"), since=number
        )
        value = Updates(updates=(update,))
        choose(cluster, number, value)
        sessions = {**sessions, client: Session(sequence=number, link=number, result=True)}
        snapshot = Snapshot(value=f"v{number}", sessions=sessions)
        apply(cluster, number, value, snapshot)
        if number == 100:
            at_100 = snapshot

    cluster.save("C", snapshot=at_100, instance=101)
    wrong = {**at_100.sessions, "c1": Session(sequence=98, link=98, result=True)}
    with pytest.raises(
        InvariantViolation, match=r"I9 .*of c1 number 98 in link 98, done, and not number 99"
    ):
        cluster.save("C", snapshot=replace(at_100, sessions=wrong))


def test_a_master_that_the_links_do_not_name_is_a_violation() -> None:
    cluster = CheckedCluster()
    master = NewMaster(uid="A", lease_seconds=2.0, bid="b")
    choose(cluster, 1, master)

    with pytest.raises(InvariantViolation, match=r"I9 .* no value; .* A is master for 2 s"):
        apply(cluster, 1, master, Snapshot())


def test_a_read_of_what_the_link_does_not_hold_is_a_violation() -> None:
    cluster = CheckedCluster()
    choose(cluster, 1, X)
    read, wrong, ahead = (
        Answer(request_id=RequestID("r", 1), outcome=Chosen(link=number, result=result))
        for number, result in ((1, "x"), (1, "y"), (2, "x"))
    )

    cluster.invariants.check_return("A", ("GET",), read, earlier=None)
    with pytest.raises(InvariantViolation, match=r'I9 .* A answers the read r/1 .GET. with "y"'):
        cluster.invariants.check_return("A", ("GET",), wrong, earlier=None)
    with pytest.raises(InvariantViolation, match=r"I7 .* at link 2: A treats it as decided"):
        cluster.invariants.check_return("A", ("GET",), ahead, earlier=None)


# ------------------------------------------------------------------------------------- results


def cluster_after_commands(*commands: Command) -> CheckedCluster:
    """Return a key-value cluster that has chosen one link for each of *commands*."""
    cluster = CheckedCluster(machine=Dictionary())
    for number, command in enumerate(commands, start=1):
        update = Update(request_id=RequestID("c", number), command=command, since=1)
        choose_and_advance(cluster, number, update)
    return cluster


def choose_and_advance(cluster: CheckedCluster, number: int, update: Update) -> None:
    """Let A and B accept *update* as link *number*, and advance to the next link."""
    choose(cluster, number, Updates(updates=(update,)))
    for uid in "AB":
        cluster.disks[uid].state = replace(AT_LINK_1, instance=number + 1)


def check_reply(
    cluster: CheckedCluster, number: int, command: Command, result: object, link: int = 0
) -> None:
    """Let A answer request c/*number*, for *command*."""
    outcome = Chosen(link=link or number, result=result)  # type: ignore[arg-type]
    cluster.invariants.check_return(
        "A",
        command,
        Answer(request_id=RequestID("c", number), outcome=outcome),
        earlier=None,
    )


def test_a_result_that_the_links_do_not_give_is_a_violation() -> None:
    increment = ("INCR", "n")
    cluster = cluster_after_commands(increment, increment, ("SET", "k", "x"))
    check_reply(cluster, 1, increment, 1)
    check_reply(cluster, 2, increment, 2)
    check_reply(cluster, 3, ("SET", "k", "x"), True)

    with pytest.raises(
        InvariantViolation, match=r"I9 .* link 2: A answers c/2 with 1; .* it comes to 2"
    ):
        check_reply(cluster, 2, increment, 1)
    with pytest.raises(InvariantViolation, match=r"I9 .* with 1; .* it comes to done"):
        check_reply(cluster, 3, ("SET", "k", "x"), 1)


def test_a_large_result_may_be_returned_once_and_then_reported_as_too_large() -> None:
    """Sessions do not cache large results, so a retry gets an error instead."""
    long = "x" * (RESULT_CHARACTERS_MAX + 1)
    get = ("SET", "k", "y", "GET")
    cluster = cluster_after_commands(("SET", "k", long), get)

    check_reply(cluster, 2, get, long)
    check_reply(cluster, 2, get, RESULT_TOO_LARGE)
    with pytest.raises(InvariantViolation, match=r"I9 .* A answers c/2 with nothing"):
        check_reply(cluster, 2, get, None)


def test_a_request_in_two_links_is_applied_in_the_first() -> None:
    cluster = CheckedCluster(machine=Dictionary())
    update = Update(request_id=RequestID("c", 1), command=("INCR", "n"), since=1)
    for number in (1, 2):
        choose_and_advance(cluster, number, update)

    check_reply(cluster, 1, ("INCR", "n"), 1, link=1)
    with pytest.raises(InvariantViolation, match=r"I9 .* the request was applied in link 1"):
        check_reply(cluster, 1, ("INCR", "n"), 1, link=2)


def test_reapplying_a_request_after_its_session_was_evicted_is_a_violation() -> None:
    """CheckedCluster keeps two sessions, so the third client evicts the first."""
    cluster = CheckedCluster(machine=Dictionary())
    for number, client in enumerate(("c1", "c2", "c3"), start=1):
        update = Update(request_id=RequestID(client, 1), command=("INCR", "n"), since=number)
        choose_and_advance(cluster, number, update)
    correct_retry, retry_with_reset_age = (
        Update(request_id=RequestID("c1", 1), command=("INCR", "n"), since=at) for at in (1, 4)
    )

    choose_and_advance(cluster, 4, correct_retry)
    with pytest.raises(
        InvariantViolation, match=r"I9 .* link 5: request c1/1 was applied in link 1 and is applied"
    ):
        choose_and_advance(cluster, 5, retry_with_reset_age)


def test_only_the_differing_keys_of_a_large_state_are_shown() -> None:
    cluster = cluster_after_commands(("MSET", "a", "1", "b", "2", "c", "3"), ("INCR", "b"))
    wrong = Dictionary().apply(Dictionary().initial(), ("MSET", "a", "1", "b", "2", "c", "3"))[0]

    with pytest.raises(InvariantViolation, match=r'I9 .* C has b "2"; the chosen links give b "3"'):
        cluster.save("C", snapshot=Snapshot(value=wrong), instance=3)
