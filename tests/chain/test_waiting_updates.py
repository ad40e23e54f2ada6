"""Tests that a queued update survives session evictions, and is applied at most once."""

from tests.chain.support import ManualReplica, link_with_updates, make_request_id, write_update

from multipaxos.chain.effects import Outbox
from multipaxos.chain.links import FORGOTTEN, Chosen, Code, Outcome
from multipaxos.chain.settings import Settings


def server_with_queued_write() -> ManualReplica:
    server = ManualReplica(settings=Settings(sessions_max=2))
    server.start()
    server.write("mine")
    return server


def decide_other_clients_writes(server: ManualReplica, count: int) -> list[Outcome]:
    """Decide a write for each of *count* new clients; return the queued write's outcomes."""
    answers = []
    for _ in range(count):
        number = server.replica.instance
        answers += outcomes(
            server.decide(link_with_updates(write_update("x", client=f"c{number}", since=number)))
        )
    return answers


def outcomes(outbox: Outbox) -> list[Outcome]:
    return [answer.outcome for answer in outbox.answers]


def test_a_queued_update_survives_any_number_of_session_evictions() -> None:
    """The server advances the update's ``since`` just before the evictions reach it."""
    server = server_with_queued_write()

    assert decide_other_clients_writes(server, 10) == []

    (outcome,) = outcomes(server.decide(link_with_updates(server.replica.queue[make_request_id()])))
    assert isinstance(outcome, Chosen)
    assert server.replica.snapshot.value == "mine"


def test_an_older_copy_of_a_queued_update_changes_nothing() -> None:
    """Such a copy may come as a retry, or in another server's link, which skips it."""
    server = server_with_queued_write()
    decide_other_clients_writes(server, 10)

    server.replica.propose_update(make_request_id(), ("SET", "mine"), since=1)
    assert outcomes(server.replica.take_outbox()) == []
    assert outcomes(server.decide(link_with_updates(write_update("mine", since=1)))) == []

    assert server.replica.snapshot.value == "x"
    assert server.replica.queue[make_request_id()].since >= server.replica.snapshot.forgotten_before


def test_an_update_is_not_applied_after_a_later_one_of_its_client() -> None:
    """The update's ``since`` must not advance when the later request's session is evicted."""
    server = server_with_queued_write()
    server.decide(link_with_updates(write_update("later", number=2)))

    answers = decide_other_clients_writes(server, 5)

    assert [outcome.code for outcome in answers] == [Code.FORGOTTEN]
    assert not server.replica.queue


def test_an_update_is_dropped_if_one_link_applies_and_evicts_a_later_request() -> None:
    """The later request is in the sessions neither before nor after that link."""
    server = server_with_queued_write()
    others = (write_update("x", client=name) for name in "ab")

    assert outcomes(server.decide(link_with_updates(write_update("later", number=2), *others))) == [
        FORGOTTEN
    ]


def test_updates_blocked_by_a_script_do_not_count_against_the_queue_limit() -> None:
    server = server_with_queued_write()
    server.replica.mark_held([make_request_id(client="stranger")])
    assert not server.replica.has_room()

    server.replica.mark_held([make_request_id()])

    assert server.replica.has_room()
