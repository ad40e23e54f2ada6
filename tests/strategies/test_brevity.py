"""The "brevity" strategy makes the proposer the distinguished learner."""

import pytest
from tests.chain.support import (
    CHAIN_ID,
    FIRST_PROPOSAL_OF_B,
    INITIAL_MEMBERS,
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    link_with_updates,
    make_request_id,
    sent_messages,
    stored_state,
    timer_changes,
    write_update,
)
from tests.strategies.support import (
    chosen_link_number,
    cluster_with_master,
    message_counts,
    other_uids,
)

from composable_paxos import LOWEST, Accept, Accepted, AcceptorState, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Answer, Outbox, Timer
from multipaxos.chain.links import Chosen, Founding, Nothing
from multipaxos.chain.messages import Envelope, Forward, Sync
from multipaxos.composition import compose

# The mixin "sync" catches up lagging servers, and "resolution" drives the Paxos rounds.
WITH_BREVITY = compose(("sync", "resolution", "brevity"))
A2, A3, B3 = ProposalID(2, "A"), ProposalID(3, "A"), ProposalID(3, "B")
X, Y = (
    link_with_updates(write_update("x", client="x")),
    link_with_updates(write_update("y", client="y")),
)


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
    """Deliver *message* from B, with the proposal id that decided the link before *instance*."""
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


SYNC = Sync(votes_from=0)  # The sender may vote from link 0 on.


# ------------------------------------------------------------------------------------- acceptances


def test_an_acceptance_goes_to_its_proposer_alone_and_without_the_value() -> None:
    """See Paxos Made Simple, 2.3."""
    outbox = started_server().receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    assert sent_messages(outbox) == [
        ("B", Accepted(acceptor="A", proposal_id=FIRST_PROPOSAL_OF_B, value=None)),
    ]


def test_the_proposer_counts_its_own_acceptance_and_tells_nobody() -> None:
    server = started_server()
    server.write("x")
    promise = Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None)

    outbox = server.receive(promise)

    assert {type(message) for _, message in sent_messages(outbox)} == {Accept}
    server.receive(Accepted(acceptor="B", proposal_id=A2, value=None))
    assert server.replica.instance == 2
    assert server.replica.snapshot.value == "x"


# ------------------------------------------------------------------------- learning from decided_by


@pytest.mark.parametrize("message", [SYNC, Prepare(proposal_id=B3)])
def test_an_acceptor_learns_the_link_from_the_chosen_proposal_id(message: Sync | Prepare) -> None:
    server = started_server()
    server.write("x", client="x")
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    outbox = receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, message)

    assert server.replica.instance == 2
    assert server.replica.snapshot.value == "x"
    assert outbox.answers == (
        Answer(request_id=make_request_id(1, "x"), outcome=Chosen(link=1, result=True)),
    )
    assert (sent_messages(outbox, Promise) != []) == isinstance(message, Prepare)


def test_one_message_decides_a_link_and_asks_for_the_next() -> None:
    server = started_server()
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    outbox = receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, Accept(proposal_id=B3, value=Y))

    assert sent_messages(outbox) == [("B", Accepted(acceptor="A", proposal_id=B3, value=None))]
    assert outbox.save is not None
    assert (outbox.save.state.instance, outbox.save.state.acceptor.accepted_value) == (2, Y)


@pytest.mark.parametrize("decided_by", [A3, B3, None])
def test_an_acceptor_of_another_proposal_asks_for_the_link(decided_by: ProposalID | None) -> None:
    server = started_server()
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    outbox = receive_with_decided_by(server, decided_by, SYNC)

    assert server.replica.instance == 1
    assert sent_messages(outbox) == [("B", SYNC)]


def test_a_server_without_an_acceptance_asks_for_the_link() -> None:
    server = started_server()

    outbox = receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, SYNC)

    assert server.replica.instance == 1
    assert sent_messages(outbox) == [("B", SYNC)]


@pytest.mark.parametrize("instance", [1, 3])
def test_decided_by_applies_only_to_the_previous_link(instance: int) -> None:
    """Proposal numbers restart in each link, so the same number may stand for another value."""
    server = started_server()
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, SYNC, instance=instance)

    assert server.replica.instance == 1


def test_decided_by_from_another_chain_decides_nothing() -> None:
    """
    Before link 0 is known, only the chain id distinguishes chains.

    B has lost its disk. It bootstrapped one chain before that and another chain afterwards, with
    the same proposal number.
    """
    founding = Founding(chain_id="chain-2", machine_kind="register", founders=INITIAL_MEMBERS)
    acceptor = AcceptorState(
        promised_id=FIRST_PROPOSAL_OF_B, accepted_id=FIRST_PROPOSAL_OF_B, accepted_value=founding
    )
    state = stored_state(instance=0, founding=None, acceptor=acceptor)

    in_first_chain = started_server(state=state)
    in_second_chain = started_server(state=state)
    receive_with_decided_by(in_first_chain, FIRST_PROPOSAL_OF_B, SYNC, instance=1)
    receive_with_decided_by(
        in_second_chain, FIRST_PROPOSAL_OF_B, SYNC, instance=1, chain_id="chain-2"
    )

    assert LINK_0_WITHOUT_SETTINGS.chain_id == CHAIN_ID
    assert (in_first_chain.replica.instance, in_first_chain.replica.founding) == (0, None)
    assert (in_second_chain.replica.instance, in_second_chain.replica.founding) == (1, founding)


