"""Tests the outbox: the saves, messages, timers, answers and trace events that an event causes."""

from dataclasses import replace

from tests.chain.support import (
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    events,
    link_with_updates,
    make_request_id,
    sent_messages,
    stored_state,
    write_update,
)
from typing_extensions import override

from composable_paxos import Accept, Accepted, AcceptorState, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox, Save, Timer
from multipaxos.chain.events import Event, EventKind, Reason
from multipaxos.chain.links import Chosen, Refused, Snapshot
from multipaxos.chain.messages import Envelope, Sync
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.register import FirstRegister

VALUE = link_with_updates(write_update("x"))


class ChangesDurableState(BaseReplicatedValue):
    """A strategy that changes the durable state without requesting a save."""

    @override
    def timeout(self, timer: Timer) -> None:
        super().timeout(timer)
        self.votes_from = 7


# ------------------------------------------------------------------------------------------- saving


def test_a_change_of_the_durable_state_is_saved_without_being_asked() -> None:
    server = ManualReplica(ChangesDurableState)
    server.start()

    outbox = server.timeout(Timer.SYNC)

    assert outbox.save == Save(state=stored_state(votes_from=7))


def test_unchanged_state_is_not_saved_again() -> None:
    server = ManualReplica(ChangesDurableState)
    server.timeout(Timer.SYNC)

    assert server.timeout(Timer.SYNC).save is None


def test_nothing_is_saved_at_a_start_from_the_disk() -> None:
    assert ManualReplica().start() == Outbox()


def test_a_promise_is_saved_in_the_event_that_makes_it() -> None:
    outbox = ManualReplica().receive(Prepare(proposal_id=ProposalID(2, "B")))

    assert outbox.save is not None
    assert outbox.save.state.acceptor.promised_id == ProposalID(2, "B")
    assert [type(message) for _, message in sent_messages(outbox)] == [Promise]


def test_an_empty_server_saves_its_incarnation_id_before_it_sends_anything() -> None:
    """Link 0 will list this id, so the id must survive a crash."""
    server = ManualReplica(empty_disk=True)

    assert server.start().save == Save(state=server.state)
    assert server.state.is_blank
    assert server.write("x").save is None


def test_a_state_with_only_an_incarnation_id_counts_as_empty() -> None:
    first = ManualReplica(empty_disk=True)
    restarted = ManualReplica(state=first.state)

    assert restarted.replica.memoryless
    assert restarted.state == first.state
    assert restarted.start().save is None


def test_each_start_with_an_empty_disk_gets_a_new_incarnation_id() -> None:
    incarnation_ids = {ManualReplica(empty_disk=True, seed=seed).state.birth for seed in range(3)}

    assert len(incarnation_ids) == 3


def test_a_server_resumes_where_it_was() -> None:
    server = ManualReplica()
    server.receive(Accept(proposal_id=ProposalID(2, "B"), value=VALUE))

    resumed = ManualReplica(state=server.state)
    outbox = resumed.receive(Prepare(proposal_id=ProposalID(3, "C")), sender="C")

    assert server.state.acceptor.accepted_value == VALUE
    assert sent_messages(outbox) == [
        (
            "C",
            Promise(
                acceptor="A",
                proposal_id=ProposalID(3, "C"),
                accepted_id=ProposalID(2, "B"),
                accepted_value=VALUE,
            ),
        )
    ]


# ----------------------------------------------------------------------------------------- messages


def test_an_envelope_names_its_sender_and_link() -> None:
    server = ManualReplica(state=stored_state(instance=4))

    server.replica.send("B", Sync(votes_from=0))  # Reports A's position in the chain.

    assert server.replica.take_outbox().send == (
        Envelope(
            cluster="test",
            chain_id="chain-1",
            instance=4,
            sender="A",
            receiver="B",
            message=Sync(votes_from=0),
        ),
    )


def test_a_message_to_oneself_stays_off_the_network() -> None:
    server = ManualReplica()

    server.replica.broadcast(Accept(proposal_id=ProposalID(2, "A"), value=VALUE))
    outbox = server.replica.take_outbox()

    assert outbox.save is not None
    assert outbox.save.state.acceptor.accepted_id == ProposalID(2, "A")
    assert [receiver for receiver, _ in sent_messages(outbox, Accept)] == ["B", "C"]
    assert [receiver for receiver, _ in sent_messages(outbox, Accepted)] == ["B", "C"]


