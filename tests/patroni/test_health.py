"""Tests of the warning in Patroni's log when our cluster cannot tolerate another failure."""

from dataclasses import replace

import pytest

from multipaxos import Member
from multipaxos.client.member_list import MemberList
from multipaxos.patroni.health import fault_tolerance_warning


def make_member_list(voters: str, unresponsive: str, replacements: str) -> MemberList:
    """Return the members as server A sees them. The *replacements* are waiting to replace C."""
    members = tuple(
        Member(
            uid=uid,
            votes=uid in voters,
            replaces="C" if uid in replacements else None,
            peer=None,
            client=None,
            link=7,  # The member's position in the chain.
            silent_seconds=None if uid in unresponsive else 0.5,  # Since its last reply.
        )
        for uid in voters + replacements
    )
    rules = {"sessions_max": 9}  # An arbitrary setting.
    return MemberList(
        uid="A", cluster="c", chain="x", succeeds="", link=7, since=0, members=members, rules=rules
    )


@pytest.mark.parametrize("voters, unresponsive", [("ABC", ""), ("ABCDE", "E")])
def test_a_cluster_that_tolerates_a_failure_gets_no_warning(voters: str, unresponsive: str) -> None:
    members = make_member_list(voters, unresponsive, "")

    assert fault_tolerance_warning(members, probe_seconds=3, configured_uids=voters) == ""


@pytest.mark.parametrize(
    "voters, unresponsive, replacements, configured, advice",
    [
        ("ABC", "C", "", "ABC", "If C is gone for good, run 'multipaxos members replace C NEW'"),
        ("ABC", "C", "", "ABD", "'multipaxos members replace C D'"),
        ("ABCDE", "BC", "", "ABDEF", "'multipaxos members replace C F'"),
        ("ABC", "C", "D", "ABC", "Or start D, which is to replace C"),
        ("AB", "", "", "ABC", "'multipaxos members add C'"),
        # After quorum loss, "recover" forces a new cluster.
        ("ABC", "BC", "", "ABC", "'multipaxos recover'"),
    ],
)
def test_a_warning_ends_with_repair_advice(
    voters: str, unresponsive: str, replacements: str, configured: str, advice: str
) -> None:
    members = make_member_list(voters, unresponsive, replacements)

    assert fault_tolerance_warning(members, probe_seconds=3, configured_uids=configured).endswith(
        advice
    )


def test_a_responsive_server_that_does_not_keep_up_adds_no_fault_tolerance() -> None:
    """A firewall may block only the server's incoming messages."""
    view = make_member_list("ABC", "", "")
    a, b, c = view.members or ()
    view = replace(view, members=(a, b, replace(c, link=6)))

    assert (
        fault_tolerance_warning(view, probe_seconds=3, configured_uids="ABC", link_before_probes=5)
        == ""
    )
    assert "C sends messages, but does not keep up" in fault_tolerance_warning(
        view, probe_seconds=3, configured_uids="ABC", link_before_probes=6
    )
