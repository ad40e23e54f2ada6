"""Reads and edits ``proxies.toml``, in which ``setup`` lists the hosts that serve clients."""

import re
import tomllib
from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from typing import TypeAlias

from multipaxos.cli.framework.toml_edits import edit_toml
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.limits import is_uid
from multipaxos.configuration.toml_values import read_table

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
    keys = [field.name for field in fields(ProxyHost)]
    table = {**DEFAULTS, **read_table(value, name, keys)}
    if table["role"] not in ROLES:
        raise ConfigError(f"{name}.role must be one of {', '.join(ROLES)}")
    if table["reads"] not in (CONFIRMED_READS, LEASE_READS):
        raise ConfigError(f"{name}.reads must be {CONFIRMED_READS} or {LEASE_READS}")
    for key in keys:
        # The values go into a systemd unit and to ssh without escaping.
        if not re.fullmatch(r"[\w/\[:][\w./:\[\]-]*", str(table.get(key, "")), re.ASCII):
            raise ConfigError(f"{name}.{key} must be an address, without spaces")
    return ProxyHost(**{key: str(table[key]) for key in keys})
