"""Checks the paths that users write in configurations, options and arguments."""

import os
import re
from pathlib import Path

from multipaxos.configuration.address import ConfigError
from multipaxos.text_file import user_path

_CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def checked_path(name: Path | str, key: str, directory: Path = Path()) -> Path:
    """
    Return the path that *name* means in *directory*, or raise a ConfigError for the setting *key*.

    Control characters are refused, because they usually come from the backslashes of a Windows
    path. A file or folder that has such a name already is accepted: it may hold a server's state.
    """
    path = user_path(name, directory)
    for part in (path, *path.parents):
        if _CONTROL_CHARACTER.search(part.name) and not os.path.lexists(part):
            raise ConfigError(
                f"{key} has a control character: {str(name)!r}. If it comes from a backslash, "
                "write slashes instead, or double each backslash"
            )
    return path


def optional_path(name: str, key: str, directory: Path = Path()) -> Path | None:
    """Like :func:`checked_path`, but return None if the setting was left out."""
    return checked_path(name, key, directory) if name else None
