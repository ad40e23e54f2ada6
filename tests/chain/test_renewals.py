"""Tests how the stored log saves space by merging consecutive renewals of the master's lease."""

import pytest

from multipaxos.chain.links import DecidedLink, NewMaster, Nothing, merged_renewal_count
from multipaxos.runtime.storage.history import RecentLinks


def lease(number: int, *, uid: str = "A", seconds: float = 2.0, bid: str = "b") -> DecidedLink:
    return DecidedLink(number=number, link=NewMaster(uid=uid, lease_seconds=seconds, bid=bid))


def merge_renewals(links: list[DecidedLink]) -> list[DecidedLink]:
    """Return *links* as a history keeps them once they are old."""
    history = RecentLinks(links_max=10)
    history.add_decided([*links, DecidedLink(number=100, link=Nothing())])
    return history.newest(10)[:-1]


def test_a_lease_and_its_renewals_become_one_link() -> None:
    merged = merge_renewals([lease(3), lease(4), lease(5)])

    assert merged == [lease(5, bid="renewals:2")]
    assert merge_renewals([*merged, lease(6)]) == [lease(6, bid="renewals:3")]
    assert merge_renewals([lease(2), *merged]) == [lease(5, bid="renewals:3")]


@pytest.mark.parametrize(
    "after",
    [
        lease(4, uid="B"),
        lease(4, seconds=3.0),
        lease(5),
        lease(9, bid="renewals:4"),
        DecidedLink(number=4, link=Nothing()),
    ],
    ids=["another master", "another lease", "a gap", "a gap before several", "no lease"],
)
def test_links_other_than_renewals_are_not_merged(after: DecidedLink) -> None:
    assert merge_renewals([lease(3), after]) == [lease(3), after]
    assert merge_renewals([after, lease(after.number + 2)]) == [after, lease(after.number + 2)]


@pytest.mark.parametrize("bid", ["4f1c88aa01d2e6b7", "renewals:", "renewals:x", None])
def test_an_unmerged_lease_counts_no_renewals(bid: str | None) -> None:
    assert merged_renewal_count(bid) == 0


def test_the_newer_half_of_the_history_is_not_merged() -> None:
    history = RecentLinks(links_max=6)

    history.add_decided(map(lease, range(10)))

    assert history.newest(6) == [lease(6, bid="renewals:6"), lease(7), lease(8), lease(9)]
