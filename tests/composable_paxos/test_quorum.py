"""Paxos quorums: the two phases' sizes may differ, but their quorums must intersect."""

import pytest

from composable_paxos import Quorums


@pytest.mark.parametrize(
    "acceptors, size", [("A", 1), ("AB", 2), ("ABC", 2), ("ABCD", 3), ("ABCDE", 3), ("AAAB", 2)]
)
def test_a_majority_is_more_than_half(acceptors: str, size: int) -> None:
    quorums = Quorums.majority(acceptors)

    assert quorums.acceptors == frozenset(acceptors)
    assert quorums.promise_size == size
    assert quorums.accept_size == size


def test_each_phase_has_its_own_quorum_size() -> None:
    quorums = Quorums(acceptors=frozenset("ABCD"), promise_size=3, accept_size=2)

    assert quorums.have_promised("ABC")
    assert not quorums.have_promised("AB")
    assert quorums.have_accepted("AB")
    assert not quorums.have_accepted("A")


def test_deciding_needs_a_quorum_of_both_phases() -> None:
    quorums = Quorums(acceptors=frozenset("ABCD"), promise_size=3, accept_size=2)

    assert quorums.size == 3
    assert quorums.can_decide("ABC")
    assert not quorums.can_decide("AB")


def test_non_members_and_duplicates_do_not_count() -> None:
    quorums = Quorums.majority("ABC")

    assert not quorums.have_promised(["A", "A", "X", "Y"])
    assert not quorums.have_accepted(["A", "A", "X", "Y"])
    assert quorums.have_promised(["A", "X", "C"])
    assert quorums.have_accepted(["A", "X", "C"])


@pytest.mark.parametrize("promise_size, accept_size", [(0, 3), (3, 0), (4, 1), (1, 4), (-1, 3)])
def test_a_size_outside_the_cluster_is_refused(promise_size: int, accept_size: int) -> None:
    with pytest.raises(ValueError, match=r"^a quorum has between 1 and 3 of the 3 acceptors$"):
        Quorums(acceptors=frozenset("ABC"), promise_size=promise_size, accept_size=accept_size)


def test_a_cluster_without_acceptors_is_refused() -> None:
    with pytest.raises(ValueError, match=r"^a quorum has between 1 and 0 of the 0 acceptors$"):
        Quorums.majority("")


@pytest.mark.parametrize(
    "acceptors, promise_size, accept_size", [("ABC", 1, 2), ("ABC", 2, 1), ("ABCD", 2, 2)]
)
def test_quorums_without_a_common_acceptor_are_refused(
    acceptors: str, promise_size: int, accept_size: int
) -> None:
    expected = (
        f"^{promise_size} promises and {accept_size} acceptances of {len(acceptors)} acceptors "
        "may have no acceptor in common: their sum must exceed the acceptors$"
    )

    with pytest.raises(ValueError, match=expected):
        Quorums(acceptors=frozenset(acceptors), promise_size=promise_size, accept_size=accept_size)


@pytest.mark.parametrize(
    "acceptors, promise_size, accept_size", [("ABC", 3, 1), ("ABC", 1, 3), ("ABCD", 3, 2)]
)
def test_quorums_with_one_common_acceptor_are_allowed(
    acceptors: str, promise_size: int, accept_size: int
) -> None:
    quorums = Quorums(
        acceptors=frozenset(acceptors), promise_size=promise_size, accept_size=accept_size
    )

    assert quorums.promise_size + quorums.accept_size == len(acceptors) + 1
