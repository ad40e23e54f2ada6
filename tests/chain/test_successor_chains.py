"""Tests the id and first link number of a successor chain."""

import re
from dataclasses import replace

import pytest

from multipaxos.chain.links import Founding
from multipaxos.chain.messages import IAmAt
from multipaxos.chain.successor_chains import (
    LINKS_SKIPPED,
    SuccessorChain,
    as_successor,
    first_link_after,
    is_superseded,
    origin_of,
    origin_of_copy,
    successor_name,
)
from multipaxos.runtime.codec.wire import NAME_PATTERN

NOW_MICROSECONDS = 1_800_000_000_000_000
SECOND = 10**6


def test_each_successor_begins_above_all_earlier_links() -> None:
    """The cases are one backup restored twice, a recovery, and an older backup, a second apart."""
    newest = 5000
    for seconds, known_link in enumerate((100, 100, NOW_MICROSECONDS + SECOND + 3, 7)):
        first = first_link_after(known_link, NOW_MICROSECONDS + seconds * SECOND)

        assert first > newest
        newest = first + 100_000


def test_successor_goes_forward_even_if_its_clock_is_behind() -> None:
    """A machine without a battery may believe that it is 1970."""
    assert first_link_after(NOW_MICROSECONDS, 60 * SECOND) == NOW_MICROSECONDS + LINKS_SKIPPED


def test_all_successors_share_the_origin_and_have_valid_names() -> None:
    """Backups and older releases thus carry the origin without a new field."""
    first = "0123456789abcdef"

    third = successor_name(successor_name(first, "b" * 16), "c" * 16)

    assert origin_of(third) == origin_of(first)
    assert re.match(NAME_PATTERN, third)


@pytest.mark.parametrize(
    "peer_chain_id, succeeds, local_chain_id, is_later",
    [
        ("first.third", "first", "first.second", True),
        ("first", "", "first.second", False),
        ("first.second", "first", "first.second", False),
    ],
)
def test_only_another_successor_supersedes_a_chain_by_being_ahead(
    peer_chain_id: str, succeeds: str, local_chain_id: str, is_later: bool
) -> None:
    founding = Founding(
        chain_id=peer_chain_id, machine_kind="register", founders=(), succeeds=succeeds
    )
    ahead = IAmAt(
        asked_in="", birth="b", newborn=False, may_have_voted_on=9, founders=(), founding=founding
    )
    from_disk = local_chain_id.encode().decode()

    local_link = 5
    assert is_superseded(from_disk, local_link, by=ahead) is is_later


@pytest.mark.parametrize("links", [(5, 5), (5, 6), (6, 5)])
def test_exactly_one_of_two_successors_is_superseded(links: tuple[int, int]) -> None:
    """Wrong clocks may give both successors the same link number."""
    first, second = (
        SuccessorChain(f"first.{name}", "first", link)
        for name, link in zip("ab", links, strict=True)
    )

    first_wins = first.supersedes(second.chain_id, second.link)
    second_wins = second.supersedes(first.chain_id, first.link)
    assert first_wins != second_wins


def test_a_copy_succeeds_no_chain_but_can_be_succeeded() -> None:
    origin = origin_of_copy("0123456789abcdef")
    copy = Founding(
        chain_id=successor_name(origin, "b" * 16), machine_kind="", founders=(), succeeds=origin
    )
    recovered = replace(copy, chain_id=successor_name(copy.chain_id, "c"), succeeds=copy.chain_id)

    successor = as_successor(recovered, NOW_MICROSECONDS)

    assert re.match(NAME_PATTERN, copy.chain_id)
    assert as_successor(copy, NOW_MICROSECONDS) is None
    assert successor is not None
    assert successor.supersedes(copy.chain_id, 5)
    assert not successor.supersedes("0123456789abcdef", 5)
