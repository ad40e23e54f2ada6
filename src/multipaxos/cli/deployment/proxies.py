"""Reads and edits ``proxies.toml``, in which ``setup`` lists the hosts that serve clients."""

import tomllib
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from multipaxos.cli.framework.toml_edits import edit_toml
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.limits import is_uid
from multipaxos.configuration.toml_values import Table, read_table

PROXIES = "proxies.toml"
HEADING = "# The hosts that get a proxy. listen and metrics are options of 'multipaxos proxy'.\n"
LISTEN = "127.0.0.1:6379"
METRICS_PORT = 9121
PROXY = "proxy"
VALKEY = "valkey"
FORWARDER = "forwarder"
ROLES = (PROXY, VALKEY, FORWARDER)
"""The subcommand that a host runs: ``proxy``, ``valkey``, or ``valkey --forward-only``."""
CONFIRMED_READS = "confirmed"
LEASE_READS = "lease"
DEFAULTS = {"role": PROXY, "reads": CONFIRMED_READS}


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxyHost:
    """The *host* of an application, and the addresses of its proxy."""

    host: str
    listen: str
    metrics: str
    role: str = PROXY
    reads: str = CONFIRMED_READS
    """Whether a Valkey primary confirms its role with the cluster for reads, or trusts a lease."""


Proxies: TypeAlias = Mapping[str, ProxyHost]
"""Proxies by name."""

# These values go into a systemd unit and to ssh without escaping.
_Address = Annotated[
    str, Meta(pattern=r"(?a)\A[\w/\[:][\w./:\[\]-]*\Z", description="an address, without spaces")
]
_Role = Annotated[
    Literal["proxy", "valkey", "forwarder"], Meta(description=f"one of {', '.join(ROLES)}")
]
_Reads = Annotated[Literal["confirmed", "lease"], Meta(description="confirmed or lease")]


class _ProxyTable(Table):
    host: _Address
    listen: _Address
    metrics: _Address
    role: _Role = "proxy"
    reads: _Reads = "confirmed"


def parse_proxies(text: str) -> Proxies:
    """Return the proxies in *text*, or raise ConfigError."""
    try:
        return {name: _parse_proxy(table, name) for name, table in tomllib.loads(text).items()}
    except (ConfigError, ValueError) as error:
        raise ConfigError(f"in {PROXIES}: {error}") from error


def with_proxies(text: str, proxies: Proxies) -> str:
    """Return the file's *text* with just these *proxies*. Existing entries are unchanged."""
    listed = parse_proxies(text)
    text = text or HEADING
    for name, proxy in proxies.items():
        if name not in listed:
            # Leave out defaults, because earlier releases refuse unknown keys.
            values = [item for item in asdict(proxy).items() if item not in DEFAULTS.items()]
            text = edit_toml(text, (name,), dict(values))
    for name in listed:
        if name not in proxies:
            text = edit_toml(text, (name,), None)
    return text


def _parse_proxy(value: object, name: str) -> ProxyHost:
    if not is_uid(name):
        raise ConfigError(f"{name!r} is not a name of 1 to 16 letters, digits, '_' or '-'")
    return ProxyHost(**msgspec.structs.asdict(read_table(value, name, _ProxyTable)))
