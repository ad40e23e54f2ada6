"""Whether the other machines can reach a server at the address that it listens on."""

from collections.abc import Callable
from ipaddress import ip_address

from multipaxos.configuration.config import Address, Config
from multipaxos.runtime.peers.resolver import SocketAddress, look_up_own


def why_unreachable(
    config: Config,
    uid: str,
    *,
    look_up: Callable[[Address], tuple[int, SocketAddress]] = look_up_own,
) -> str | None:
    """
    Say why servers on other machines cannot reach *uid*; None if they can, or if there are none.

    On Debian and its derivatives, /etc/hosts maps the machine's own name to 127.0.1.1. A server
    that listens there starts normally, but no peer can reach it and no cluster forms.
    """
    own = config.server(uid).peer
    others = [other.peer.host for other in config.servers.values() if other.peer.host != own.host]
    if all(_is_loopback(host) for host in others):
        return None
    _, (numeric, _) = look_up(own)
    if not _is_loopback(numeric):
        return None
    if numeric == own.host:
        return (
            f"only this machine can reach {numeric}: if other servers run elsewhere, set "
            f"servers.{uid}.peer in the configuration to an address that they can reach"
        )
    return (
        f"{own.host} is {numeric} here, which only this machine can reach: if other servers run "
        f"elsewhere, change the address of {own.host} in /etc/hosts, or set servers.{uid}.peer in "
        "the configuration to an address that they can reach"
    )


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
