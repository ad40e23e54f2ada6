"""Loads the configuration of a server that is embedded in an application, and checks it."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from multipaxos.configuration.config import Config, ConfigError, built_in_config, load_config
from multipaxos.configuration.validation import config_problems, normalize_config
from multipaxos.runtime.operations.restore import backup_path
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.storage import default_directory
from multipaxos.runtime.storage.base import STATE_FILE_SUFFIXES


def read_config(config: Config | Path | str | None) -> Config:
    """Return the configuration that a program has given, or raise ConfigError."""
    if isinstance(config, Config):
        return normalize_config(config)
    if config is None:
        return built_in_config()  # The default cluster of three servers.
    return load_config(config)


def state_directory(config: Config, uid: str) -> Path:
    """Return where the server *uid* keeps its state, if the program names no directory."""
    if config.options.state_dir is None:
        return default_directory(config.cluster)
    # Releases up to 0.9.0 ignored state_dir, and their state must still be found.
    with suppress(ConfigError):
        legacy_directory = default_directory(config.cluster)
        state_files = (legacy_directory / f"{uid}{suffix}" for suffix in STATE_FILE_SUFFIXES)
        if any(map(os.path.lexists, (*state_files, backup_path(legacy_directory, uid)))):
            return legacy_directory
    return config.options.state_dir


def config_warnings(options: ServerOptions, *, has_explicit_directory: bool) -> Iterator[str]:
    """Yield what is invalid in the configuration of *options*, and what the server ignores."""
    for problem in config_problems(options.config):
        yield f"a file with its configuration would be refused: {problem}"
    configured = options.config.options
    if not has_explicit_directory and configured.state_dir not in (None, options.directory):
        yield (
            f"it ignores options.state_dir, because it has a state in {options.directory}. Stop "
            f"it, and move the files {options.uid}.* from there to {configured.state_dir}"
        )
