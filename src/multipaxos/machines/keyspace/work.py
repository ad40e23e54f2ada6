"""The work of commands. All servers count the same, so they refuse the same commands."""

from collections.abc import Callable
from contextvars import Context, ContextVar
from math import inf

from multipaxos.machines.state_machine import Command, FailedError

KEY_WORK = 600
"""The work of visiting a key. A unit of work takes about a nanosecond ..."""
FOUND_WORK = 500
"""... this much more, if the key is found and must be sorted ..."""
WIDE_WORK = 6
"""... and this much to convert a character of a text that is not ASCII."""
ESCAPE_WORK = 50
"""The work of converting a character of a text with escapes."""
PAGE_WORK = 4000
"""The work of adding a page to a collection."""
BYTES_PER_WORK = 2
"""No unit of work builds more bytes, in a result or in the state."""
CHARGE_MAX = 150_000_000
"""What one command may spend on collections ..."""
GIVEN_WORK = 25
"""... and this much more for each of its own characters."""
LOOK_WORK = 100_000
"""After each so much work, commands look whether they are still wanted. No *work_max* is lower."""

TOO_MANY_ELEMENTS = (
    "REFUSED this command would read or change too many elements, while all other clients wait: "
    "take them in parts"
)


class TooCostlyError(Exception):
    """The commands need more work than they may spend. Their keyspace must be dropped."""


class AbandonedError(Exception):
    """Their server has given up on the commands. That is no result: it may run them again."""


_IS_ABANDONED = ContextVar[Callable[[], bool]]("is_abandoned", default=lambda: False)


def abandoning(is_abandoned: Callable[[], bool]) -> Context:
    """Return a context in which costly commands raise AbandonedError once *is_abandoned*."""
    context = Context()
    context.run(_IS_ABANDONED.set, is_abandoned)
    return context


def end_if_abandoned() -> None:
    """Raise AbandonedError if the server has given up on the running commands."""
    if _IS_ABANDONED.get()():
        raise AbandonedError


class Meter:
    """
    Records the work that was *spent*, and the part that is *charged* to the running *command*.

    State, beside that: the command whose characters were counted last, and their number; and the
    work at which it looks at its limit again.
    """

    spent = charged = 0
    work_max: float = inf
    room: float = inf
    """How many more bytes the commands may build."""
    allowance: float = 0
    """What a script's command may be charged beyond the usual limit."""
    command: Command = ()
    _given: tuple[Command, int] = (), 0
    _look_at: float = LOOK_WORK

    def spend(self, work: int) -> None:
        """Record *work*; raise TooCostlyError once there is more than *work_max* in all."""
        self.spent += work
        if self.spent > self._look_at:
            self._look()

    def build(self, size: int) -> None:
        """Take *size* bytes of the room; raise TooCostlyError if there are not so many."""
        self.room -= size
        if self.room < 0:
            raise TooCostlyError

    def charge(self, work: int) -> None:
        """Spend *work* on collections; raise FailedError if that is too much for one command."""
        self.charged += work
        if self.charged > CHARGE_MAX:
            if self._given[0] is not self.command:
                self._given = self.command, sum(map(len, self.command))
            if self.charged > CHARGE_MAX + self.allowance + GIVEN_WORK * self._given[1]:
                raise FailedError(TOO_MANY_ELEMENTS)
        self.spent += work  # As spend() does: a command is charged a dozen times.
        if self.spent > self._look_at:
            self._look()

    def _look(self) -> None:
        if self.spent > self.work_max:
            raise TooCostlyError
        end_if_abandoned()
        self._look_at = min(self.work_max, self.spent + LOOK_WORK)


def work_to_copy(text: str) -> int:
    """Return the work of turning *text* into bytes, or back."""
    return len(text) // 4 if text.isascii() else WIDE_WORK * len(text)


def work_to_keep(text: str) -> int:
    """Return the work of adding *text* to the state: it is measured, and later saved and loaded."""
    return len(text) // BYTES_PER_WORK if text.isascii() else WIDE_WORK * len(text)
