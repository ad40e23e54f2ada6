"""The table ``[options]`` of a configuration: defaults for the options of ``multipaxos server``."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, fields
from ipaddress import ip_address
from pathlib import Path

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.toml_values import read_boolean, read_path, read_table

TRANSPORTS = ("auto", "tcp")
"""How servers reach each other. "auto" uses UDP, and TCP for large messages."""
LOG_FORMATS = ("text", "json")


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerDefaults:
    """Each field stands for the option of its name. None leaves that option's own default."""

    state_dir: Path | None = None
    state_machine: str | None = None
    elect_master: bool = False
    quiet: bool = True
    """The traffic shows stored values, so a server prints it only if it is asked to."""
    trusted_network: bool = False
    log_format: str | None = None
    transport: str | None = None
    listen: str | None = None


def read_defaults(document: Mapping[str, object], directory: Path) -> ServerDefaults:
    """Return the table ``[options]`` of *document*, whose paths are relative to *directory*."""
    known_keys = [field.name for field in fields(ServerDefaults)]
    table = read_table(document.get("options", {}), "options", known_keys)

    def read_string(key: str, *choices: str) -> str | None:
        value = table.get(key)
        if value is None:
            return None
        if isinstance(value, str) and (not choices or value in choices):
            return value
        expected = " or ".join(choices) or "a text"
        raise ConfigError(f"options.{key} must be {expected}, not {value!r}")

    return ServerDefaults(
        state_dir=read_path(table, "options.state_dir", directory, example="/var/lib/multipaxos"),
        state_machine=read_string("state_machine"),
        elect_master=read_boolean(table.get("elect_master", False), "options.elect_master"),
        quiet=read_boolean(table.get("quiet", True), "options.quiet"),
        trusted_network=read_boolean(
            table.get("trusted_network", False), "options.trusted_network"
        ),
        log_format=read_string("log_format", *LOG_FORMATS),
        transport=read_string("transport", *TRANSPORTS),
        listen=_numeric_address(read_string("listen")),
    )


def _numeric_address(host: str | None) -> str | None:
    if host is None:
        return None
    with suppress(ValueError):
        return str(ip_address(host))
    raise ConfigError(f"options.listen must be a numeric address, or 0.0.0.0 for all, not {host!r}")
