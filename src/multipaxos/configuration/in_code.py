"""Checks a :class:`Config` that a program has built, by the rules for a configuration file."""

from collections.abc import Iterator, Mapping
from dataclasses import asdict, fields, replace
from pathlib import Path
from typing import Any, TypeVar

from multipaxos.chain.settings import Settings
from multipaxos.configuration.address import Address, ConfigError
from multipaxos.configuration.config import Config, ServerConfig, read_config
from multipaxos.configuration.server_defaults import ServerDefaults
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.text_file import user_path

T = TypeVar("T", Config, ServerDefaults, TlsFiles)

_SERVER = {"peer": "127.0.0.1:1", "client": "127.0.0.1:2"}
_VALID: Mapping[str, object] = {"cluster": "main", "servers": {"A": _SERVER}}
"""A valid file, in which one part at a time is replaced by the part to check."""


def usable(config: Config) -> Config:
    """Return *config*, with paths in place of texts; raise ConfigError if it cannot work."""
    _check_types(config)
    # Servers refuse each other's messages if those have an invalid name in them.
    if len(config.servers) > 1 and (mistake := next(_mistakes_in_names(config), None)):
        raise ConfigError(mistake)
    tls = config.tls and _with_paths(config.tls)
    return replace(_with_paths(config), tls=tls, options=_with_paths(config.options))


def mistakes_in(config: Config) -> Iterator[str]:
    """Yield why a file with the content of the usable *config* would be refused."""
    yield from _mistakes_in_names(config)
    for uid, server in config.servers.items():
        if server.uid != uid:
            yield f"servers[{uid!r}] has the uid {server.uid!r}, but its key is its name"
    addresses = {
        uid: {key: str(address) for key, address in server.addresses.items()}
        for uid, server in config.servers.items()
    }
    options = {key: text for key, text in asdict(config.options).items() if type(text) is str}
    yield from _mistake(servers=addresses)
    yield from _mistake(settings=asdict(config.settings))
    yield from _mistake(history={"links_max": config.history_max})
    yield from _mistake(limits={"value_bytes_max": config.value_bytes_max})
    yield from _mistake(options=options)


def _mistakes_in_names(config: Config) -> Iterator[str]:
    yield from _mistake(cluster=config.cluster)
    for uid in config.servers:
        yield from _mistake(servers={uid: _SERVER})


def _mistake(**part: object) -> Iterator[str]:
    try:
        read_config({**_VALID, **part}, Path(), reads_password=False)
    except ConfigError as error:
        yield str(error)


def _check_types(config: Config) -> None:
    _require(config.cluster, str, "cluster", "a text")
    _require(config.servers, Mapping, "servers", "a dict from each uid to its ServerConfig")
    for uid, server in config.servers.items():
        _require(uid, str, "each key of servers", "a text")
        _require(server, ServerConfig, f"servers[{uid!r}]", "a ServerConfig")
        for key, address in ({"peer": None, "client": None} | server.addresses).items():
            _require(address, Address, f"servers[{uid!r}].{key}", "an Address")
            _require(getattr(address, "port", None), int, f"servers[{uid!r}].{key}.port", "an int")
    _require(config.settings, Settings, "settings", "a Settings")
    for name, number in asdict(config.settings).items():
        _require(number, int | float, f"settings.{name}", "a number")
    for name in ("history_max", "value_bytes_max"):
        _require(getattr(config, name), int | float, name, "a number")
    _require(config.tls, TlsFiles | None, "tls", "a TlsFiles")
    _require(config.options, ServerDefaults, "options", "a ServerDefaults")


def _require(value: object, kind: Any, key: str, what: str) -> None:
    if not isinstance(value, kind):
        raise ConfigError(f"{key} must be {what}, not {value!r}")


def _with_paths(part: T) -> T:
    names = (each.name for each in fields(part) if each.name.endswith(("_file", "_dir")))
    texts = {name: text for name in names if isinstance(text := getattr(part, name), str)}
    paths: dict[str, Any] = {name: user_path(text) for name, text in texts.items()}
    return replace(part, **paths)
