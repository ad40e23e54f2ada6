"""
The list of a cluster's former servers: one peer address on each line.

It is a file beside the configuration, because an earlier release would refuse another key there. A
comment marks each server that was taken out of the configuration while it still served. It gives
the origin of that server's chain: the prefix of the chain's id. A successor chain has the same
origin.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import TypeAlias

from multipaxos.configuration.address import Address, ConfigError, parse_address
from multipaxos.text_file import TextFileError, read_text

HEADING = (
    "# The peer addresses of former servers. After a recovery or a restore, the servers keep\n"
    "# telling these to stop. Delete the line of a host that can never come back.\n"
)
LAST_SEEN_MARKER = "last seen serving"
UNKNOWN_ORIGIN = "unknown"
"""The placeholder for the origin if a server was running, but did not report its status."""

FormerServers: TypeAlias = Mapping[Address, str]
"""For each peer address, the origin of the chain that was last seen served there; empty if none."""


def former_path(config_path: Path) -> Path:
    """Return where the list is for the configuration *config_path*."""
    return config_path.with_suffix(".former")


def read_former_servers(config_path: Path) -> FormerServers:
    """Return the servers that are listed beside *config_path*, or raise ConfigError."""
    path = former_path(config_path)
    try:
        lines = read_text(path).splitlines() if os.path.lexists(path) else []
    except (OSError, TextFileError) as error:
        raise ConfigError(f"cannot read {path}: {error}") from error
    former = {}
    for line in lines:
        entry, _, comment = line.partition("#")
        if entry.strip():
            address = parse_address(entry.strip(), f"each line of {path}")
            _, _, origin = comment.partition(LAST_SEEN_MARKER)
            former[address] = origin.strip()
    return former


def format_former_servers(former: FormerServers) -> str:
    """Return the text of a list of the *former* servers."""
    lines = [HEADING]
    for address, origin in former.items():
        comment = f"  # {LAST_SEEN_MARKER} {origin}" if origin else ""
        lines.append(f"{address}{comment}\n")
    return "".join(lines)
