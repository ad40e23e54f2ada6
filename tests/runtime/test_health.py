"""Readiness, in sentences."""

from collections.abc import Sequence
from random import Random

from composable_paxos import AcceptorState, ProposalID
from multipaxos.chain.links import DurableState, Founding
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Membership, Settings
from multipaxos.composition import compose, strategy_names
from multipaxos.machines.register import Register
from multipaxos.runtime.node.status import why_not_ready

PLAIN = compose(strategy_names(master=False))
FOUNDING = Founding(chain_id="chain-1", machine_kind="register", founders=(("A", "b"),))
KNOWN = DurableState(birth="b", founding=FOUNDING, instance=5)


def server(
    state: DurableState | None = KNOWN,
    *,
    servers: Sequence[str] = ("A", "B", "C"),
    replica_class: type[BaseReplicatedValue] = PLAIN,
) -> BaseReplicatedValue:
    """Return the server A of *servers* with *state*."""
    return replica_class(
        membership=Membership(cluster="test", uid="A", servers=tuple(servers)),
        settings=Settings(),
        machine=Register(),
        state=state,
        rng=Random(0),
    )


def test_a_voting_member_in_touch_with_all_peers_is_ready() -> None:
    """It can decide with the others."""
    assert why_not_ready(server(), None, {}) is None


def test_a_server_without_memory_names_the_peers_that_have_not_replied() -> None:
    """It votes on nothing yet."""
    why = why_not_ready(server(None), "too few", {})

    assert why == "it has no memory yet, and is waiting for B, C"


def test_a_server_without_memory_that_waits_for_nobody_says_so() -> None:
    """Alone, it founds a chain as soon as it starts."""
    why = why_not_ready(server(None, servers=("A",)), None, {})

    assert why == "it has no memory yet, and is waiting for the others"


def test_a_founder_waits_for_link_0() -> None:
    """Before that there is no chain."""
    promised = AcceptorState(promised_id=ProposalID(2, "B"))
    why = why_not_ready(server(DurableState(birth="b", acceptor=promised)), None, {})

    assert why == "it does not know the chain yet, and is waiting for link 0"


def test_a_server_that_may_not_vote_yet_names_its_first_voting_link() -> None:
    """Until then a majority must do without it."""
    sitting_out = DurableState(birth="b", founding=FOUNDING, instance=5, votes_from=7)

    why = why_not_ready(server(sitting_out), None, {})

    assert why is not None
    assert "does not vote on the links below 7" in why
    assert "link 5 is in progress" in why


def test_a_server_that_was_away_waits_until_it_has_caught_up() -> None:
    """A rolling restart must not stop the next server before that."""
    behind = why_not_ready(server(), None, {"B": ("chain-1", 5), "C": ("chain-1", 900)})

    assert behind == "it is at link 5, and the others were at 900 already"
    assert why_not_ready(server(), None, {"C": ("chain-1", 5)}) is None


def test_a_server_need_not_reach_a_link_of_another_chain() -> None:
    """That peer's position is irrelevant here."""
    assert why_not_ready(server(), None, {"C": ("chain-0", 900)}) is None
