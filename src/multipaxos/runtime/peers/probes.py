"""
Adds a random nonce to each probe of a peer (WhereAreYou), which the reply (IAmAt) echoes.

The nonce matches a reply to its probe. That is needed because a reply may date from before a
restart, or may be replayed. The prober appends the nonce to the probe's ``birth`` field, which
holds its incarnation id. The peer copies that field into its reply's ``asked_in``.

The probe's send time (``asked_at``) is not transmitted. The prober stores that time under the
nonce, and adds it to the reply when the reply arrives.

The nonce ends with the port on which the prober listens, because a TCP connection does not reveal
that port. So even a server that does not know the prober can reply.
"""

import re
import secrets
from dataclasses import replace

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope, IAmAt, WhereAreYou

PROBES_MAX = 4096
"""How many of our latest probes are remembered. Replies to earlier probes are ignored."""


class ProbeTracker:
    """Adds and strips the nonces of probes and replies."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._probed_at: dict[str, float | None] = {}
        """Maps the nonce of each of our recent probes to its send time."""
        self._peer_nonces: dict[PeerID, str] = {}
        """The nonce of each peer's latest probe, which our reply must echo."""

    def add_nonce(self, envelope: Envelope) -> Envelope:
        """Return the outgoing *envelope*, which holds a probe or a reply, with its nonce added."""
        message = envelope.message
        if isinstance(message, WhereAreYou):
            incarnation_id = f"{message.birth}.{self._new_nonce(message.asked_at)}"
            message = replace(message, birth=incarnation_id, asked_at=None)
        elif isinstance(message, IAmAt):
            nonce = self._peer_nonces.get(envelope.receiver)
            prober_id = f"{message.asked_in}.{nonce}" if nonce else message.asked_in
            message = replace(message, asked_in=prober_id)
        return replace(envelope, message=message)

    def strip_nonce(self, envelope: Envelope) -> Envelope | None:
        """Strip the nonce from an incoming *envelope*; None if it answers an unknown probe."""
        match envelope.message:
            case WhereAreYou(birth=id_with_nonce) as probe:
                incarnation_id, _, nonce = id_with_nonce.partition(".")
                self._peer_nonces[envelope.sender] = nonce
                return replace(envelope, message=replace(probe, birth=incarnation_id))
            case IAmAt(asked_in=id_with_nonce) as reply:
                prober_id, _, nonce = id_with_nonce.partition(".")
                if nonce not in self._probed_at:
                    return None
                reply = replace(reply, asked_in=prober_id, asked_at=self._probed_at[nonce])
                return replace(envelope, message=reply)
            case _:
                return envelope

    def _new_nonce(self, probed_at: float | None) -> str:
        nonce = f"{secrets.token_urlsafe(4)}.{self._port:04x}"
        self._probed_at[nonce] = probed_at
        if len(self._probed_at) > PROBES_MAX:
            oldest_nonce = next(iter(self._probed_at))
            del self._probed_at[oldest_nonce]
        return nonce


def advertised_port(envelope: Envelope) -> int | None:
    """Return the sender's port, if the incoming *envelope* is a WhereAreYou that carries it."""
    message = envelope.message
    if not isinstance(message, WhereAreYou):
        return None
    port_match = re.search(r"\..+\.([0-9a-f]{4})\Z", message.birth)
    return int(port_match[1], 16) if port_match else None
