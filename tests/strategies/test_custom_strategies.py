"""The timers, helper methods and guards for user-defined strategies."""

import copy
import pickle

import pytest
from tests.chain.support import FIRST_PROPOSAL_OF_B, ManualReplica, sent_messages, timer_changes
from tests.strategies.own import LATER, Unhurried

from composable_paxos import Accept, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Nothing
from multipaxos.chain.strategy import StrategyError
from multipaxos.composition import NON_TEXTBOOK_GROUP, compose, strategy_names


def test_a_strategy_may_have_its_own_timers() -> None:
    # The built-in strategy "resolution" drives each link to a decision.
    server = ManualReplica(compose(("tests.strategies.own:Unhurried", "resolution")))
    server.start()

    outbox = server.write("x")
    assert (timer_changes(outbox), sent_messages(outbox)) == ({LATER: 0.5}, [])

    assert sent_messages(server.timeout(LATER), Prepare)


def test_a_custom_timer_can_be_cancelled() -> None:
    server = ManualReplica(Unhurried)

    server.replica.cancel_timer(LATER)

    assert timer_changes(server.replica.take_outbox()) == {LATER: None}


def test_a_timer_is_known_by_its_name() -> None:
    assert Timer("later") is LATER
    assert LATER == "later"
    assert copy.deepcopy(LATER) == pickle.loads(pickle.dumps(LATER)) == LATER  # noqa: S301 - our own
    assert LATER not in tuple(Timer)
    assert Timer("sync") is Timer.SYNC


def test_take_later_delivers_a_message_in_the_same_event() -> None:
    replica = ManualReplica(
        compose(strategy_names(master=False, without=[NON_TEXTBOOK_GROUP]))
    ).replica

    replica.take_later(Prepare(proposal_id=FIRST_PROPOSAL_OF_B))

    (reply,) = sent_messages(replica.take_outbox(), Promise)
    assert reply[0] == "B"


def test_a_server_that_may_not_propose_refuses_to_start_a_round() -> None:
    """The server's own promise would not be saved."""
    server = ManualReplica(compose(()))
    server.replica.become_stranger()

    with pytest.raises(StrategyError, match=r"start_round\(\) was called while may_propose"):
        server.replica.start_round()

    assert sent_messages(server.replica.take_outbox()) == []


def test_a_server_refuses_to_send_an_accept_under_another_servers_proposal_id() -> None:
    """The proposal id may already stand for another value."""
    accept = Accept(proposal_id=ProposalID(2, "B"), value=Nothing())

    with pytest.raises(StrategyError, match=r"another server's proposal, 2\.B"):
        ManualReplica(compose(())).replica.send_accept(accept)


def test_a_timer_without_a_method_is_refused_when_it_fires() -> None:
    """A misspelt name would otherwise go unnoticed."""
    server = ManualReplica(compose(strategy_names(master=True)))

    with pytest.raises(StrategyError, match="the timer 'pre-vote' has no method timeout_pre_vote"):
        server.timeout(Timer("pre-vote"))
