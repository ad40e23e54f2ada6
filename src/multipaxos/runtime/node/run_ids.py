"""
Tells the peers that know vouches from those of release 0.14.0 and earlier, which would drop them.

Those releases refuse any new field. But nearly every message has the random id of its sender's
process, so a prefix of that *run id* shows a newer server. The prefix follows an upgrade, and also
the way back, with the first message of the new process.
"""

import os

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue

VOUCHING_PREFIX = "v"
"""No hexadecimal digit, so no run id of an earlier release begins with it."""


def new_run_id() -> str:
    """Return a random id for this process."""
    return VOUCHING_PREFIX + os.urandom(6).hex()


def note_peer_run(replica: BaseReplicatedValue, uid: PeerID, run_id: str) -> None:
    """Tell *replica* whether the new process *run_id* of the peer *uid* knows vouches."""
    if run_id.startswith(VOUCHING_PREFIX):
        replica.peers_without_vouches -= {uid}
    else:
        replica.peers_without_vouches |= {uid}
