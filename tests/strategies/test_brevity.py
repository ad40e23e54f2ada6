"""Brevity: an acceptance goes to its proposer alone, by number, and that tells what was decided."""

import pytest
from tests.chain.support import (
    CHAIN_ID,
    FIRST_PROPOSAL_OF_B,
    INITIAL_MEMBERS,
    LEGACY_LINK_0,
    ManualReplica,
    link_of,
    request,
    sent,
    stored_state,
    timers,
    write,
)
from tests.strategies.support import cluster_with_master, link_of_call, message_counts, other_uids

from composable_paxos import LOWEST, Accept, Accepted, AcceptorState, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Answer, Outbox, Timer
from multipaxos.chain.links import Chosen, Founding, Nothing
from multipaxos.chain.messages import Envelope, Forward, Sync
from multipaxos.composition import compose

WITH_BREVITY = compose(("sync", "resolution", "brevity"))
A2, A3, B3 = ProposalID(2, "A"), ProposalID(3, "A"), ProposalID(3, "B")
X, Y = link_of(write("x", client="x")), link_of(write("y", client="y"))


def started_server(**arguments: object) -> ManualReplica:
    """Return a server that has started at link 1."""
    server = ManualReplica(WITH_BREVITY, **arguments)  # type: ignore[arg-type]
    server.start()
    return server


def receive_with_decided_by(
    server: ManualReplica,
    decided_by: ProposalID | None,
    message: Prepare | Accept | Sync,
    *,
    instance: int = 2,
    chain_id: str = CHAIN_ID,
) -> Outbox:
    """Deliver *message* of B, which says by what the link before *instance* was decided."""
    server.replica.receive(
        Envelope(
            cluster="test",
            chain_id=chain_id,
            instance=instance,
            sender="B",
            receiver="A",
            message=message,
            decided_by=decided_by,
        )
    )
    return server.replica.take_outbox()


SYNC = Sync(votes_from=0)


# ------------------------------------------------------------------------------------- acceptances


def test_an_acceptance_goes_to_its_proposer_alone_and_without_the_value() -> None:
    """The proposer knows what it asked for, and counts for all (Paxos Made Simple, 2.3)."""
    outbox = started_server().receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    assert sent(outbox) == [
        ("B", Accepted(acceptor="A", proposal_id=FIRST_PROPOSAL_OF_B, value=None)),
    ]


def test_the_proposer_counts_its_own_acceptance_and_tells_nobody() -> None:
    """There is nothing that the others could do with it."""
    server = started_server()
    server.write("x")
    promise = Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None)

    outbox = server.receive(promise)

    assert {type(message) for _, message in sent(outbox)} == {Accept}
    server.receive(Accepted(acceptor="B", proposal_id=A2, value=None))
    assert server.replica.instance == 2
    assert server.replica.snapshot.value == "x"


# -------------------------------------------------------------------------------------------- hints


@pytest.mark.parametrize("message", [SYNC, Prepare(proposal_id=B3)])
def test_an_acceptor_learns_the_link_from_the_chosen_proposal_id(message: Sync | Prepare) -> None:
    """Any message about the next link will do; then it is taken for itself."""
    server = started_server()
    server.write("x", client="x")
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    outbox = receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, message)

    assert server.replica.instance == 2
    assert server.replica.snapshot.value == "x"
    assert outbox.answers == (
        Answer(request_id=request(1, "x"), outcome=Chosen(link=1, result=True)),
    )
    assert (sent(outbox, Promise) != []) == isinstance(message, Prepare)


def test_one_message_decides_a_link_and_asks_for_the_next() -> None:
    """That is how a master's links follow each other: one message a link to each server."""
    server = started_server()
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    outbox = receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, Accept(proposal_id=B3, value=Y))

    assert sent(outbox) == [("B", Accepted(acceptor="A", proposal_id=B3, value=None))]
    assert outbox.save is not None
    assert (outbox.save.state.instance, outbox.save.state.acceptor.accepted_value) == (2, Y)


