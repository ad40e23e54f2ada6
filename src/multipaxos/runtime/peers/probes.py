"""
Gives each *question* to a peer (a WhereAreYou message) a random *mark*, which the reply repeats.

The mark matches a reply (IAmAt) to its question. That is needed because a reply may date from
before a restart, or may be replayed. The asker appends a fresh mark to the question's *birth*
field, which identifies the asker. Servers of every release copy that field into their reply.

The time at which the question was asked is not sent. The asker stores that time under the mark, and
adds it to the reply when the reply arrives.

The mark ends with the port on which the asker listens, because a TCP connection does not reveal
that port. So even a server that does not know the asker can reply.
"""

import re
import secrets
from dataclasses import replace

from composable_paxos import PeerID
from multipaxos.chain.messages import SAVE_COUNT_RELEASE, Envelope, IAmAt, WhereAreYou

PROBES_MAX = 4096
"""How many of our latest questions are remembered. Replies to earlier ones are ignored."""


class ProbeTracker:
    """Adds and removes the marks of questions and replies; notes each peer's protocol version."""

    def __init__(self, port: int) -> None:
        """Begin without questions, for a server that listens on *port*."""
        self._port = port
        self._probed_at: dict[str, float | None] = {}
        """Maps the mark of each of our recent questions to the time at which we asked it."""
        self._peer_nonces: dict[PeerID, str] = {}
        """The mark of each peer's latest question, which our answer must repeat."""
        self.releases: dict[PeerID, int] = {}
        """The protocol version that each peer announced most recently."""
        self.peers_with_save_counts: set[PeerID] = set()
        """
        The peers whose release understands *save counts* in messages.

        A save count says how often a server has saved its state. Servers use it to detect a state
        that was restored from an old copy; see ``old_copies``.
        """

    def add_nonce(self, envelope: Envelope) -> Envelope:
        """
        Return the outgoing *envelope*, with a mark added if it holds a question or a reply.

        Save counts (how often a server has saved its state) are removed from every question. They
        are also removed from other messages, unless the receiver is known to understand them.
        """
        message, receiver = envelope.message, envelope.receiver
        sends_save_counts = receiver in self.peers_with_save_counts
        if isinstance(message, WhereAreYou):
            incarnation_id = f"{message.birth}.{self._new_nonce(message.asked_at)}"
            message = replace(message, birth=incarnation_id, asked_at=None)
            # A question never carries our save count (how often we have saved our state). A peer
            # that was downgraded to an older release would refuse such a question, and only its
            # answer can tell us of the downgrade.
            sends_save_counts = False
        elif isinstance(message, IAmAt):
            nonce = self._peer_nonces.get(receiver)
            prober_id = f"{message.asked_in}.{nonce}" if nonce else message.asked_in
            save_counts = message.stamps if sends_save_counts else ()
            message = replace(message, asked_in=prober_id, stamps=save_counts)
        count = envelope.save_count if sends_save_counts else None
        return replace(envelope, message=message, save_count=count)

    def strip_nonce(self, envelope: Envelope) -> Envelope | None:
        """Strip the mark from an incoming *envelope*; None if it answers an unknown question."""
        match envelope.message:
            case WhereAreYou(birth=id_with_nonce) as probe:
                incarnation_id, _, self._peer_nonces[envelope.sender] = id_with_nonce.partition(".")
                self._record_release(envelope.sender, probe.release)
                return replace(envelope, message=replace(probe, birth=incarnation_id))
            case IAmAt(asked_in=id_with_nonce) as reply:
                prober_id, _, nonce = id_with_nonce.partition(".")
                if nonce not in self._probed_at:
                    return None
                self._record_release(envelope.sender, reply.release)
                reply = replace(reply, asked_in=prober_id, asked_at=self._probed_at[nonce])
                return replace(envelope, message=reply)
            case _:
                return envelope

    def _new_nonce(self, probed_at: float | None) -> str:
        nonce = f"{secrets.token_urlsafe(4)}.{self._port:04x}"
        self._probed_at[nonce] = probed_at
        if len(self._probed_at) > PROBES_MAX:
            del self._probed_at[next(iter(self._probed_at))]
        return nonce

    def _record_release(self, peer: PeerID, release: int) -> None:
        self.releases[peer] = release
        if release >= SAVE_COUNT_RELEASE:
            self.peers_with_save_counts.add(peer)
        else:
            self.peers_with_save_counts.discard(peer)


def advertised_port(envelope: Envelope) -> int | None:
    """Return the sender's port, if the incoming *envelope* is a WhereAreYou that carries it."""
    message = envelope.message
    port_match = isinstance(message, WhereAreYou) and re.search(
        r"\..+\.([0-9a-f]{4})\Z", message.birth
    )
    return int(port_match[1], 16) if port_match else None
