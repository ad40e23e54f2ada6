"""Finds out whether servers still run, without logging in to them."""

import select
import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from multipaxos.chain.messages import Envelope, OtherChain
from multipaxos.chain.succession import origin_of
from multipaxos.client import Endpoint
from multipaxos.configuration.address import Address
from multipaxos.configuration.cluster_key import NO_KEY, read_keys
from multipaxos.configuration.config import Config
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.bulletins import Bulletin, checked
from multipaxos.runtime.peers.frames import DATAGRAM_BYTES_MAX
from multipaxos.runtime.peers.seals import Seals

PROBE_SECONDS = 2.0
PAUSE_SECONDS = 0.5
QUESTIONS = 3
"""How often a server is asked for a bulletin, because datagrams can be lost."""
NOBODY = "-"
"""The receiver of the question. A member answers a message for another server with a bulletin."""


def is_open(endpoint: Endpoint) -> bool:
    """Tell whether a program takes a connection and keeps it, unlike a forwarder to a dead one."""
    with suppress(OSError), socket.create_connection(endpoint, PROBE_SECONDS) as connection:
        return not select.select([connection], [], [], PAUSE_SECONDS)[0]
    return False


def still_deciding(config: Config, peers: Sequence[Address], chain_id: str) -> list[Address]:
    """
    Return those of the *peers* that keep *chain_id* or a relative, unless they cannot decide.

    The *peers* may be only a part of their cluster. So it counts as stopped only if those that run
    are a minority, and each says in its bulletin that no majority answers it. A server that takes
    connections but sends no bulletin may be frozen, or have another key.
    """
    with ThreadPoolExecutor() as threads:
        are_open = threads.map(is_open, [peer.endpoint for peer in peers])
        running = [peer for peer, is_so in zip(peers, are_open, strict=True) if is_so]
        told = dict(
            zip(running, threads.map(partial(_bulletin_from, config), running), strict=True)
        )
    related = {
        peer: bulletin
        for peer, bulletin in told.items()
        if bulletin is None or origin_of(bulletin.chain) == origin_of(chain_id)
    }
    has_stopped = all(
        bulletin is not None
        and bulletin.lacks_majority
        and 2 * len(related) <= len(bulletin.births)
        for bulletin in related.values()
    )
    return [] if has_stopped else [*related]


def _bulletin_from(config: Config, peer: Address) -> Bulletin | None:
    keys = NO_KEY if config.cluster_key_file is None else read_keys(config.cluster_key_file)
    question = Envelope(
        cluster=config.cluster,
        chain_id="",
        instance=0,
        sender=NOBODY,
        receiver=NOBODY,
        message=OtherChain(),
    )
    messages = Seals(config.cluster, NOBODY, keys).seal(encode_envelope(question), NOBODY)
    with suppress(OSError):
        family, kind, _, _, address = socket.getaddrinfo(*peer.endpoint, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as udp:
            for _ in range(QUESTIONS):
                for message in messages:
                    udp.sendto(message, address)
                if select.select([udp], [], [], PAUSE_SECONDS)[0]:
                    return checked(udp.recv(DATAGRAM_BYTES_MAX), keys)
    return None
