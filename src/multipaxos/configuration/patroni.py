"""
Parses the section ``multipaxos`` in Patroni's YAML file.

The section says where our servers are, and which of them runs on this host.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any

from msgspec import Meta, defstruct

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.paths import checked_path, optional_path
from multipaxos.configuration.schema import Document
from multipaxos.configuration.toml_values import Table, Text, read_table
from multipaxos.configuration.users import check_user_name
from multipaxos.text_file import read_text

SUFFIXES = (".yml", ".yaml")
SERVER_SOURCE_KEYS = ("hosts", "servers", "config")
"""The three ways to say where the servers are."""
TLS_FILES = {"cacert": "ca_file", "cert": "certificate_file", "key": "key_file"}
"""Patroni's names for a client's files, and ours."""
PATRONI_KEYS = ("namespace", "name", "scope", "loop_wait", "patronictl", "ttl", "retry_timeout")
"""Patroni copies these keys into the section."""


class _Section(Table):
    hosts: Annotated[str | list[str], Meta(description="a list of host:port")] = ""
    config: Text = ""
    data_dir: Text = ""
    server: Text = ""
    user: Text = ""
    password: Text = ""
    cacert: Text = ""
    cert: Text = ""
    key: Text = ""


_CLUSTER_KEYS = Document.__struct_fields__
_SectionWithServers: Any = defstruct(
    "_SectionWithServers", [(key, Any, None) for key in _CLUSTER_KEYS], bases=(_Section,)
)
"""A section that lists the servers may have all the keys of a configuration file."""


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
    options = {str(key): value for key, value in section.items() if key not in PATRONI_KEYS}
    schema = _SectionWithServers if "servers" in options else _Section
    table = read_table(options, "", schema, has_secrets=True)
    if "hosts" in options and table.data_dir:
        raise ConfigError("data_dir runs a server here, which needs servers or config, not hosts")
    if table.server and not table.data_dir:
        raise ConfigError("server needs data_dir, the directory for its state")
    cluster_options = {key: value for key, value in options.items() if key in _CLUSTER_KEYS}
    # The round trip through JSON turns all keys into strings, as in TOML.
    document = json.loads(json.dumps(cluster_options, default=str))
    hosts = options.get("hosts")
    tls_files = {
        setting: checked_path(options[key], key)
        for key, setting in TLS_FILES.items()
        if key in options
    }
    return PatroniSection(
        hosts=", ".join(hosts) if isinstance(hosts, list) else hosts,
        config_file=table.config or None,
        document={"cluster": "patroni", **document},
        user=check_user_name(table.user, "user") if table.user else None,
        password=table.password or None,
        tls_files=tls_files,
        directory=optional_path(table.data_dir, "data_dir"),
    )


def read_yaml_files(path: Path) -> list[str]:
    """Return the content of *path* if it is named like YAML, or of such files in that directory."""
    if not path.is_dir():
        return [read_text(path)] if path.suffix.lower() in SUFFIXES else []
    files = sorted(path.iterdir())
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
