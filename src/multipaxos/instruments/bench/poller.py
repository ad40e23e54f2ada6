"""Waits for sockets: with ``epoll`` on Linux, and with the slower ``poll`` elsewhere."""

import select
from typing import Any

READING = select.POLLIN
WRITING = select.POLLOUT
"""The events have the same numbers in ``epoll``."""


def make_poller(seconds: float) -> tuple[Any, float]:
    """Return a polling object, and the timeout of *seconds* in the unit that it takes."""
    if hasattr(select, "epoll"):
        return select.epoll(), seconds
    return select.poll(), seconds * 1000
