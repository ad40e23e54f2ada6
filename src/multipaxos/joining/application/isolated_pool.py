"""Ends the use of a private cluster with its tests. A later write would be deleted with it."""

import os
import re
import threading
from collections.abc import Awaitable, Callable
from typing import TypeVar

from typing_extensions import override

from multipaxos.client.errors import ClosedError
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.joining import settings
from multipaxos.system.platforms import IS_WINDOWS

A = TypeVar("A")

_OWNER = re.compile(r"multipaxos-(\d+)-\w+$")
"""The name of a private cluster's directory has the id of the process that runs the tests."""


class PrivatePool(SessionPool):
    """The sessions of a store of a private cluster."""

    @override
    async def run(
        self, operation: Callable[..., Awaitable[A]], *arguments: object, deadline: float
    ) -> A:
        refuse_after_tests()
        return await super().run(operation, *arguments, deadline=deadline)


def refuse_after_tests() -> None:
    """Raise ClosedError if this process has a private cluster whose tests have ended."""
    if not settings.is_isolated():
        return
    has_ended = os.environ.get(settings.ISOLATED_VARIABLE) == settings.TESTS_ENDED
    if has_ended and not _is_part_of_exit():
        raise ClosedError(settings.TESTS_ENDED_MESSAGE)
    if _has_owner_exited():
        raise ClosedError(
            "the tests that have started this process have ended, and so has their private "
            f"cluster. To use the real cluster, unset {settings.ISOLATED_VARIABLE}"
        )


def _is_part_of_exit() -> bool:
    """Return whether the caller is a handler of ``atexit``, or a worker that ends with it."""
    caller, main = threading.current_thread(), threading.main_thread()
    return not main.is_alive() and (caller is main or caller.daemon)


def _has_owner_exited() -> bool:
    owner = _OWNER.search(settings.isolated_directory)
    if owner is None or int(owner[1]) == os.getpid() or IS_WINDOWS:  # There, signal 0 is Ctrl-C.
        return False
    try:
        os.kill(int(owner[1]), 0)
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    return False
