"""
Refuses the peers whose release is too old to work with this one.

Releases 0.10.0 to 0.14.0 announce the same protocol release as ours. But a server with a state puts
the random id of its process into its messages, and from 0.15.0 on that *run id* has a prefix.
"""

import os
from collections.abc import Callable

from composable_paxos import PeerID
from multipaxos.chain.messages import OLDEST_PEER_RELEASE, Envelope, IAmAt, WhereAreYou
from multipaxos.configuration.advice import TOO_OLD_RELEASES, UPGRADE_TOGETHER
from multipaxos.runtime.peers.receiving import DropReason, MessageDroppedError
from multipaxos.runtime.rollback_detection import RUN_ID_PREFIX


def new_run_id() -> str:
    """Return a random id for this process."""
    return RUN_ID_PREFIX + os.urandom(6).hex()


def describe_old_peer(uid: PeerID) -> str:
    """Return why the peer *uid* is refused, and the cure."""
    return f"{uid} runs {TOO_OLD_RELEASES}, which cannot work with this release: {UPGRADE_TOGETHER}"


class OldPeers:
    """Remembers which peers are too old, until a message shows that they have been upgraded."""

    def __init__(self) -> None:
        self.uids: set[PeerID] = set()
        self.on_found: Callable[[str], None] = lambda _: None
        """Receives the advice for the operator."""

    def check(self, envelope: Envelope) -> None:
        """Raise MessageDroppedError if the sender of *envelope* is too old."""
        sender = envelope.sender
        if _shows_new_release(envelope):
            self.uids.discard(sender)
        elif _shows_old_release(envelope) and sender not in self.uids:
            self.uids.add(sender)
            self.on_found(describe_old_peer(sender))
        if sender in self.uids:
            raise MessageDroppedError(DropReason.OLD_RELEASE, describe_old_peer(sender))


def _shows_new_release(envelope: Envelope) -> bool:
    if envelope.save_count is not None:
        _, run_id, _ = envelope.save_count
        return run_id.startswith(RUN_ID_PREFIX)
    # The old releases omit the count from their probes. A reply lacks it only if its sender has no
    # state. If that server is old after all, its first count shows that.
    return isinstance(envelope.message, IAmAt) and envelope.message.release >= OLDEST_PEER_RELEASE


def _shows_old_release(envelope: Envelope) -> bool:
    """Judge a message that does not show a new release."""
    # A server that holds its version understates its protocol release, except in a probe.
    message = envelope.message
    has_old_protocol = isinstance(message, WhereAreYou) and message.release < OLDEST_PEER_RELEASE
    return has_old_protocol or envelope.save_count is not None
