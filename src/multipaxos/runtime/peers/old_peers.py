"""
Refuses the peers whose release is too old to work with this one.

Releases 0.10.0 to 0.14.0 announce the same protocol release as ours. But a server with a state puts
the random id of its process into each message, and from 0.15.0 on that *run id* has a prefix.
"""

import os
from collections.abc import Callable

from composable_paxos import PeerID
from multipaxos.chain.messages import OLDEST_PEER_RELEASE, Envelope, WhereAreYou
from multipaxos.configuration.advice import TOO_OLD_RELEASES, UPGRADE_TOGETHER
from multipaxos.runtime.peers.receiving import DropReason, MessageDroppedError

RUN_ID_PREFIX = "v"
"""It is no hexadecimal digit. Release 0.15.0 takes a peer without it for old, too."""


def new_run_id() -> str:
    """Return a random id for this process."""
    return RUN_ID_PREFIX + os.urandom(6).hex()


class OldPeers:
    """Remembers which peers are too old, until a probe shows that they have been upgraded."""

    def __init__(self) -> None:
        self.uids: set[PeerID] = set()
        self.on_found: Callable[[str], None] = lambda _: None
        """Receives the advice for the operator."""

    def check(self, envelope: Envelope) -> None:
        """Raise MessageDroppedError if the sender of *envelope* is too old."""
        sender = envelope.sender
        reason = f"{sender} runs {TOO_OLD_RELEASES}, which cannot work with this release: "
        reason += UPGRADE_TOGETHER
        if _shows_old_release(envelope):
            if sender not in self.uids:
                self.uids.add(sender)
                self.on_found(reason)
        elif isinstance(envelope.message, WhereAreYou):
            self.uids.discard(sender)
        if sender in self.uids:
            raise MessageDroppedError(DropReason.OLD_RELEASE, reason)


def _shows_old_release(envelope: Envelope) -> bool:
    # Only a probe tells the protocol release. A server that holds its version understates it in
    # its replies.
    if isinstance(envelope.message, WhereAreYou) and envelope.message.release < OLDEST_PEER_RELEASE:
        return True
    if envelope.save_count is None:
        return False
    _, run_id, _ = envelope.save_count
    return not run_id.startswith(RUN_ID_PREFIX)