# ----------------------------------------------------------------------------- announcing decisions


def server_after_deciding() -> tuple[ManualReplica, Outbox]:
    """Let a server get its own proposal chosen. Return the server and its last outbox."""
    server = started_server()
    server.write("x")
    server.receive(Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None))
    return server, server.receive(Accepted(acceptor="B", proposal_id=A2, value=None))


def sent_syncs(outbox: Outbox) -> list[tuple[str, ProposalID | None]]:
    """Return the receiver and the ``decided_by`` of each Sync in *outbox*."""
    return [
        (envelope.receiver, envelope.decided_by)
        for envelope in outbox.send
        if isinstance(envelope.message, Sync)
    ]


def test_the_decision_is_announced_after_a_short_delay() -> None:
    """Under load, the next Accept follows within the delay, which saves a message."""
    server, outbox = server_after_deciding()

    announcement = server.timeout(Timer.TELL)

    assert timer_changes(outbox)[Timer.TELL] == 0.001
    assert sent_syncs(outbox) == []
    assert sent_syncs(announcement) == [("B", A2), ("C", A2)]
    assert server.timeout(Timer.TELL) == Outbox()


def test_a_proposer_recognizes_its_proposal_id_after_decoding() -> None:
    """A decoded server id equals the server's own id, but is a different object."""
    server = started_server()
    server.write("x")
    decoded = ProposalID(2, type("Decoded", (str,), {})("A"))
    server.receive(Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None))

    outbox = server.receive(Accepted(acceptor="B", proposal_id=decoded, value=None))

    assert timer_changes(outbox)[Timer.TELL] == 0.001


def test_the_next_accept_announces_the_decision() -> None:
    server, _ = server_after_deciding()
    server.write("y", client="other")

    number = server.replica.paxos.proposal_id
    outbox = server.receive(
        Promise(acceptor="B", proposal_id=number, accepted_id=LOWEST, accepted_value=None)
    )

    assert {e.decided_by for e in outbox.send} == {A2}
    assert timer_changes(outbox)[Timer.TELL] is None
    assert server.timeout(Timer.TELL) == Outbox()


def test_the_decision_is_announced_at_once_to_the_server_whose_client_waits() -> None:
    server = started_server()
    server.receive(Forward(updates=(write_update("x"),)))
    server.receive(Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None))

    outbox = server.receive(Accepted(acceptor="B", proposal_id=A2, value=None))

    assert sent_syncs(outbox) == [("B", A2)]
    assert timer_changes(outbox)[Timer.TELL] == server.replica.settings.tell_seconds
    assert sent_syncs(server.timeout(Timer.TELL)) == [("C", A2)]


def test_no_timer_runs_if_clients_wait_at_all_other_servers() -> None:
    server = started_server(servers=("A", "B"))
    server.receive(Forward(updates=(write_update("x"),)))
    server.receive(Promise(acceptor="B", proposal_id=A2, accepted_id=LOWEST, accepted_value=None))

    outbox = server.receive(Accepted(acceptor="B", proposal_id=A2, value=None))

    assert sent_syncs(outbox) == [("B", A2)]
    assert Timer.TELL not in timer_changes(outbox)


def test_only_the_proposer_announces_a_decision() -> None:
    server = started_server()
    server.receive(Accept(proposal_id=FIRST_PROPOSAL_OF_B, value=X))

    outbox = receive_with_decided_by(server, FIRST_PROPOSAL_OF_B, SYNC)

    assert sent_syncs(outbox) == []
    assert Timer.TELL not in timer_changes(outbox)


def test_a_link_learned_by_catch_up_sends_no_decided_by() -> None:
    server, _ = server_after_deciding()
    server.catch_up(9, server.replica.snapshot)

    outbox = server.write("y", client="other")

    assert {envelope.decided_by for envelope in outbox.send} == {None}


def test_a_stale_announcement_timer_sends_nothing() -> None:
    server, _ = server_after_deciding()
    server.decide(Nothing())

    assert sent_syncs(server.timeout(Timer.TELL)) == []


# ---------------------------------------------------------------------------------- in a cluster


@pytest.mark.parametrize("servers", ["ABC", "ABCDE"])
def test_a_link_takes_a_message_to_each_server_and_one_back(servers: str) -> None:
    cluster, master = cluster_with_master(servers=servers)
    cluster.run_for(0.1)
    since = cluster.time.now

    calls = []
    for number in range(10):
        calls.append(cluster.submit(master, ("SET", str(number))))
        assert cluster.run_until(lambda: calls[-1].answered, limit_seconds=1.0)

    links = len({chosen_link_number(call) for call in calls})
    counts = message_counts(cluster, since=since)
    peers = len(servers) - 1
    assert links == 10
    assert counts["Accept"] == links * peers
    assert counts["Accepted"] <= links * peers


def test_a_follower_that_missed_the_accept_still_learns_the_link() -> None:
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
    server = started_server()
    masters_proposal_id = ProposalID(1, "B")
    server.receive(Accepted(acceptor="B", proposal_id=masters_proposal_id, value=None))
    server.catch_up(2, server.replica.snapshot)

    server.receive(Accept(proposal_id=masters_proposal_id, value=Y))

    assert (server.replica.instance, server.replica.paxos.state.accepted_value) == (2, Y)
