"""Tests the defaults of the replica's base class, when no strategy overrides them."""

from dataclasses import replace

import pytest
from tests.chain.support import ManualReplica

from multipaxos.chain.messages import IAmAt
from multipaxos.machines.register import Register


class Custom(Register):
    """A user's own state machine, in a later version."""

    is_built_in = False


def test_a_server_is_not_handing_over_by_default() -> None:
    assert not ManualReplica().replica.is_handing_over


@pytest.mark.parametrize("has_chain, version", [(True, 1), (False, Custom.version)])
def test_an_old_chain_begins_with_the_first_version_of_a_custom_machine(
    has_chain: bool, version: int
) -> None:
    """Some servers may lack the newest version. A peer of an older release disables the quota."""
    server = ManualReplica(machine=Custom(), empty_disk=not has_chain).replica
    position_report = IAmAt(
        asked_in="", birth="b", newborn=True, may_have_voted_on=0, founders=(), founding=None
    )
    server.whereabouts["B"] = replace(position_report, release=2)

    rules = server.first_rules()

    assert (rules.machine_version, rules.quota_mib) == (version, 0)
