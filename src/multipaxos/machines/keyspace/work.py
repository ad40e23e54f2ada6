"""
Counts the *work* of commands: an estimate of their time, in units of about a nanosecond.

Work is computed from sizes and counts, never measured with a clock. So all servers count the same,
and refuse the same commands as too costly.

There are two limits: one on all the work of a request, and one on the work that a single command
does on collections. :meth:`Meter.spend` counts work against the first limit, and
:meth:`Meter.charge` counts it against both.
"""

from collections.abc import Callable
from contextvars import Context, ContextVar
from math import inf

from multipaxos.machines.state_machine import Command, FailedError

KEY_WORK = 600
"""The work of visiting a key."""
FOUND_WORK = 500
"""The extra work, in estimated nanoseconds, for a key that matches a pattern and must be sorted."""
WIDE_WORK = 6
"""The work per character of encoding a non-ASCII text as bytes, or of decoding it."""
ESCAPE_WORK = 50
"""The work of converting one character of a text in which invalid UTF-8 is escaped."""
PAGE_WORK = 4000
"""The work of adding one node (a page) to the tree of a collection."""
BYTES_PER_WORK = 2
"""
The most bytes of memory that a command allocates per unit of work.

This covers both the memory for its result and the memory that it adds to the state.
"""
CHARGE_MAX = 150_000_000
"""The most work, in estimated nanoseconds, that one command may spend on collections."""
GIVEN_WORK = 25
"""
The extra work that a command may spend on collections for each character of its own arguments.
"""
MANY_WORDS = 1000
"""
The number of words (name and arguments) above which a command is allowed extra work.

A command with more words may spend an extra WORD_WORK per word. A command that copies a stored
value does not get this allowance.
"""
WORD_WORK = 40_000
"""
The extra work that a very long command (see MANY_WORDS) may spend for each of its arguments. It is
enough to find and change one tree node of a large collection.
"""
WORDS_WORK_MAX = 15_000_000_000
"""
The most extra work that a command is allowed for having many words. The longest transaction may
spend the same amount.
"""
WORK_BETWEEN_CHECKS = 100_000
"""
The amount of work between two checks of whether the running commands must stop.

They must stop if the server has given up on them, or if they have exceeded ``Meter.work_max``.
Since the first check only comes after this much work, never set ``work_max`` below this value.
"""

TOO_MANY_ELEMENTS = (
    "REFUSED this command would read or change too many elements, while all other clients wait: "
    "take them in parts"
)


class TooCostlyError(Exception):
    """The commands need more work than they may spend. Their changes must be discarded."""


class AbandonedError(Exception):
    """The server has interrupted the commands. They have no result, and may be run again."""


_IS_ABANDONED = ContextVar[Callable[[], bool]]("is_abandoned", default=lambda: False)


def abandoning(is_abandoned: Callable[[], bool]) -> Context:
    """
    Return a ``contextvars`` context in which long commands can be interrupted.

    Such commands call *is_abandoned* from time to time, and raise AbandonedError if it returns
    True.
    """
    context = Context()
    context.run(_IS_ABANDONED.set, is_abandoned)
    return context


def end_if_abandoned() -> None:
    """Raise AbandonedError if the server has given up on the running commands."""
    if _IS_ABANDONED.get()():
        raise AbandonedError


class Meter:
    """Counts the work of the commands that run in one keyspace, and enforces the limits on it."""

    spent = 0
    """The work of all commands so far."""
    charged = 0
    """The work that the running command has spent on collections."""
    work_max: float = inf
    """The most work that all commands together may spend."""
    free_bytes: float = inf
    """How many more bytes of memory the commands may allocate."""
    allowance: float = 0
    """
    The extra work that the running command may spend on collections, beyond the usual limit.

    This is 0 except for commands that come from a script.
    """
    command: Command = ()
    """The command that is running."""
    _given: tuple[Command, int] = (), 0
    """The last command whose characters were counted, and their number."""
    _check_at: float = WORK_BETWEEN_CHECKS
    """The value of ``spent`` above which the limits are checked again."""

    def spend(self, work: int) -> None:
        """Count *work*; raise TooCostlyError once the total exceeds ``work_max``."""
        self.spent += work
        if self.spent > self._check_at:
            self._check_limits()

    def build(self, size: int) -> None:
        """Record that *size* bytes were allocated; raise TooCostlyError if that is too much."""
        self.free_bytes -= size
        if self.free_bytes < 0:
            raise TooCostlyError

    def charge(self, work: int) -> None:
        """Spend *work* on collections; raise FailedError if that is too much for one command."""
        self.charged += work
        if self.charged > CHARGE_MAX:
            if self._given[0] is not self.command:
                self._given = self.command, sum(map(len, self.command))
            if self.charged > CHARGE_MAX + self.allowance + GIVEN_WORK * self._given[1]:
                raise FailedError(TOO_MANY_ELEMENTS)
        # This repeats spend() instead of calling it, for speed: each command gets here about a
        # dozen times.
        self.spent += work
        if self.spent > self._check_at:
            self._check_limits()

    def _check_limits(self) -> None:
        if self.spent > self.work_max:
            raise TooCostlyError
        end_if_abandoned()
        self._check_at = min(self.work_max, self.spent + WORK_BETWEEN_CHECKS)


def work_to_copy(text: str) -> int:
    """Return the work of turning *text* into bytes, or back."""
    return len(text) // 4 if text.isascii() else WIDE_WORK * len(text)


def work_to_keep(text: str) -> int:
    """Return the work of adding *text* to the state, which includes saving and loading it."""
    return len(text) // BYTES_PER_WORK if text.isascii() else WIDE_WORK * len(text)
