"""
Tests two protections for the replica's attributes on which safety depends.

Only the package ``chain`` may assign them. And the driver halts the server if the link number or
the promise decreases.
"""

import ast
import re
from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster

import multipaxos
from composable_paxos import Prepare, ProposalID
from multipaxos.chain.links import NO_VOTES
from multipaxos.chain.messages import OtherChain

SOURCE = Path(multipaxos.__file__).parent
GUARDED = re.compile(
    r"(.+?)\.(paxos|paxos\.state|early_votes|instance|votes_from|founding|lease|birth)"
)
UNRELATED_ATTRIBUTES = {
    "instruments/exploration/chain/events.py": {"self.founding"},
    "instruments/exploration/roles/server.py": {"self.instance"},
    "instruments/invariants/refinement.py": {"self.founding"},
    "instruments/lab/explain/state_updates.py": {"server.lease", "server.votes_from"},
    "instruments/lab/explain/state.py": {"self.lease", "self.votes_from"},
    "speed/transfer.py": {"self.founding"},
}
"""These attributes have the same names, but do not belong to a replica."""


def assigned_in(path):
    """Return the guarded attributes that the file assigns or deletes."""
    nodes = ast.walk(ast.parse(path.read_bytes()))
    targets = (
        node for node in nodes if isinstance(node, ast.Attribute) and type(node.ctx) is not ast.Load
    )
    return {*filter(GUARDED.fullmatch, map(ast.unparse, targets))}


def test_only_the_chain_package_assigns_the_guarded_state():
    """The injected bugs in instruments/bugs are exempt: they are wrong on purpose."""
    names = (path.relative_to(SOURCE).as_posix() for path in SOURCE.rglob("*.py"))
    outside = [name for name in names if not name.startswith(("chain/", "instruments/bugs/"))]

    assignments = {name: assigned for name in outside if (assigned := assigned_in(SOURCE / name))}

    assert assignments == UNRELATED_ATTRIBUTES


@pytest.mark.parametrize(
    "expected_error", ["the instance has gone back", "the promise has decreased"]
)
def test_a_server_whose_state_regresses_halts_before_it_saves_or_sends(expected_error):
    cluster = Cluster(has_master=False)
    cluster.allows_server_halts = True
    cluster.ask("SET key value")
    replica = cluster.server.replica
    driver = cluster.server.driver
    effects = []
    driver.run(replica.paxos.receive_prepare, Prepare(proposal_id=ProposalID(99, "B")))
    driver.storage.save = driver._send = effects.append  # noqa: SLF001

    def go_back():
        # Any message would do.
        replica.send("B", OtherChain())
        if "instance" in expected_error:
            replica.instance -= 1
        replica.paxos.state = NO_VOTES

    with pytest.raises(AssertionError, match=expected_error):
        driver.run(go_back)

    assert (driver.halted, effects) == (True, [])
    assert "A" in cluster.halted
