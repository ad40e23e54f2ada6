"""Tests the reasons that a server gives for not being ready to serve."""

from collections.abc import Sequence
from random import Random

from composable_paxos import AcceptorState, ProposalID
from multipaxos.chain.links import DurableState, Founding
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Membership, Settings
from multipaxos.composition import compose, strategy_names
from multipaxos.machines.register import Register
from multipaxos.runtime.node.health.status import why_not_ready

MASTERLESS_REPLICA = compose(strategy_names(master=False))
FOUNDING = Founding(chain_id="chain-1", machine_kind="register", founders=(("A", "b"),))
STATE_AT_LINK_5 = DurableState(birth="b", founding=FOUNDING, instance=5)


def make_replica(
    state: DurableState | None = STATE_AT_LINK_5,
    *,
    servers: Sequence[str] = ("A", "B", "C"),
    replica_class: type[BaseReplicatedValue] = MASTERLESS_REPLICA,
) -> BaseReplicatedValue:
    """Return the server A of *servers* with *state*."""
    return replica_class(
        membership=Membership(cluster="test", uid="A", servers=tuple(servers)),
        settings=Settings(),
        machine=Register(),
        state=state,
        rng=Random(0),
    )


def test_a_voting_member_connected_to_all_peers_is_ready() -> None:
    assert why_not_ready(make_replica(), None, {}) is None


def test_a_server_without_state_names_the_peers_that_have_not_replied() -> None:
    reason = why_not_ready(make_replica(None), "too few", {})

    assert reason == "it has no memory yet, and is waiting for B, C"


def test_a_server_without_state_that_waits_for_nobody_gives_a_general_reason() -> None:
    reason = why_not_ready(make_replica(None, servers=("A",)), None, {})

    assert reason == "it has no memory yet, and is waiting for the others"


def test_an_initial_member_waits_for_link_0() -> None:
    promised = AcceptorState(promised_id=ProposalID(2, "B"))
    reason = why_not_ready(make_replica(DurableState(birth="b", acceptor=promised)), None, {})

    assert reason == "it does not know the chain yet, and is waiting for link 0"


def test_a_server_that_may_not_vote_yet_names_its_first_voting_link() -> None:
    not_voting_yet = DurableState(birth="b", founding=FOUNDING, instance=5, votes_from=7)

    reason = why_not_ready(make_replica(not_voting_yet), None, {})

    assert reason is not None
    assert "does not vote on the links below 7" in reason
    assert "link 5 is in progress" in reason


def test_a_server_that_was_down_waits_until_it_has_caught_up() -> None:
    """A rolling restart must not stop the next server while this server is behind."""
    behind = why_not_ready(make_replica(), None, {"B": ("chain-1", 5), "C": ("chain-1", 900)})

    assert behind == "it is at link 5, and the others were at 900 already"
    assert why_not_ready(make_replica(), None, {"C": ("chain-1", 5)}) is None


def test_a_server_need_not_reach_a_link_of_another_chain() -> None:
    assert why_not_ready(make_replica(), None, {"C": ("chain-0", 900)}) is None
