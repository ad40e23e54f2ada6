"""
Finds out whether servers still run, without logging in to them.

A member that receives a message addressed to another server replies with a removal notice. The
notice has its chain id, the members' births, and whether it lacks a majority.
"""

import select
import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from multipaxos.chain.messages import Envelope, OtherChain
from multipaxos.chain.successor_chains import origin_of
from multipaxos.client import Endpoint
from multipaxos.configuration.address import Address
from multipaxos.configuration.cluster_key import NO_KEY, read_keys
from multipaxos.configuration.config import Config
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.encryption import PeerEncryption
from multipaxos.runtime.peers.frames import DATAGRAM_BYTES_MAX
from multipaxos.runtime.peers.removal_notices import RemovalNotice, verify_notice

PROBE_SECONDS = 2.0
PAUSE_SECONDS = 0.5
PROBE_ATTEMPTS = 3
"""How often a probe is sent, because datagrams can be lost."""
PLACEHOLDER_UID = "-"
"""The sender and receiver named in a probe."""


def accepts_connections(endpoint: Endpoint) -> bool:
    """Return whether *endpoint* accepts a connection and keeps it open."""
    with suppress(OSError), socket.create_connection(endpoint, PROBE_SECONDS) as connection:
        # A port forwarder to a dead server accepts the connection too, but then closes it.
        readable, _, _ = select.select([connection], [], [], PAUSE_SECONDS)
        return not readable
    return False


def possibly_active_peers(config: Config, peers: Sequence[Address], chain_id: str) -> list[Address]:
    """
    Return the *peers* that may still decide links on a chain with the same origin as *chain_id*.

    The origin is the part of a chain id that stays the same when the cluster is restored from a
    backup, or re-formed by force after quorum loss.

    The *peers* may be only a part of their cluster. So the cluster counts as stopped only if the
    running peers are a minority, and each reports that it cannot reach a majority. A server that
    accepts connections but sends no notice may be frozen, or have another cluster key.
    """
    with ThreadPoolExecutor() as threads:
        are_open = threads.map(accepts_connections, [peer.endpoint for peer in peers])
        running = [peer for peer, is_listening in zip(peers, are_open, strict=True) if is_listening]
        replies = threads.map(partial(_probe_peer, config), running)
        notices = dict(zip(running, replies, strict=True))
    related = {
        peer: notice
        for peer, notice in notices.items()
        if notice is None or origin_of(notice.chain) == origin_of(chain_id)
    }
    has_stopped = all(
        notice is not None and notice.lacks_majority and 2 * len(related) <= len(notice.births)
        for notice in related.values()
    )
    return [] if has_stopped else [*related]


def _probe_peer(config: Config, peer: Address) -> RemovalNotice | None:
    keys = NO_KEY if config.cluster_key_file is None else read_keys(config.cluster_key_file)
    probe = Envelope(
        cluster=config.cluster,
        chain_id="",
        instance=0,  # The sender's link number.
        sender=PLACEHOLDER_UID,
        receiver=PLACEHOLDER_UID,
        message=OtherChain(),  # An empty message: only the wrong receiver matters.
    )
    encryption = PeerEncryption(config.cluster, PLACEHOLDER_UID, keys)
    messages = encryption.encrypt(encode_envelope(probe), PLACEHOLDER_UID)
    with suppress(OSError):
        family, kind, _, _, address = socket.getaddrinfo(*peer.endpoint, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as udp:
            for _ in range(PROBE_ATTEMPTS):
                for message in messages:
                    udp.sendto(message, address)
                readable, _, _ = select.select([udp], [], [], PAUSE_SECONDS)
                if readable:
                    return verify_notice(udp.recv(DATAGRAM_BYTES_MAX), keys)
    return None
