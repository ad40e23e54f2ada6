"""
Meters the cost of commands: an estimate of their running time, in units of about a nanosecond.

The cost is computed from sizes and counts, never measured with a clock. So all servers compute the
same cost, and refuse the same commands as too costly.

A write, a transaction and the writes of a script all have the same cost limit. The memory that a
command uses while it runs is limited too. Earlier versions of the state machine have other limits:
see :mod:`.legacy_cost_limits`.

The limits let one request read, search or trim a collection of a million short elements. They allow
about 95,000 XREADGROUP or XCLAIM commands, 75,000 XAUTOCLAIM, 60,000 geo searches that store their
result, or 25,000 PFMERGE. A command on a lock checks at most about 120,000 waiters, and leaves the
rest to the next command.
"""

from collections.abc import Callable
from contextvars import Context, ContextVar
from math import inf

from multipaxos.machines.packed_text import StoredText
from multipaxos.machines.state_machine import Failure

KEY_COST = 600
"""The cost of visiting a key."""
PATTERN_MATCH_COST = 500
"""The extra cost, in estimated nanoseconds, for a key that matches a pattern and must be sorted."""
NON_ASCII_COST = 6
"""The cost per character of encoding a non-ASCII string as bytes, or of decoding it."""
ESCAPE_COST = 50
"""The cost of converting one character of a string in which invalid UTF-8 is escaped."""
PAGE_COST = 4000
"""The cost of adding one node (a page) to the tree of a collection."""
BYTES_PER_COST_UNIT = 2
"""
The most bytes of memory that a command allocates per unit of cost.

This covers both the memory for its result and the memory that it adds to the state.
"""
REQUEST_COST_MAX = 17_000_000_000
"""
The maximum cost of one request that writes. All later writes wait for that request.

No earlier version accepts a command or a transaction that costs more.
"""
QUICK_COST_MAX = 150_000_000
"""
The cost limit for the first attempt to run a request.

Such a request cannot fill a server's memory, or make a master lose its lease. A costlier request is
run again: a write with its memory measured, and a read in a thread of the receiving server.
"""
COMMAND_MEMORY_BYTES_MAX = 512 * 2**20
"""The most memory that one command of a write may hold while it runs, by its own estimate."""
OBJECT_BYTES = 100
"""The memory of a short string or number in a list, apart from its characters."""
COST_BETWEEN_CHECKS = 100_000
"""
The cost that accumulates between two checks of whether the running commands must stop.

They must stop if the server has abandoned them, or if they have exceeded ``CostMeter.cost_max``.
Since the first check only comes at this cost, never set ``cost_max`` below this value.
"""

TOO_COSTLY = Failure(
    f"REFUSED this would take each server more than about {REQUEST_COST_MAX // 10**9} s, "
    "or too much memory, while all other writes wait: do it in parts"
)
READ_TOO_SLOW = Failure("REFUSED this read takes too long to be answered at once")
"""The result of a read that costs more than QUICK_COST_MAX. The server then runs it again."""


class TooCostlyError(Exception):
    """The commands exceed their cost or memory limit. Their changes must be discarded."""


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
    """Counts the cost of the commands that run in one keyspace, and enforces the limits on it."""

    total_cost = 0
    """The cost of all commands so far."""
    cost_max: float = REQUEST_COST_MAX
    """The limit on ``total_cost``."""
    memory_bytes = 0
    """The bytes of memory that the commands hold: elements that they have read, and copies."""
    memory_bytes_max: float = COMMAND_MEMORY_BYTES_MAX
    """The limit on ``memory_bytes``."""
    allocation_budget_bytes: float = inf
    """How many more bytes a request over QUICK_COST_MAX may allocate for results and new data."""
    _next_check_cost: float = COST_BETWEEN_CHECKS
    """The value of ``total_cost`` above which the limits are checked again."""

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

    def charge_memory(self, size: int) -> None:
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
    """Return the cost of turning *text* into bytes, or back."""
    return len(text) // 4 if text.isascii() else NON_ASCII_COST * len(text)


def cost_to_store(text: StoredText) -> int:
    """Return the cost of adding *text* to the state, which includes saving and loading it."""
    return len(text) // BYTES_PER_COST_UNIT if text.isascii() else NON_ASCII_COST * len(text)
