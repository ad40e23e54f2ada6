"""
Tests of Flexible Paxos (Howard, Malkhi, Spiegelman, 2016).

"Paxos Made Simple" uses majorities, but its proof only needs each phase 1 quorum to intersect each
phase 2 quorum.
"""

import itertools

import pytest
from tests.paper.cluster import Cluster
from tests.paper.invariants import check_all_invariants

from composable_paxos import Accept, Prepare, Quorums


def flexible_quorums(acceptors: str, *, promises: int, acceptances: int) -> Quorums:
    return Quorums(acceptors=frozenset(acceptors), promise_size=promises, accept_size=acceptances)


@pytest.mark.parametrize("acceptors", ["A", "AB", "ABC", "ABCD", "ABCDE"])
def test_any_two_majorities_have_an_acceptor_in_common(acceptors: str) -> None:
    """
    Two majorities of the same set share a member, which can report an earlier choice.

    Paxos Made Simple, 2.2.
    """
    quorums = Quorums.majority(acceptors)
    majorities = [
        set(uids)
        for size in range(1, len(acceptors) + 1)
        for uids in itertools.combinations(acceptors, size)
        if quorums.have_accepted(uids)
    ]

    assert majorities
    assert all(first & second for first, second in itertools.product(majorities, repeat=2))


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_quorum_sizes_are_valid_exactly_if_the_two_phases_intersect(size: int) -> None:
    """The condition is from Flexible Paxos, section 3."""
    acceptors = "ABCDE"[:size]

    for promises, acceptances in itertools.product(range(1, size + 1), repeat=2):
        intersect = all(
            set(first) & set(second)
            for first in itertools.combinations(acceptors, promises)
            for second in itertools.combinations(acceptors, acceptances)
        )
        if intersect:
            flexible_quorums(acceptors, promises=promises, acceptances=acceptances)
        else:
            with pytest.raises(ValueError, match="no acceptor in common"):
                flexible_quorums(acceptors, promises=promises, acceptances=acceptances)


def test_one_acceptance_chooses_where_all_must_promise() -> None:
    """The next proposer cannot miss the single acceptance, because it needs every promise."""
    cluster = Cluster(quorums=flexible_quorums("ABC", promises=3, acceptances=1))
    cluster.propose("A", "x")
    cluster.prepare("A")
    cluster.deliver("A->B", Prepare)
    cluster.deliver_all("AB")
    at_two_promises = list(cluster.history.sent_accepts)
    cluster.deliver_all()
    cluster.propose("C", "z")
    cluster.prepare("C")
    cluster.deliver_all()

    assert at_two_promises == []
    assert cluster.chosen_values == {"x"}
    assert [accept.value for accept in cluster.history.sent_accepts] == ["x", "x"]
    check_all_invariants(cluster)


def test_one_promise_suffices_where_all_must_accept() -> None:
    cluster = Cluster(quorums=flexible_quorums("ABC", promises=1, acceptances=3))
    cluster.propose("A", "x")
    cluster.prepare("A")
    issued_at_once = list(cluster.history.sent_accepts)
    cluster.deliver("A->B", Accept)
    chosen_at_two = cluster.chosen_values

    cluster.deliver("A->C", Accept)

    assert len(issued_at_once) == 1
    assert chosen_at_two == set()
    assert cluster.chosen_values == {"x"}


def test_half_of_the_acceptors_may_choose_if_more_than_half_promised() -> None:
    """A and C choose the value, and any three of the four acceptors include A or C."""
    for others in ("AC", "BD", "AB", "CB"):
        cluster = Cluster("ABCD", flexible_quorums("ABCD", promises=3, acceptances=2))
        cluster.propose("A", "x")
        cluster.prepare("A")
        cluster.deliver_all("AB")
        cluster.deliver("A->C", Prepare)
        cluster.deliver_all("AC")
        cluster.lose_all()
        assert cluster.history.accepted_by(cluster.history.sent_accepts[0]) == {"A", "C"}
        proposer = next(uid for uid in "DC" if uid not in others)
        cluster.propose(proposer, "z")

        cluster.prepare(proposer)
        cluster.deliver_all(proposer + others)

        assert [accept.value for accept in cluster.history.sent_accepts] == ["x", "x"]
        check_all_invariants(cluster)