@pytest.mark.parametrize("decided_by", [A3, B3, None])
def test_an_acceptor_of_another_proposal_asks_for_the_link(decided_by: ProposalID | None) -> None:
    """The number means nothing to it, and what it accepted itself may be something else."""
    server = started_server()
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    outbox = receive_with_decided_by(server, decided_by, SYNC)

    assert server.replica.instance == 1
    assert sent(outbox) == [("B", SYNC)]


def test_a_server_without_an_acceptance_asks_for_the_link() -> None:
    """The request was lost on its way."""
    server = started_server()

    outbox = receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, SYNC)

    assert server.replica.instance == 1
    assert sent(outbox) == [("B", SYNC)]


@pytest.mark.parametrize("instance", [1, 3])
def test_decided_by_applies_only_to_the_previous_link(instance: int) -> None:
    """Numbers begin anew in each link: the same one stands for something else there."""
    server = started_server()
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, SYNC, instance=instance)

    assert server.replica.instance == 1


def test_decided_by_from_another_chain_decides_nothing() -> None:
    """
    Before link 0 is known, nothing else tells chains apart.

    B has lost its memory: it founded one chain in its earlier life, and another in this one, and
    used the same number in both.
    """
    founding = Founding(chain_id="chain-2", machine_kind="register", founders=INITIAL_MEMBERS)
    acceptor = AcceptorState(
        promised_id=FIRST_PROPOSAL_OF_B, accepted_id=FIRST_PROPOSAL_OF_B, accepted_value=founding
    )
    state = stored_state(instance=0, founding=None, acceptor=acceptor)

    in_first_chain, in_second_chain = started_server(state=state), started_server(state=state)
    receive_with_decided_by(in_first_chain, FIRST_PROPOSAL_OF_B, SYNC, instance=1)
    receive_with_decided_by(
        in_second_chain, FIRST_PROPOSAL_OF_B, SYNC, instance=1, chain_id="chain-2"
    )

    assert LEGACY_LINK_0.chain_id == CHAIN_ID
    assert (in_first_chain.replica.instance, in_first_chain.replica.founding) == (0, None)
    assert (in_second_chain.replica.instance, in_second_chain.replica.founding) == (1, founding)


# ---------------------------------------------------------------------------------------- telling


def server_after_deciding() -> tuple[ManualReplica, Outbox]:
    """Let the server decide a link of its own; return what followed."""
    server = started_server()
    server.write("x")
    server.receive(Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None))
    return server, server.receive(Accepted(acceptor="B", proposal_id=A2, value=None))


def sent_syncs(outbox: Outbox) -> list[tuple[str, ProposalID | None]]:
    """Return who is greeted in *outbox*, and what each is told of the link before."""
    return [
        (envelope.receiver, envelope.decided_by)
        for envelope in outbox.send
        if isinstance(envelope.message, Sync)
    ]


def test_the_decision_is_announced_after_a_short_delay() -> None:
    """A millisecond later most often there is a next request, and no message is spent."""
    server, outbox = server_after_deciding()

    announcement = server.timeout(Timer.TELL)

    assert timers(outbox)[Timer.TELL] == 0.001
    assert sent_syncs(outbox) == []
    assert sent_syncs(announcement) == [("B", A2), ("C", A2)]
    assert server.timeout(Timer.TELL) == Outbox()


def test_a_proposer_recognizes_its_proposal_id_after_decoding() -> None:
    """A uid from the network equals the server's own, but is another object."""
    server = started_server()
    server.write("x")
    decoded = ProposalID(2, type("Decoded", (str,), {})("A"))
    server.receive(Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None))

    outbox = server.receive(Accepted(acceptor="B", proposal_id=decoded, value=None))

    assert timers(outbox)[Timer.TELL] == 0.001


def test_the_next_accept_announces_the_decision() -> None:
    """What waited for the moment waits no more."""
    server, _ = server_after_deciding()
    server.write("y", client="other")

    number = server.replica.paxos.proposal_id
    outbox = server.receive(
        Promise(acceptor="B", proposal_id=number, accepted_id=LOWEST, accepted_value=None)
    )

    assert {e.decided_by for e in outbox.send} == {A2}
    assert timers(outbox)[Timer.TELL] is None
    assert server.timeout(Timer.TELL) == Outbox()


