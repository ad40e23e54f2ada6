"""Warns if a server that other machines can reach is missing a security setting."""

from ipaddress import ip_address

from multipaxos.configuration.address import Address
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.peers.resolver import look_up_own

REMEDIES = {
    "pose as another server": "cluster_key_file",
    "read and change everything": "client_password_file",
    "read the password on its way": "[tls]",
}
"""What an attacker can do, and the setting that prevents it."""


def why_exposed(options: ServerOptions) -> str | None:
    """Describe what an attacker could do to a server with these *options*, or return None."""
    config = options.config
    asks_for_certificates = config.tls is not None and config.tls.client_ca_file is not None
    asks_for_passwords = config.client_password is not None or config.users_file is not None
    is_open = {
        "pose as another server": config.cluster_key_file is None
        and len(config.servers) > 1
        and _is_reachable(options.peer_address),
        "read and change everything": not asks_for_passwords
        and not asks_for_certificates
        and _is_reachable(options.client_address),
        "read the password on its way": asks_for_passwords
        and config.tls is None
        and _is_reachable(options.client_address),
    }
    found = [attack for attack, is_possible in is_open.items() if is_possible]
    if not found:
        return None
    remedies = " and ".join(REMEDIES[attack] for attack in found)
    return f"anybody in its network can {' and '.join(found)}: set {remedies} in the configuration"


def _is_reachable(address: Address) -> bool:
    """Return whether other machines can reach *address*."""
    _, (numeric, _) = look_up_own(address)
    return not ip_address(numeric.partition("%")[0]).is_loopback
