"""The section ``multipaxos`` of Patroni's YAML: where the servers are, and which one runs here."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from multipaxos.client import BadArgumentError, Value, connect
from multipaxos.client.blocking import BlockingShell
from multipaxos.client.cluster import Where, pool_for
from multipaxos.configuration.config import Config, ConfigError, load_config, read_config
from multipaxos.configuration.keys import keys_under
from multipaxos.configuration.toml_values import read_table

PLACES = ("hosts", "servers", "config")
"""The three ways to say where the servers are."""
TEXTS = ("config", "data_dir", "server", "password", "cacert", "cert", "key")
PATRONIS = ("namespace", "name", "scope", "loop_wait", "patronictl", "ttl", "retry_timeout")
"""Patroni copies these keys into the section."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Section:
    """
    What the section says. *connect* takes ``timeout_seconds``, and returns a client.

    With a *directory*, Patroni runs server *uid* of *config* itself, and keeps its state there.
    """

    connect: Callable[..., Value]
    config: Config | None
    uid: str
    directory: str | None


def read_section(section: Any) -> Section:
    """Return what *section* says; ConfigError says what is wrong with it."""
    if not isinstance(section, Mapping) or sum(place in section for place in PLACES) != 1:
        raise ConfigError(f"the section needs exactly one of {', '.join(PLACES)}")
    own = {key: value for key, value in section.items() if key not in PATRONIS}
    read_table(own, "", ("hosts", *TEXTS, *(keys_under("") if "servers" in own else ())))
    for key in TEXTS:
        if key in own and not (isinstance(own[key], str) and own[key]):
            raise ConfigError(f"{key} must be a text: put it in quotes")
    config = _config_in(own)
    if config is None and "data_dir" in own:
        raise ConfigError("data_dir runs a server here, which needs servers or config, not hosts")
    if "server" in own and "data_dir" not in own:
        raise ConfigError("server needs data_dir, the directory for its state")
    uid = str(own.get("server", section.get("name", "")))
    if config is not None and "data_dir" in own and uid and not section.get("patronictl"):
        config.server(uid)
    return Section(
        connect=_connector(config or _hosts_in(own), own),
        config=config,
        uid=uid,
        directory=own.get("data_dir"),
    )


def _config_in(own: Mapping[str, Any]) -> Config | None:
    if "hosts" in own:
        return None
    has_password = "password" in own
    if "config" in own:
        config = load_config(own["config"], reads_password=not has_password)
    else:
        # As in TOML, all keys become texts. Paths are relative to the working directory.
        document = json.loads(json.dumps({k: own[k] for k in own if k not in TEXTS}, default=str))
        document.setdefault("cluster", "patroni")
        config = read_config(document, Path.cwd() / "patroni.yml", reads_password=not has_password)
        config = replace(config, path=None)
    return replace(config, client_password=own["password"]) if has_password else config


def _hosts_in(own: Mapping[str, Any]) -> str:
    hosts = own["hosts"]
    if not isinstance(hosts, str | list):
        raise ConfigError(f"hosts must be a list of host:port, not {hosts!r}")
    return hosts if isinstance(hosts, str) else ", ".join(map(str, hosts))


def _connector(where: Where, own: Mapping[str, Any]) -> Callable[..., Value]:
    password, files = own.get("password"), (own.get("cacert"), own.get("cert"), own.get("key"))
    try:
        # This checks the arguments, and connects to nobody.
        pool_for(
            where, lambda _: BlockingShell(), name="patroni", password=password, tls_files=files
        )
    except BadArgumentError as error:
        raise ConfigError(str(error)) from error
    return partial(
        connect,
        where,
        name="patroni",
        password=password,
        tls_ca_file=files[0],
        tls_certificate_file=files[1],
        tls_key_file=files[2],
    )
