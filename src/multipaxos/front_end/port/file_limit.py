"""The operating system's limit on open files, which bounds the number of connections."""

import resource

RESERVED_FILES = 200
"""
The number of file descriptors that clients may not use. They are kept for the server's data files,
its connections to other servers, metrics and logs.
"""


def allowed_connections(connections: int) -> int:
    """
    Return how many of the wanted *connections* this process can have, at least one.

    If the limit on open files is too low, first raise it as far as the system allows.
    """
    wanted = connections + RESERVED_FILES
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return connections
    granted = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (granted, hard))
    except (OSError, ValueError):
        # Some systems have a further limit that getrlimit does not report. Keep the current limit.
        granted = soft
    return max(1, min(connections, granted - RESERVED_FILES))
