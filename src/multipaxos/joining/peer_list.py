"""Parses and resolves the peer list, which has an entry for each voting server."""

import re
import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from ipaddress import ip_address

from typing_extensions import override

from multipaxos.configuration.address import PORT_MAX, Address, ConfigError, parse_address
from multipaxos.configuration.config import ServerConfig
from multipaxos.configuration.limits import is_uid

CLIENT_PORT = 7001
PEER_PORT_OFFSET = 100
"""Servers reach each other at the client port plus this offset."""
PROXY_PORT_OFFSET = 200
"""The local Redis proxy listens at the client port plus this offset."""
UID_NAME_LENGTH = 9
UID_DIGEST_LENGTH = 6


@dataclass(frozen=True, slots=True, order=True)
class Entry:
    """An entry of the peer list: a server's host and client port."""

    host: str
    port: int = CLIENT_PORT

    @override
    def __str__(self) -> str:
        """Return the entry as a user writes it, without the default port."""
        return str(self.server.client).removesuffix(f":{CLIENT_PORT}")

    @property
    def uid(self) -> str:
        """
        The name of the entry's server. It is stored in the cluster, so this rule must never change.

        >>> Entry("app-0").uid, Entry("app-0.app").uid, Entry("billing-service-10.billing").uid
        ('app-0', 'app-0-2289e9', 'billin-10-164024')
        """
        if self.port == CLIENT_PORT and is_uid(self.host):
            return self.host
        if self.is_ip_address:
            name = "ip-" + re.split(r"[.:]", self.host)[-1]
        else:
            # Shorten the first DNS label, but keep its trailing number.
            label, _, _ = self.host.partition(".")
            number = re.findall(r"-?[0-9]{1,4}$|$", label)[0]
            stem = label.removesuffix(number)[: UID_NAME_LENGTH - len(number)]
            name = stem.rstrip("-") + number
        digest = sha256(f"{self.host} {self.port}".encode()).hexdigest()
        return f"{name}-{digest[:UID_DIGEST_LENGTH]}"

    @property
    def server(self) -> ServerConfig:
        """The entry's server, with its addresses."""
        peer = Address(host=self.host, port=self.port + PEER_PORT_OFFSET)
        return ServerConfig(uid=self.uid, peer=peer, client=Address(host=self.host, port=self.port))

    @property
    def is_ip_address(self) -> bool:
        """Whether the host is an IP address."""
        return re.fullmatch(r"[0-9.]+|.*:.*", self.host) is not None

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine can reach the host, whatever DNS says."""
        if self.is_ip_address:
            return ip_address(self.host).is_loopback
        return self.host == "localhost"


def parse_entry(text: str, description: str) -> Entry:
    """Parse ``host`` or ``host:port``, or raise a ConfigError that names *description*."""
    text = text.strip()
    _, _, after_ipv6_address = text.rpartition("]")
    host_and_port = text if ":" in after_ipv6_address else f"{text}:{CLIENT_PORT}"
    address = parse_address(host_and_port, description)
    if address.port + PEER_PORT_OFFSET > PORT_MAX:
        raise ConfigError(
            f"{description} must have a port of at most {PORT_MAX - PEER_PORT_OFFSET}, because the "
            f"servers use the port that is {PEER_PORT_OFFSET} higher, not {text!r}"
        )
    return Entry(address.host.removesuffix("."), address.port)


def format_entries(entries: Iterable[Entry]) -> str:
    """Return *entries* as a comma-separated string."""
    return ", ".join(map(str, entries))


def entries_matching_hostname(entries: Sequence[Entry]) -> list[Entry]:
    """Return the *entries* that are this machine's host name, or begin with it and a dot."""
    name = socket.gethostname().lower()
    return [entry for entry in entries if f"{entry.host}.".startswith(f"{name}.")]


@dataclass(frozen=True, slots=True)
class ResolvedAddresses:
    """The IP addresses of a host, split by whether they belong to this machine."""

    local: tuple[str, ...] = ()
    remote: tuple[str, ...] = ()

    @property
    def is_loopback(self) -> bool:
        """Whether the host has addresses, and only this machine can reach them."""
        return bool(self.local) and all(ip_address(address).is_loopback for address in self.local)


def resolve_entry(entry: Entry) -> ResolvedAddresses:
    """Resolve the host of *entry*, which may block. The result is empty if DNS has no answer."""
    try:
        # As bytes, the name needs no codec. A thread must not import one while the program forks.
        results = socket.getaddrinfo(entry.host.encode("ascii"), None, type=socket.SOCK_DGRAM)
    except OSError:
        return ResolvedAddresses()
    addresses = sorted({str(socket_address[0]) for *_, socket_address in results})
    local = tuple(filter(_is_local_address, addresses))
    remote = tuple(address for address in addresses if address not in local)
    return ResolvedAddresses(local, remote)


def _is_local_address(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.bind((address, 0))
        return True
    return ip_address(address).is_loopback  # "localhost" may be ::1 although IPv6 is turned off.
