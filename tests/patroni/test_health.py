"""What Patroni's log says about a store that can bear no failure."""

from dataclasses import replace

import pytest

from multipaxos import Member
from multipaxos.client.member_list import MemberList
from multipaxos.patroni.health import why_fragile


def members(voters: str, silent: str, expected: str) -> MemberList:
    """Return the view of a server that has not heard the *silent*; the *expected* replace C."""
    listed = tuple(
        Member(
            uid=uid,
            votes=uid in voters,
            replaces="C" if uid in expected else None,
            peer=None,
            client=None,
            link=7,
            silent_seconds=None if uid in silent else 0.5,
        )
        for uid in voters + expected
    )
    rules = {"sessions_max": 9}
    return MemberList(
        uid="A", cluster="c", chain="x", succeeds="", link=7, since=0, members=listed, rules=rules
    )


@pytest.mark.parametrize("voters, silent", [("ABC", ""), ("ABCDE", "E")])
def test_a_store_with_a_spare_server_gets_no_warning(voters: str, silent: str) -> None:
    """Even if another is down."""
    assert why_fragile(members(voters, silent, ""), 3, listed=voters) == ""


@pytest.mark.parametrize(
    "voters, silent, expected, listed, advice",
    [
        ("ABC", "C", "", "ABC", "If C is gone for good, run 'multipaxos members replace C NEW'"),
        ("ABC", "C", "", "ABD", "'multipaxos members replace C D'"),
        ("ABCDE", "BC", "", "ABDEF", "'multipaxos members replace C F'"),
        ("ABC", "C", "D", "ABC", "Or start D, which is to replace C"),
        ("AB", "", "", "ABC", "'multipaxos members add C'"),
        ("ABC", "BC", "", "ABC", "'multipaxos recover'"),
    ],
)
def test_a_warning_ends_with_what_mends_it(
    voters: str, silent: str, expected: str, listed: str, advice: str
) -> None:
    """The configuration tells which server is meant to take over."""
    assert why_fragile(members(voters, silent, expected), 3, listed=listed).endswith(advice)


def test_a_server_that_is_heard_but_learns_nothing_is_no_spare() -> None:
    """A firewall may let its messages out, and none in."""
    view = members("ABC", "", "")
    a, b, c = view.members or ()
    view = replace(view, members=(a, b, replace(c, link=6)))

    assert why_fragile(view, 3, listed="ABC", decided_before=5) == ""
    assert "C is heard, but does not keep up" in why_fragile(
        view, 3, listed="ABC", decided_before=6
    )
