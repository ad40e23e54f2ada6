"""Tests the defaults of the replica's base class, when no strategy overrides them."""

import pytest
from tests.chain.support import ManualReplica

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
    """Some servers may lack the newest version."""
    server = ManualReplica(machine=Custom(), empty_disk=not has_chain).replica

    rules = server.first_rules()

    assert rules.machine_version == version
