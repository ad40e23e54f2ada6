"""
Counts the *work* of commands: an estimate of their time, in units of about a nanosecond.

Work is computed from sizes and counts, never measured with a clock. So all servers count the same,
and refuse the same commands as too costly.

A write, a transaction and the writes of a script have one bound on their work, and one on the
memory that a command holds while it runs. Earlier versions have other limits: :mod:`.legacy_cost_limits`.
"""

from collections.abc import Callable
from contextvars import Context, ContextVar
from math import inf

from multipaxos.machines.state_machine import Failure

KEY_COST = 600
"""The work of visiting a key."""
MATCHED_KEY_COST = 500
"""The extra work, in estimated nanoseconds, for a key that matches a pattern and must be sorted."""
NON_ASCII_COST = 6
"""The work per character of encoding a non-ASCII text as bytes, or of decoding it."""
ESCAPE_COST = 50
"""The work of converting one character of a text in which invalid UTF-8 is escaped."""
PAGE_COST = 4000
"""The work of adding one node (a page) to the tree of a collection."""
BYTES_PER_COST_UNIT = 2
"""
The most bytes of memory that a command allocates per unit of work.

This covers both the memory for its result and the memory that it adds to the state.
"""
REQUEST_COST_MAX = 17_000_000_000
"""
The most work of one request that writes. All later writes wait for it.

No earlier version accepts a command or a transaction that takes more.
"""
QUICK_COST_MAX = 150_000_000
"""
The most work that is done without precautions.

It is too little to fill a server's memory or to cost a master its lease. A request that needs more
starts again: a write with its memory measured, and a read in a thread of the server that was asked.
"""
COMMAND_MEMORY_BYTES_MAX = 512 * 2**20
"""The most memory that one command of a write may hold while it runs, by its own estimate."""
OBJECT_BYTES = 100
"""The memory of a short text or number in a list, apart from its characters."""
COST_BETWEEN_CHECKS = 100_000
"""
The amount of work between two checks of whether the running commands must stop.

They must stop if the server has given up on them, or if they have exceeded ``CostMeter.cost_max``.
Since the first check only comes after this much work, never set ``cost_max`` below this value.
"""

TOO_COSTLY = Failure(
    f"REFUSED this would take each server more than about {REQUEST_COST_MAX // 10**9} s, or too much "
    "memory, while all other writes wait: do it in parts"
)
READ_TOO_SLOW = Failure("REFUSED this read takes too long to be answered at once")
"""The result of a read that needs more than BRIEF_WORK. A server then runs it again."""


class TooCostlyError(Exception):
    """The commands need too much work or memory. Their changes must be discarded."""


class AbandonedError(Exception):
    """The server has interrupted the commands. They have no result, and may be run again."""


_IS_ABANDONED = ContextVar[Callable[[], bool]]("is_abandoned", default=lambda: False)


def abandonable_context(is_abandoned: Callable[[], bool]) -> Context:
    """
    Return a ``contextvars`` context in which long commands can be interrupted.

    Such commands call *is_abandoned* from time to time, and raise AbandonedError if it returns
    True.
    """
    context = Context()
    context.run(_IS_ABANDONED.set, is_abandoned)
    return context


def raise_if_abandoned() -> None:
    """Raise AbandonedError if the server has given up on the running commands."""
    if _IS_ABANDONED.get()():
        raise AbandonedError


class CostMeter:
    """Counts the work of the commands that run in one keyspace, and enforces the limits on it."""

    total_cost = 0
    """The work of all commands so far."""
    cost_max: float = REQUEST_COST_MAX
    """The most work that all commands together may spend."""
    memory_bytes = 0
    """The bytes of memory that the commands hold: elements that they have read, and copies."""
    memory_bytes_max: float = COMMAND_MEMORY_BYTES_MAX
    """The most bytes that they may hold."""
    allocation_budget_bytes: float = inf
    """How many more bytes a long request may build in results and new data."""
    _next_check_cost: float = COST_BETWEEN_CHECKS
    """The value of ``spent`` above which the limits are checked again."""

    def add_cost(self, cost: int) -> None:
        """Count *cost*; raise TooCostlyError once the total exceeds ``cost_max``."""
        self.total_cost += cost
        if self.total_cost > self._next_check_cost:
            self._check_limits()

    def track_allocation(self, size: int) -> None:
        """Record that *size* bytes were allocated; raise TooCostlyError if that is too much."""
        self.allocation_budget_bytes -= size
        if self.allocation_budget_bytes < 0:
            raise TooCostlyError

    def track_memory(self, size: int) -> None:
        """Record that a command keeps *size* more bytes; raise TooCostlyError if too many."""
        self.memory_bytes += size
        if self.memory_bytes > self.memory_bytes_max:
            raise TooCostlyError

    def _check_limits(self) -> None:
        if self.total_cost > self.cost_max:
            raise TooCostlyError
        raise_if_abandoned()
        self._next_check_cost = min(self.cost_max, self.total_cost + COST_BETWEEN_CHECKS)


def cost_to_copy(text: str) -> int:
    """Return the work of turning *text* into bytes, or back."""
    return len(text) // 4 if text.isascii() else NON_ASCII_COST * len(text)


def cost_to_store(text: str) -> int:
    """Return the work of adding *text* to the state, which includes saving and loading it."""
    return len(text) // BYTES_PER_COST_UNIT if text.isascii() else NON_ASCII_COST * len(text)
