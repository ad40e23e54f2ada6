"""The section ``multipaxos`` of Patroni's YAML: where the servers are, and which one runs here."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.limits import TOP_KEYS
from multipaxos.configuration.toml_values import read_table
from multipaxos.configuration.users import check_name
from multipaxos.text_file import read_text, user_path

SUFFIXES = (".yml", ".yaml")
PLACES = ("hosts", "servers", "config")
"""The three ways to say where the servers are."""
TLS_FILES = {"cacert": "ca_file", "cert": "certificate_file", "key": "key_file"}
"""Patroni's names for a client's files, and ours."""
TEXTS = ("config", "data_dir", "server", "user", "password", *TLS_FILES)
PATRONIS = ("namespace", "name", "scope", "loop_wait", "patronictl", "ttl", "retry_timeout")
"""Patroni copies these keys into the section."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PatroniSection:
    """
    What the section says. Relative paths start at the working directory, as Patroni's own do.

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
    """Return what *section* says; ConfigError says what is wrong with it."""
    if not isinstance(section, Mapping) or sum(place in section for place in PLACES) != 1:
        raise ConfigError(f"the section needs exactly one of {', '.join(PLACES)}")
    own = {key: value for key, value in section.items() if key not in PATRONIS}
    read_table(own, "", ("hosts", *TEXTS, *(TOP_KEYS if "servers" in own else ())))
    for key in TEXTS:
        if key in own and not (isinstance(own[key], str) and own[key]):
            raise ConfigError(f"{key} must be a text: put it in quotes")
    if "hosts" in own and "data_dir" in own:
        raise ConfigError("data_dir runs a server here, which needs servers or config, not hosts")
    if "server" in own and "data_dir" not in own:
        raise ConfigError("server needs data_dir, the directory for its state")
    # As in TOML, all keys become texts.
    document = json.loads(json.dumps({k: own[k] for k in own if k not in TEXTS}, default=str))
    return PatroniSection(
        hosts=_read_hosts(own["hosts"]) if "hosts" in own else None,
        config_file=own.get("config"),
        document={"cluster": "patroni", **document},
        user=check_name(own["user"], "user") if "user" in own else None,
        password=own.get("password"),
        tls_files={ours: user_path(own[key]) for key, ours in TLS_FILES.items() if key in own},
        directory=user_path(own["data_dir"]) if "data_dir" in own else None,
    )


def _read_hosts(hosts: object) -> str:
    if not isinstance(hosts, str | list):
        raise ConfigError(f"hosts must be a list of host:port, not {hosts!r}")
    return hosts if isinstance(hosts, str) else ", ".join(map(str, hosts))


def is_yaml(path: Path, text: str) -> bool:
    """Tell whether *text*, the content of *path*, is meant for Patroni. A pipe has no suffix."""
    return path.suffix in SUFFIXES or re.search(r"(?m)^multipaxos *:", text) is not None


def texts_in(directory: Path) -> list[str]:
    """Return the content of the files that Patroni reads if it is given *directory*, in order."""
    files = sorted(directory.iterdir()) if directory.is_dir() else []
    return [read_text(file) for file in files if file.suffix in SUFFIXES and file.is_file()]


def section_in(*texts: str) -> PatroniSection:
    """Return the section in Patroni's files, given as *texts*. Later ones override earlier ones."""
    import yaml  # noqa: PLC0415 - the client alone does not depend on it

    merged: Any = {}
    for text in texts:
        try:
            merged = _patched(merged, yaml.safe_load(text))
        except (yaml.YAMLError, ValueError) as error:
            # The error's own text would show the line, which may hold a password.
            mark = getattr(error, "problem_mark", None)
            where = f" at line {mark.line + 1}" if mark else ""
            raise ConfigError(f"it is not valid YAML{where}") from None
    if not isinstance(merged, dict) or "multipaxos" not in merged:
        raise ConfigError("Patroni's file needs a section multipaxos")
    return parse_section(merged["multipaxos"])


def _patched(old: object, new: object) -> object:
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    both = old | {key: _patched(old.get(key), value) for key, value in new.items()}
    return {key: value for key, value in both.items() if value is not None}
