"""
Parses the section ``multipaxos`` in Patroni's YAML file.

The section says where our servers are, and which of them runs on this host.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.limits import TOP_LEVEL_CONFIG_KEYS
from multipaxos.configuration.paths import checked_path
from multipaxos.configuration.toml_values import read_table
from multipaxos.configuration.users import check_user_name
from multipaxos.text_file import read_text

SUFFIXES = (".yml", ".yaml")
SERVER_SOURCE_KEYS = ("hosts", "servers", "config")
"""The three ways to say where the servers are."""
TLS_FILES = {"cacert": "ca_file", "cert": "certificate_file", "key": "key_file"}
"""Patroni's names for a client's files, and ours."""
STRING_KEYS = ("config", "data_dir", "server", "user", "password", *TLS_FILES)
PATRONI_KEYS = ("namespace", "name", "scope", "loop_wait", "patronictl", "ttl", "retry_timeout")
"""Patroni copies these keys into the section."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PatroniSection:
    """
    The parsed section. Relative paths start at the working directory, as Patroni's own do.

    The servers are at *hosts*, in the *config_file*, or else in the *document*, which has the keys
    of such a file. Clients use *tls_files*. A server that runs here keeps its state in *directory*.
    """

    hosts: str | None
    config_file: str | None
    document: Mapping[str, Any]
    user: str | None
    password: str | None = field(repr=False)
    tls_files: Mapping[str, Path]
    directory: Path | None


def parse_section(section: object) -> PatroniSection:
    """Parse *section*, or raise ConfigError."""
    if not isinstance(section, Mapping) or sum(key in section for key in SERVER_SOURCE_KEYS) != 1:
        raise ConfigError(f"the section needs exactly one of {', '.join(SERVER_SOURCE_KEYS)}")
    options = {key: value for key, value in section.items() if key not in PATRONI_KEYS}
    known_keys = ["hosts", *STRING_KEYS]
    if "servers" in options:
        known_keys += TOP_LEVEL_CONFIG_KEYS
    read_table(options, "", known_keys)  # Rejects unknown keys.
    for key in STRING_KEYS:
        if key in options and not (isinstance(options[key], str) and options[key]):
            raise ConfigError(f"{key} must be a string: put it in quotes")
    if "hosts" in options and "data_dir" in options:
        raise ConfigError("data_dir runs a server here, which needs servers or config, not hosts")
    if "server" in options and "data_dir" not in options:
        raise ConfigError("server needs data_dir, the directory for its state")
    cluster_options = {key: value for key, value in options.items() if key not in STRING_KEYS}
    # The round trip through JSON turns all keys into strings, as in TOML.
    document = json.loads(json.dumps(cluster_options, default=str))
    hosts = _read_hosts(options["hosts"]) if "hosts" in options else None
    user = check_user_name(options["user"], "user") if "user" in options else None
    tls_files = {
        setting: checked_path(options[key], key)
        for key, setting in TLS_FILES.items()
        if key in options
    }
    directory = checked_path(options["data_dir"], "data_dir") if "data_dir" in options else None
    return PatroniSection(
        hosts=hosts,
        config_file=options.get("config"),
        document={"cluster": "patroni", **document},
        user=user,
        password=options.get("password"),
        tls_files=tls_files,
        directory=directory,
    )


def _read_hosts(hosts: object) -> str:
    if not isinstance(hosts, str | list):
        raise ConfigError(f"hosts must be a list of host:port, not {hosts!r}")
    return hosts if isinstance(hosts, str) else ", ".join(map(str, hosts))


def is_yaml(path: Path, text: str) -> bool:
    """Return whether *text*, the content of *path*, is meant for Patroni. A pipe has no suffix."""
    return path.suffix in SUFFIXES or re.search(r"(?m)^multipaxos *:", text) is not None


def read_yaml_directory(directory: Path) -> list[str]:
    """Return the content of the files that Patroni reads if it is given *directory*, in order."""
    files = sorted(directory.iterdir()) if directory.is_dir() else []
    return [read_text(file) for file in files if file.suffix in SUFFIXES and file.is_file()]


def section_from_yaml(*contents: str) -> PatroniSection:
    """Return the section in the *contents* of Patroni's files. Later files take precedence."""
    import yaml  # noqa: PLC0415 - the client alone does not depend on it

    merged: Any = {}
    for text in contents:
        try:
            merged = _deep_merge(merged, yaml.safe_load(text))
        except (yaml.YAMLError, ValueError) as error:
            # The error's own text would show the line, which may hold a password.
            mark = getattr(error, "problem_mark", None)
            where = f" at line {mark.line + 1}" if mark else ""
            raise ConfigError(f"it is not valid YAML{where}") from None
    if not isinstance(merged, dict) or "multipaxos" not in merged:
        raise ConfigError("Patroni's file needs a section multipaxos")
    return parse_section(merged["multipaxos"])


def _deep_merge(old: object, new: object) -> object:
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    merged = old | {key: _deep_merge(old.get(key), value) for key, value in new.items()}
    return {key: value for key, value in merged.items() if value is not None}
