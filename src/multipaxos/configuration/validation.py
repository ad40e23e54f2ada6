"""Checks a :class:`Config` that a program has built, by the rules for a configuration file."""

from collections.abc import Iterator, Mapping
from dataclasses import asdict, fields, replace
from pathlib import Path
from typing import Any, TypeVar

from multipaxos.chain.settings import Settings
from multipaxos.configuration.address import Address, ConfigError
from multipaxos.configuration.config import Config, ServerConfig, read_config
from multipaxos.configuration.paths import checked_path
from multipaxos.configuration.server_defaults import ServerDefaults
from multipaxos.configuration.tls_files import TlsFiles

T = TypeVar("T", Config, ServerDefaults, TlsFiles)

_VALID_SERVER = {"peer": "127.0.0.1:1", "client": "127.0.0.1:2"}
_VALID_DOCUMENT: Mapping[str, object] = {"cluster": "main", "servers": {"A": _VALID_SERVER}}
"""A valid file, in which one part at a time is replaced by the part to check."""


def normalize_config(config: Config) -> Config:
    """Return *config* with file names converted to paths; raise ConfigError if it cannot work."""
    _check_types(config)
    # Servers refuse each other's messages if those have an invalid name in them.
    if len(config.servers) > 1 and (problem := next(_name_problems(config), None)):
        raise ConfigError(problem)
    tls = config.tls and _with_paths(config.tls)
    return replace(_with_paths(config), tls=tls, options=_with_paths(config.options))


def config_problems(config: Config) -> Iterator[str]:
    """Yield each reason why the normalized *config* would be refused if it came from a file."""
    yield from _name_problems(config)
    for uid, server in config.servers.items():
        if server.uid != uid:
            yield f"servers[{uid!r}] has the uid {server.uid!r}, but its key is its name"
    addresses = {
        uid: {key: str(address) for key, address in server.addresses.items()}
        for uid, server in config.servers.items()
    }
    options = {key: string for key, string in asdict(config.options).items() if type(string) is str}
    yield from _section_problems(servers=addresses)
    yield from _section_problems(settings=asdict(config.settings))
    # The history is the decided links that a server keeps.
    yield from _section_problems(history={"links_max": config.history_max})
    yield from _section_problems(limits={"value_bytes_max": config.value_bytes_max})
    yield from _section_problems(options=options)


def _name_problems(config: Config) -> Iterator[str]:
    yield from _section_problems(cluster=config.cluster)
    for uid in config.servers:
        yield from _section_problems(servers={uid: _VALID_SERVER})


def _section_problems(**section: object) -> Iterator[str]:
    try:
        read_config({**_VALID_DOCUMENT, **section}, Path(), reads_password=False)
    except ConfigError as error:
        yield str(error)


def _check_types(config: Config) -> None:
    _require_type(config.cluster, str, "cluster", "a text")
    _require_type(config.servers, Mapping, "servers", "a dict from each uid to its ServerConfig")
    for uid, server in config.servers.items():
        _require_type(uid, str, "each key of servers", "a text")
        _require_type(server, ServerConfig, f"servers[{uid!r}]", "a ServerConfig")
        for key, address in ({"peer": None, "client": None} | server.addresses).items():
            _require_type(address, Address, f"servers[{uid!r}].{key}", "an Address")
            port = getattr(address, "port", None)
            _require_type(port, int, f"servers[{uid!r}].{key}.port", "an int")
    _require_type(config.settings, Settings, "settings", "a Settings")
    for name, number in asdict(config.settings).items():
        _require_type(number, int | float, f"settings.{name}", "a number")
    for name in ("history_max", "value_bytes_max"):
        _require_type(getattr(config, name), int | float, name, "a number")
    _require_type(config.tls, TlsFiles | None, "tls", "a TlsFiles")
    _require_type(config.options, ServerDefaults, "options", "a ServerDefaults")


def _require_type(value: object, expected_type: Any, key: str, description: str) -> None:
    if not isinstance(value, expected_type):
        raise ConfigError(f"{key} must be {description}, not {value!r}")


def _with_paths(section: T) -> T:
    paths: dict[str, Any] = {}
    for field in fields(section):
        value = getattr(section, field.name)
        if field.name.endswith(("_file", "_dir")) and isinstance(value, str):
            paths[field.name] = checked_path(value, field.name)
    return replace(section, **paths)
