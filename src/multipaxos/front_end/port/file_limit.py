"""The operating system's limit on open files, which bounds the number of connections."""

from multipaxos.system.native import native  # The system calls of this platform.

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
    file_limit = native.allow_open_files(connections + RESERVED_FILES)
    return max(1, file_limit - RESERVED_FILES)
