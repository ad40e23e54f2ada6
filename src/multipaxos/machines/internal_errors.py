"""
Limits the damage of our own bugs: an unexpected exception fails one request, not the server.

States are immutable, and a request changes only a working copy. So discarding that copy undoes all
that a failed request did. Commands are pure functions, so all servers that run the same release
fail in the same way, and they agree on the error result.

Fixing such a bug turns a failure into a success, so replaying the replicated log would then give a
different state. The fix therefore needs a new version of the state machine, like any other change
of behaviour.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy

from multipaxos.machines.keyspace.cost import AbandonedError, TooCostlyError
from multipaxos.machines.state_machine import Failure

INTERNAL_ERROR_TEXT = "internal error: this is a bug in multipaxos, and its log has the details"
INTERNAL_ERROR = Failure(f"REFUSED {INTERNAL_ERROR_TEXT}; nothing was written")
"""
The result of a request that has hit a bug.

It gives no details, because those may differ between servers.
"""

observers: list[Callable[[Exception], None]] = []
"""
Functions that are called with every exception that :func:`report_bug` handles, in any thread of
this process.
"""


def report_bug(error: Exception) -> Failure:
    """
    Report *error* to the observers, and return the error result for the failed request.

    Three exceptions are not handled, but raised again. MemoryError halts the server. TooCostlyError
    and AbandonedError are not bugs: a server raises them to interrupt a command that takes too
    long, or to cancel it.
    """
    if isinstance(error, MemoryError):
        raise error
    if isinstance(error, TooCostlyError | AbandonedError):
        # This frame refers to the original, which would form a cycle with its traceback. That
        # cycle would keep the callers' state in memory until the next garbage collection.
        raise copy(error)
    for observer in tuple(observers):
        observer(error)
    return INTERNAL_ERROR


def report_deterministic_bug(error: Exception) -> Failure:
    """
    Report *error* and return an error result, in code whose result all servers must agree on.

    A RecursionError is raised again instead: the depth of the stack differs between servers, so the
    other servers might not get the same error. Any other exception is passed to :func:`report_bug`.
    """
    if isinstance(error, RecursionError):
        raise error
    return report_bug(error)


@contextmanager
def reraise_bugs() -> Iterator[None]:
    """
    Make :func:`report_bug` raise each exception again while the ``with`` block runs.

    Tests and simulations use this, because they must not overlook any bug.
    """

    def raise_again(error: Exception) -> None:
        raise error

    observers.insert(0, raise_again)
    try:
        yield
    finally:
        observers.remove(raise_again)