def test_a_message_to_oneself_about_a_closed_link_is_dropped() -> None:
    server = ManualReplica()
    server.replica.send("A", Prepare(proposal_id=ProposalID(2, "A")))

    server.replica.install(9, LINK_0_WITHOUT_SETTINGS, Snapshot())
    outbox = server.replica.take_outbox()

    assert server.state.acceptor == AcceptorState()
    assert sent_messages(outbox) == []


def test_taking_the_outbox_empties_it() -> None:
    server = ManualReplica(state=stored_state(votes_from=0))
    server.receive(Prepare(proposal_id=ProposalID(2, "B")))
    server.replica.halt("stop")
    server.replica.take_outbox()

    assert server.replica.take_outbox() == Outbox()


# ------------------------------------------------------------------------------------------- others


def test_of_several_changes_of_a_timer_the_last_one_counts() -> None:
    server = ManualReplica()

    server.replica.set_timer(Timer.SYNC, 1.0)
    server.replica.set_timer(Timer.SYNC, 2.0)
    server.replica.set_timer(Timer.BACKOFF, 1.0)
    server.replica.cancel_timer(Timer.BACKOFF)

    assert server.replica.take_outbox().timers == {
        Timer.SYNC: 2.0,
        Timer.BACKOFF: None,
    }


def test_only_a_client_that_waits_here_is_answered() -> None:
    server = ManualReplica()

    server.replica.answer(make_request_id(), Refused(reason="no"))

    assert server.replica.take_outbox().answers == ()


def test_a_client_is_answered_once_for_each_time_it_asked() -> None:
    server = ManualReplica()
    server.write("x")
    answers = server.decide(link_with_updates(write_update("x"))).answers
    assert [answer.outcome for answer in answers] == [Chosen(link=1, result=True)]

    server.replica.answer(make_request_id(), Refused(reason="no"))

    assert server.replica.take_outbox().answers == ()


def test_a_halt_carries_its_reason() -> None:
    server = ManualReplica()

    server.replica.halt("Move the file away.")

    assert server.replica.take_outbox().halt == "Move the file away."


def test_every_trace_event_names_its_link() -> None:
    server = ManualReplica(state=stored_state(instance=4))

    server.replica.note(EventKind.WAITING, "waits", waits_for="B")

    assert server.replica.take_outbox().events == (
        Event(kind=EventKind.WAITING, template="waits", details={"instance": 4, "waits_for": "B"}),
    )


def test_a_refusal_event_names_the_message_and_its_sender() -> None:
    """Proposal number 1 is reserved for the master, and there is no master."""
    message = Prepare(proposal_id=ProposalID(1, "C"))

    outbox = ManualReplica().receive(message, sender="C")

    (refusal,) = events(outbox, EventKind.REFUSED)
    assert refusal.text == "refused Prepare 1.C: number 1 belongs to the master, nobody"
    assert refusal.details == {
        "instance": 1,
        "message": message,
        "sender": "C",
        "reason": Reason.NUMBER_ONE,
        "master": None,
    }


def test_an_untraced_server_records_no_events() -> None:
    machine = FirstRegister()  # The first release's state machine, which holds one string.
    traced = ManualReplica(machine=machine)
    untraced = ManualReplica(machine=machine)
    untraced.replica.is_watched = False  # Turn tracing off.
    number = ProposalID(2, "B")
    link = link_with_updates(write_update("x"))

    for message in (
        Prepare(proposal_id=ProposalID(1, "B")),  # It is refused: that number is the master's.
        Prepare(proposal_id=number),
        Accept(proposal_id=number, value=link),
        Accepted(acceptor="B", proposal_id=number, value=link),
    ):
        traced_outbox = traced.receive(message)
        untraced_outbox = untraced.receive(message)

        assert traced_outbox.events != ()
        assert untraced_outbox == replace(traced_outbox, events=())
