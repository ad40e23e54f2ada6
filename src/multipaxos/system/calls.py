"""
Says what happens if the system refuses a call, as sandboxes and emulators do.

A process goes on without an optional call. It fails without a needed call, and names that call.
"""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

optional_call = suppress(OSError, ImportError, AttributeError, ValueError, LookupError)
"""
Ends its block if a call is refused, a module or function is missing, or an answer is malformed.

Never write or sync the state in such a block.
"""


@contextmanager
def needed_call(name: str) -> Iterator[None]:
    """Add the call's *name* to an OSError from the block. The error keeps its errno and class."""
    try:
        yield
    except OSError as error:
        error.strerror = f"{name} failed: {error.strerror}"
        raise


def require_socket_option(level: int, name: str) -> None:
    """Raise OSError if the system refuses an option that Twisted or asyncio insists on setting."""
    with socket.socket() as probe, needed_call(f"the socket option {name}"):
        probe.setsockopt(level, getattr(socket, name), 1)
