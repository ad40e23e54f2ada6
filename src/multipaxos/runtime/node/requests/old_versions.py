"""
Keeps clients away from the old versions of the built-in state machines.

Those versions only replay stored links. They would misread the commands that a server builds today.
"""

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.configuration.advice import JOIN_CLUSTER_NAME
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.state_machine import Command
from multipaxos.machines.version_gates import OLDEST_SERVED_VERSION
from multipaxos.runtime.node.requests.costly_reads import READ_BARRIER


def why_version_unserved(replica: BaseReplicatedValue) -> str | None:
    """Return the reason and the cure if the chain is at a version that is no longer served."""
    version = replica.machine.version
    if version >= OLDEST_SERVED_VERSION or not replica.newest_machine.is_built_in:
        return None
    reason = (
        f"the cluster is still at version {version} of its state machine, and serves only once it "
        "has switched: run 'multipaxos upgrade finish'"
    )
    if replica.membership.cluster == JOIN_CLUSTER_NAME:
        # A program that ends at this error takes its server with it.
        reason += ", while each voter runs a program that calls join() and then only waits"
    return reason


def works_at_any_version(command: Command) -> bool:
    """Return whether *command* changes the members or the rules, or begins a backup."""
    return command[0] == MULTIPAXOS or command == READ_BARRIER
