"""
Reads the section ``multipaxos`` of Patroni's configuration.

The section says how Patroni connects to its DCS, and whether it embeds one of that store's servers.
"""

import os
import stat
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from multipaxos.client import BadArgumentError
from multipaxos.configuration.advice import shell_quote
from multipaxos.configuration.cluster_key import read_keys
from multipaxos.configuration.config import Config, ConfigError, config_from_patroni
from multipaxos.configuration.patroni import PatroniSection, parse_section
from multipaxos.configuration.users import read_users
from multipaxos.stores.async_store import connect_async
from multipaxos.stores.store import Store, connect


@dataclass(frozen=True, slots=True, kw_only=True)
class DcsSettings:
    """The validated content of the section."""

    connect: Callable[..., Store]
    """Takes ``timeout_seconds``, and returns a ``Store``: the store's blocking client."""
    config: Config
    uid: str
    """The name of the server that this Patroni embeds, if it has a *directory*."""
    directory: Path | None
    """The embedded server's state directory; None if this Patroni is only a client."""
    path: Path | None
    """A file that the ``multipaxos`` commands accept as ``--config``."""


def read_section(section: Any) -> DcsSettings:
    """Parse and validate *section*. Raises ConfigError."""
    parsed = parse_section(section)
    path = _patroni_config_path()
    config = config_from_patroni(parsed, path, reads_password=True)
    uid = str(section.get("server", section.get("name", "")))
    if parsed.directory and uid and uid not in config.servers and not section.get("patronictl"):
        raise ConfigError(
            f"the cluster has no server {uid!r}, only {', '.join(config.servers)}. List it among "
            "the servers; or say with server which of them runs here; or leave out data_dir, and "
            "this Patroni runs none"
        )
    return DcsSettings(
        connect=_make_connect_function(parsed, config),
        config=config,
        uid=uid,
        directory=parsed.directory,
        path=path or config.path,
    )


def check_host(section: DcsSettings, postgresql_directory: str | None) -> None:
    """Raise ConfigError if this host lacks something that the embedded server needs to start."""
    if section.directory is None:
        return
    if find_spec("multipaxos.embedding") is None:
        raise ConfigError("data_dir runs a server here: install multipaxos, not only its client")
    if section.config.cluster_key_file is not None:
        read_keys(section.config.cluster_key_file)  # They encrypt the traffic between servers.
    if section.config.users_file is not None:
        read_users(section.config.users_file)
    directory = section.directory.resolve()
    existing = next(filter(os.path.exists, (directory, *directory.parents)))
    if not (existing.is_dir() and os.access(existing, os.W_OK | os.X_OK)):
        raise ConfigError(f"data_dir: this user cannot create files in {existing}")
    if existing == directory and directory.stat().st_mode & stat.S_IWOTH:
        raise ConfigError(
            f"data_dir: other users can write to it: run chmod go-w {shell_quote(directory)}"
        )
    if postgresql_directory and directory.is_relative_to(Path(postgresql_directory).resolve()):
        raise ConfigError("data_dir must be outside postgresql.data_dir, which Patroni may replace")


def _patroni_config_path() -> Path | None:
    """Return the configuration file from the command line, if this process is ``patroni``."""
    program = Path(sys.argv[0])
    is_patroni = program.stem == "patroni" or program.match("patroni/__main__.py")
    if is_patroni and len(sys.argv) > 1:
        return Path(sys.argv[-1]).absolute()
    return None


def _make_connect_function(section: PatroniSection, config: Config) -> Callable[..., Store]:
    cluster = config if section.hosts is None else section.hosts
    options: dict[str, Any] = {f"tls_{name}": path for name, path in section.tls_files.items()}
    options |= {"name": "patroni", "user": section.user, "password": section.password}
    try:
        # This checks the arguments, and would connect only if awaited.
        connect_async(cluster, **options)
    except BadArgumentError as error:
        raise ConfigError(str(error)) from error
    return partial(connect, cluster, **options)