def test_the_decision_is_announced_at_once_to_the_server_whose_client_waits() -> None:
    """Its own server answers it, once that knows. The others may hear with the next link."""
    server = started_server()
    server.receive(Forward(updates=(write("x"),)))
    server.receive(Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None))

    outbox = server.receive(Accepted(acceptor="B", proposal_id=A2, value=None))

    assert sent_syncs(outbox) == [("B", A2)]
    assert timers(outbox)[Timer.TELL] == server.replica.settings.tell_seconds
    assert sent_syncs(server.timeout(Timer.TELL)) == [("C", A2)]


def test_no_timer_runs_if_clients_wait_at_all_other_servers() -> None:
    """Nobody is left to be told."""
    server = started_server(servers=("A", "B"))
    server.receive(Forward(updates=(write("x"),)))
    server.receive(Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None))

    outbox = server.receive(Accepted(acceptor="B", proposal_id=A2, value=None))

    assert sent_syncs(outbox) == [("B", A2)]
    assert Timer.TELL not in timers(outbox)


def test_only_the_proposer_announces_a_decision() -> None:
    """Whoever learns from a hint spreads no news."""
    server = started_server()
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    outbox = receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, SYNC)

    assert sent_syncs(outbox) == []
    assert Timer.TELL not in timers(outbox)


def test_a_link_learned_by_catch_up_sends_no_decided_by() -> None:
    """After a catch-up nobody here knows which proposal it was."""
    server, _ = server_after_deciding()
    server.catch_up(9, server.replica.snapshot)

    outbox = server.write("y", client="other")

    assert {envelope.decided_by for envelope in outbox.send} == {None}


def test_a_stale_announcement_timer_sends_nothing() -> None:
    """The link that it was about is not the newest any more."""
    server, _ = server_after_deciding()
    server.decide(Nothing())

    assert sent_syncs(server.timeout(Timer.TELL)) == []


# ---------------------------------------------------------------------------------- in a cluster


@pytest.mark.parametrize("servers", ["ABC", "ABCDE"])
def test_a_link_takes_a_message_to_each_server_and_one_back(servers: str) -> None:
    """2(n - 1) messages a link, whoever the value is for, while one follows the other."""
    cluster, master = cluster_with_master(servers=servers)
    cluster.run_for(0.1)
    since = cluster.time.now

    calls = []
    for number in range(10):
        calls.append(cluster.submit(master, ("SET", str(number))))
        assert cluster.run_until(lambda: calls[-1].answered, limit_seconds=1.0)

    links = len({link_of_call(call) for call in calls})
    counts = message_counts(cluster, since=since)
    peers = len(servers) - 1
    assert links == 10
    assert counts["Accept"] == links * peers
    assert counts["Accepted"] <= links * peers


def test_a_follower_that_missed_the_accept_still_learns_the_link() -> None:
    """It hears of a number that means nothing to it, and asks."""
    cluster, master = cluster_with_master()
    (lagging, _) = other_uids(cluster, master)
    cluster.run_for(0.1)
    cluster.block(master, lagging)
    cluster.submit(master, ("SET", "x"))
    cluster.run_for(0.02)
    cluster.heal()
    cluster.submit(master, ("SET", "y"))

    assert cluster.run_until(
        lambda: cluster.servers[lagging].replica.snapshot.value == "y", limit_seconds=1.0
    )


def test_a_masters_vote_counts_only_for_its_own_link(monkeypatch: pytest.MonkeyPatch) -> None:
    """A master uses the same number in every link, so an old vote would fit the next Accept."""
    monkeypatch.setattr(WITH_BREVITY, "master", "B")
    server, masters_proposal_id = started_server(), ProposalID(1, "B")
    server.receive(Accepted(acceptor="B", proposal_id=masters_proposal_id, value=None))
    server.catch_up(2, server.replica.snapshot)

    server.receive(Accept(proposal_id=masters_proposal_id, value=Y))

    assert (server.replica.instance, server.replica.paxos.state.accepted_value) == (2, Y)
