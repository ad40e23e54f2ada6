"""The names and sizes that configurations, servers and clients must agree on."""

import re

from multipaxos.machines.charter import UID_PATTERN

CLUSTER_LENGTH_MAX = 32
CLUSTER_PATTERN = rf"\A[A-Za-z0-9_.-]{{1,{CLUSTER_LENGTH_MAX}}}\Z"

VALUE_BYTES_MAX = 64 * 2**20
"""The highest configurable limit on the size of a client's value."""
HISTORY_MAX = 10_000
"""How many links a server keeps for ``multipaxos history``, by default."""

END_OF_LINK = 2**53 - 1
"""A watch's position is a link and the index of a change in it. This index follows all changes."""


def is_uid(text: str) -> bool:
    """Return whether *text* can name a server: 1 to 16 letters, digits, ``_-``."""
    return re.search(UID_PATTERN, text) is not None


def is_cluster_name(text: str) -> bool:
    """Return whether *text* can name a cluster: 1 to 32 letters, digits, ``_-.``."""
    return re.search(CLUSTER_PATTERN, text) is not None
