"""The work of commands. All servers count the same, so they refuse the same commands."""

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

TOO_MANY_ELEMENTS = (
    "REFUSED this command would read or change too many elements, while all other clients wait: "
    "take them in parts"
)


class TooCostlyError(Exception):
    """The commands need more work than they may spend. Their keyspace must be dropped."""


class Meter:
    """
    Records the work that was *spent*, and the part that is *charged* to the running *command*.

    State, beside that: the command whose characters were counted last, and their number.
    """

    spent = charged = 0
    work_max: float = inf
    room: float = inf
    """How many more bytes the commands may build."""
    allowance: float = 0
    """What a script's command may be charged beyond the usual limit."""
    command: Command = ()
    _given: tuple[Command, int] = (), 0

    def spend(self, work: int) -> None:
        """Record *work*; raise TooCostlyError once there is more than *work_max* in all."""
        self.spent += work
        if self.spent > self.work_max:
            raise TooCostlyError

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
        if self.spent > self.work_max:
            raise TooCostlyError


def work_to_copy(text: str) -> int:
    """Return the work of turning *text* into bytes, or back."""
    return len(text) // 4 if text.isascii() else WIDE_WORK * len(text)


def work_to_keep(text: str) -> int:
    """Return the work of adding *text* to the state: it is measured, and later saved and loaded."""
    return len(text) // BYTES_PER_WORK if text.isascii() else WIDE_WORK * len(text)
