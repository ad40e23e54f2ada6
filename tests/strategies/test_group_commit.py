"""The "group-commit" strategy saves votes at once and decisions later."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    FIRST_PROPOSAL_OF_B,
    ManualReplica,
    link_with_updates,
    make_request_id,
    sent_messages,
    stored_state,
    timer_changes,
    write_update,
)
from tests.strategies.support import cluster_with_master, other_uids, result_of
from typing_extensions import override

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Nack,
    Prepare,
    Promise,
    ProposalID,
)
from multipaxos.chain.effects import Answer, Outbox, Timer
from multipaxos.chain.links import Chosen, DecidedLink, Link, Nothing, Snapshot
from multipaxos.composition import compose
from multipaxos.instruments.simulation.disks.disk import CrashPoint
from multipaxos.machines.charter import admit_command
from multipaxos.speed.group_commit import DECIDED_LINKS_MAX, GroupCommit

# The other mixins handle lost disks ("rejoin"), catch-up ("sync") and retries ("resolution").
WITH_GROUP_COMMIT = compose(("rejoin", "sync", "resolution", "group-commit"))
MASTER_WITH_GROUP_COMMIT = compose(("master", "lease", "resolution", "group-commit"))
A1, A2, B3 = ProposalID(1, "A"), ProposalID(2, "A"), ProposalID(3, "B")
X, Y = (
    link_with_updates(write_update("x", client="x")),
    link_with_updates(write_update("y", client="y")),
)


def started_server(**arguments: object) -> ManualReplica:
    """Return a server that has started at link 1."""
    server = ManualReplica(WITH_GROUP_COMMIT, **arguments)  # type: ignore[arg-type]
    server.start()
    return server


def promise(uid: str = "B", number: ProposalID = A2) -> Promise:
    """Make a promise of a server that has accepted nothing."""
    return Promise(acceptor=uid, proposal_id=number, accepted_id=LOWEST, accepted_value=None)


def accepted(uid: str, link: Link, number: ProposalID = FIRST_PROPOSAL_OF_B) -> Accepted:
    return Accepted(acceptor=uid, proposal_id=number, value=link)


def before_save(outbox: Outbox) -> Outbox:
    """Return the effects of *outbox* that do not wait for the save."""
    assert outbox.before_save is not None
    return outbox.before_save


# ---------------------------------------------------------------------------------- decided links


def test_a_decided_link_is_not_saved_by_itself() -> None:
    """A quorum has the deciding votes on disk, so a restarted server can learn the link again."""
    outbox = started_server().decide(X)

    assert outbox.save is None
    assert timer_changes(outbox)[Timer.SETTLE] == 0.1


def test_a_decided_link_is_saved_with_the_next_vote() -> None:
    server = started_server()
    server.decide(X)
    server.decide(Y)

    outbox = server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=Nothing()))

    assert outbox.save is not None
    assert outbox.save.state == server.state
    assert outbox.save.state.instance == 3
    assert outbox.save.decided == (DecidedLink(number=1, link=X), DecidedLink(number=2, link=Y))
    assert outbox.before_save is None


def test_without_a_vote_a_decided_link_is_saved_after_a_delay() -> None:
    server = started_server()
    server.decide(X)

    outbox = server.timeout(Timer.SETTLE)

    assert outbox.save is not None
    assert outbox.save.decided == (DecidedLink(number=1, link=X),)
    assert server.timeout(Timer.SETTLE) == Outbox()


def test_later_links_do_not_restart_the_delayed_save_timer() -> None:
    server = started_server()
    first = server.decide(X)
    second = server.decide(Y)
    server.timeout(Timer.SETTLE)
    third = server.decide(Nothing())

    sets_timer = [Timer.SETTLE in timer_changes(outbox) for outbox in (first, second, third)]

    assert sets_timer == [True, False, True]


def test_the_delayed_save_timer_saves_nothing_after_a_vote() -> None:
    server = started_server()
    server.decide(X)
    server.receive(Prepare(proposal_id=B3))

    assert server.timeout(Timer.SETTLE) == Outbox()


def test_too_many_unsaved_links_force_a_save() -> None:
    """The limit bounds how much a restarted server must fetch."""
    server = started_server()

    saves = [server.decide(Nothing()).save is not None for _ in range(DECIDED_LINKS_MAX + 1)]

    assert saves == [False] * DECIDED_LINKS_MAX + [True]


def test_links_from_a_catch_up_are_also_saved_later() -> None:
    server = started_server()

    outbox = server.catch_up(7, Snapshot(value="caught"))

    assert outbox.save is None
    assert server.state.instance == 7


def test_a_restart_from_the_last_save_loses_no_vote() -> None:
    server = started_server()
    vote = server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X)).save
    assert vote is not None
    server.receive(accepted("B", X))
    server.decide(Y)
    assert server.state.instance == 3

    restarted = started_server(state=vote.state)

    assert restarted.state.instance == 1
    assert restarted.state.acceptor == AcceptorState(
        promised_id=FIRST_PROPOSAL_OF_B, accepted_id=FIRST_PROPOSAL_OF_B, accepted_value=X
    )
    restarted.catch_up(3, server.state.snapshot)
    assert restarted.state == server.state


# ------------------------------------------------------------------------------------------- votes


@pytest.mark.parametrize(
    "message, reply",
    [(Prepare(proposal_id=B3), Promise), (Accept(proposal_id=B3, value=X), Accepted)],
)
def test_a_vote_is_sent_after_its_save(message: Prepare | Accept, reply: type) -> None:
    outbox = started_server().receive(message)

    assert outbox.before_save is None
    assert outbox.save is not None
    assert sent_messages(outbox, reply) != []


def test_a_proposer_saves_its_promise_before_it_sends_prepare() -> None:
    """After a restart, the proposer continues from the saved proposal number."""
    outbox = started_server().write("x")

    assert outbox.before_save is None
    assert outbox.save is not None
    assert outbox.save.state.acceptor.promised_id == A2
    assert sent_messages(outbox, Prepare) != []


def test_a_repeated_nack_needs_no_save() -> None:
    server = started_server()
    server.receive(Prepare(proposal_id=B3))

    outbox = server.receive(Prepare(proposal_id=FIRST_PROPOSAL_OF_B))

    assert outbox.save is None
    assert sent_messages(outbox) == [
        ("B", Nack(acceptor="A", proposal_id=FIRST_PROPOSAL_OF_B, promised_id=B3)),
    ]


def test_other_durable_changes_are_saved_at_once() -> None:
    server = started_server(
        state=stored_state(uid="A", birth="second", snapshot=Snapshot(charter=CLUSTER_CONFIG))
    )
    update = write_update("x")
    admission = replace(update, command=admit_command("A", "second", "birth-of-A"))

    outbox = server.decide(link_with_updates(admission))

    assert outbox.save is not None
    assert outbox.save.state.votes_from == 2  # The first link on which it may vote.


# -------------------------------------------------------------------------- sending before the save


def test_an_accept_precedes_the_save_of_its_proposers_own_acceptance() -> None:
    """An Accept is not a vote, and the promise of its number is already durable."""
    server = started_server()
    server.write("x")

    outbox = server.receive(promise())

    assert [type(envelope.message) for envelope in before_save(outbox).send] == [Accept, Accept]
    assert outbox.save is not None
    assert outbox.save.state.acceptor.accepted_id == A2
    assert {type(envelope.message) for envelope in outbox.send} == {Accepted}


def test_an_accept_waits_until_its_number_is_durably_promised() -> None:
    """A restart could reuse the number. If one promise is a quorum, no earlier save contains it."""

    class Alone(GroupCommit):
        """Asks to accept in the same event in which the number is promised."""

        @override
        def timeout(self, timer: Timer) -> None:
            super().timeout(timer)
            self.paxos.wish = X
            prepare = self.paxos.prepare()
            self.send(self.uid, prepare)
            self.send_accept(Accept(proposal_id=prepare.proposal_id, value=X))

    server = ManualReplica(Alone)

    outbox = server.timeout(Timer.TAKEOVER)

    assert outbox.before_save is None
    assert [message for _, message in sent_messages(outbox, Accept)] == [
        Accept(proposal_id=A2, value=X)
    ] * 2


def test_a_masters_accept_precedes_the_save_although_nothing_was_promised() -> None:
    """Number 1 needs an election won since the last restart, so it is never reused for a link."""
    server = ManualReplica(MASTER_WITH_GROUP_COMMIT)
    server.start()
    server.timeout(Timer.ELECTION)
    server.receive(promise())
    server.receive(accepted("B", server.replica.paxos.value, A2))

    outbox = server.write("x")

    assert [envelope.message for envelope in before_save(outbox).send] == [
        # `since` is the link that was in progress when the request was first sent.
        Accept(proposal_id=A1, value=link_with_updates(write_update("x", since=2)))
    ] * 2
    assert outbox.save is not None


def test_a_client_is_answered_before_the_save_of_the_next_link() -> None:
    server = started_server()
    server.write("x")
    server.receive(promise())
    server.write("y", client="other")

    outbox = server.receive(accepted("B", link_with_updates(write_update("x")), A2))

    assert outbox.save is not None
    assert before_save(outbox).answers == (
        Answer(request_id=make_request_id(), outcome=Chosen(link=1, result=True)),
    )
    assert outbox.answers == ()


def test_without_a_save_the_outbox_is_not_split() -> None:
    server = started_server()
    server.write("x")
    server.receive(promise())

    outbox = server.receive(accepted("B", link_with_updates(write_update("x")), A2))

    assert (outbox.save, outbox.before_save) == (None, None)
    assert len(outbox.answers) == 1


# ----------------------------------------------------------------------------------- deciding votes


def decide_with_own_vote() -> tuple[ManualReplica, Outbox]:
    """Deliver B's acceptance and then the Accept, so that the server's vote completes a quorum."""
    server = started_server()
    server.write("mine")
    server.receive(accepted("B", X, B3))
    return server, server.receive(Accept(proposal_id=B3, value=X))


def test_messages_that_depend_on_the_own_vote_wait_for_its_save() -> None:
    server, outbox = decide_with_own_vote()

    assert server.replica.instance == 2
    assert outbox.before_save is None
    assert outbox.save is not None
    assert outbox.save.state.instance == 2
    assert sent_messages(outbox, Accepted) != []


def test_an_answer_that_follows_from_the_own_vote_waits_for_its_save() -> None:
    """After a crash the vote would be gone, and another value could be chosen."""
    server = started_server()
    server.submit(make_request_id(1, "x"), ("SET", "x"))
    server.receive(accepted("B", X, B3))

    outbox = server.receive(Accept(proposal_id=B3, value=X))

    assert outbox.before_save is None
    assert [answer.request_id for answer in outbox.answers] == [make_request_id(1, "x")]


def test_sending_before_the_save_resumes_after_the_deciding_vote_is_saved() -> None:
    server, _ = decide_with_own_vote()
    number = server.replica.paxos.proposal_id

    outbox = server.receive(promise(number=number))

    assert [type(envelope.message) for envelope in before_save(outbox).send] == [Accept, Accept]


def test_a_link_that_the_own_vote_decides_is_saved_at_once() -> None:
    """A later save would not contain the vote, because the server has moved to the next link."""
    _, outbox = decide_with_own_vote()

    assert outbox.save is not None
    assert outbox.save.decided == (DecidedLink(number=1, link=X),)


# ---------------------------------------------------------------------------------- in a cluster


@pytest.mark.no_coverage
@pytest.mark.parametrize("when", list(CrashPoint))
def test_a_master_that_dies_at_its_save_loses_nothing(when: CrashPoint) -> None:
    cluster, master = cluster_with_master()
    cluster.run_for(0.2)
    cluster.submit(master, ("SET", "before"))
    cluster.run_for(0.1)
    cluster.cut_at_save(master, when)
    cluster.submit(master, ("SET", "x"))
    assert cluster.run_until(lambda: not cluster.servers[master].up, limit_seconds=5.0)

    cluster.restart(master)
    cluster.run_for(5.0)

    read = cluster.submit(other_uids(cluster, master)[0], ("GET",))
    cluster.run_for(1.0)
    assert result_of(read) in ("before", "x")
    values = {server.replica.snapshot.value for server in cluster.live()}
    assert len(values) == 1


def test_a_cluster_wide_power_cut_loses_no_acknowledged_write() -> None:
    """A quorum has the votes on disk, although no server has saved the decision."""
    cluster, master = cluster_with_master()
    cluster.run_for(0.2)
    call = cluster.submit(master, ("SET", "x"))
    assert cluster.run_until(lambda: call.answered, limit_seconds=1.0)

    for uid in cluster.uids:
        cluster.fail_power(uid)
    cluster.start()
    read = cluster.submit(master, ("GET",))
    cluster.run_for(10.0)

    assert result_of(read) == "x"


def test_unsaved_links_are_tracked() -> None:
    server = started_server()
    server.decide(X)
    unsaved = tuple(server.replica.unsaved_links)

    delayed_save = server.timeout(Timer.SETTLE)

    assert unsaved == (DecidedLink(number=1, link=X),)
    assert delayed_save.save is not None
    assert delayed_save.save.decided == unsaved
    assert server.replica.unsaved_links == []
