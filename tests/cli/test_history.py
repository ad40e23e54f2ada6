"""Tests the output of ``multipaxos history``, which lists the decided links."""

from multipaxos.chain.links import Link, NewMaster, Nothing
from multipaxos.cli.history import format_history
from multipaxos.client import HistoryLink
from multipaxos.trace import plain


def _history(links: dict[int, Link]) -> list[HistoryLink]:
    history = []
    for number, link in links.items():
        contents = plain(link)
        assert isinstance(contents, dict)
        history.append(HistoryLink(number=number, holds=contents))
    return history


def _lease(uid: str, bid: str) -> NewMaster:
    return NewMaster(uid=uid, lease_seconds=2.0, bid=bid)


def test_renewals_in_a_row_share_a_line() -> None:
    links: dict[int, Link] = {number: _lease("C", str(number)) for number in range(18, 38)}
    links |= {38: Nothing(), 39: _lease("C", "x"), 40: _lease("C", "y"), 41: _lease("A", "z")}

    assert format_history(_history(links)) == [
        "links 18 to 37  C is master for 2 s, renewed 19 times",
        "link 38  nothing",
        "links 39 to 40  C is master for 2 s, renewed once",
        "link 41  A is master for 2 s",
    ]


def test_merged_renewals_are_not_shown_as_a_gap() -> None:
    links: dict[int, Link] = {
        3: Nothing(),
        90: _lease("A", "renewals:86"),
        91: _lease("A", "a"),
        92: Nothing(),
        99: _lease("A", "renewals:3"),
    }

    assert format_history(_history(links)) == [
        "link 3  nothing",
        "links 4 to 91  A is master for 2 s, renewed 87 times",
        "link 92  nothing",
        "links 93 to 95  not kept here: this server caught up from a snapshot",
        "links 96 to 99  A is master for 2 s, renewed 3 times",
    ]


def test_a_gap_gets_its_own_line() -> None:
    links: dict[int, Link] = {
        3: Nothing(),
        5: _lease("A", "a"),
        9: _lease("A", "b"),
    }

    assert format_history(_history(links)) == [
        "link 3  nothing",
        "link 4  not kept here: this server caught up from a snapshot",
        "link 5  A is master for 2 s",
        "links 6 to 8  not kept here: this server caught up from a snapshot",
        "link 9  A is master for 2 s",
    ]


def test_noop_links_stay_separate() -> None:
    assert format_history(_history({1: Nothing(), 2: Nothing()})) == [
        "link 1  nothing",
        "link 2  nothing",
    ]
    assert format_history([]) == []
