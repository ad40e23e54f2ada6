"""
Keeps clients away from the old versions of the built-in state machines.

Those versions only replay stored links. They would misread the commands that a server builds today.
"""

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.state_machine import Command
from multipaxos.machines.version_gates import OLDEST_SERVED_VERSION
from multipaxos.runtime.node.costly_reads import READ_BARRIER


def why_version_unserved(replica: BaseReplicatedValue) -> str | None:
    """Return the reason and the cure if the chain is at a version that is no longer served."""
    version = replica.machine.version
    if version >= OLDEST_SERVED_VERSION or not replica.newest_machine.is_built_in:
        return None
    return (
        f"the cluster is still at version {version} of its state machine, and serves only once it "
        "has switched: upgrade all servers, then run 'multipaxos upgrade finish'"
    )


def works_at_any_version(command: Command) -> bool:
    """Return whether *command* changes the members or the rules, or begins a backup."""
    return command[0] == MULTIPAXOS or command == READ_BARRIER
