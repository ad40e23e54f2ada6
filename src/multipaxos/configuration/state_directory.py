"""The platform's conventional directory for per-user state."""

from pathlib import Path

from multipaxos.configuration.address import ConfigError


def default_directory(cluster: str) -> Path:
    """
    Return the default state directory for the servers of *cluster*.

    Raises ConfigError if the user has no home directory, as in some services and containers.
    """
    directory = user_directory("multipaxos")
    if directory is None:
        raise ConfigError(
            "the state is in the home directory by default, but this user has none: name a "
            "directory with --state-dir, the same at each start"
        )
    return directory / cluster


def user_directory(program: str) -> Path | None:
    """Return the directory for the state of *program*; None if this user has no home."""
    from platformdirs import user_state_path  # noqa: PLC0415 - rarely needed

    try:
        path = user_state_path(program, appauthor=False)
    except RuntimeError:
        return None
    # Older versions of platformdirs leave "~" unexpanded, which would become a directory name.
    return path if path.is_absolute() else None
