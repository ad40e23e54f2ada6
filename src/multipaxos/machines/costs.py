"""
What a short command costs if it works on a long value, or on all keys.

The cost is an estimate in bytes copied, which stands for both time and memory. It decides only when
a request is proposed, and whether at all, so servers need not agree on it.
"""

from operator import itemgetter

from multipaxos.machines.escapes import count_escaped
from multipaxos.machines.expiry import Entries, text_at
from multipaxos.machines.pipelines import EXPECT, NAMES, unpack
from multipaxos.machines.quota import padding_of
from multipaxos.machines.register import by_key
from multipaxos.machines.state_machine import Command, State
from multipaxos.machines.strings import integer
from multipaxos.machines.walks import WALKING

COST_MAX = 16 * 2**30
"""The limit for a transaction. That much can take every server half a minute."""
COST_TOGETHER = 32 * 2**20
"""The cost of what a server has under way at a time, unless one request alone costs more."""
FREE_COST = 64 * 1024
"""A request that costs no more than this never waits for others."""
KEY_COST = 400
"""What it costs to visit one key ..."""
ESCAPE_COST = 1500
"""... and to convert one byte of a binary value."""

_SLICING = frozenset({"GETRANGE", "STRLEN"})
"""These convert the whole value only if it is not ASCII."""
COSTLY = _SLICING | WALKING | {"APPEND", "SETRANGE", "FINGERPRINT", EXPECT}
"""All other commands cost little beyond the bytes that they carry: a GET copies nothing."""


def cost_of(command: Command, state: State) -> int:
    """Return what *command*, or a pipeline, costs on the *state* of a built-in machine."""
    commands = unpack(command) if command[0] in NAMES else (command,)
    if COSTLY.isdisjoint(map(itemgetter(0), commands)):
        return 0
    values = _Values(by_key(state))
    return sum(map(values.cost_of, commands))


class _Values:
    """
    Follows the values through a pipeline's commands, without applying them.

    State: for each key so far, the cost of converting its value, and whether that is ASCII.
    """

    def __init__(self, entries: Entries) -> None:
        self._entries = entries
        self._known: dict[str, tuple[int, bool]] = {}

    def cost_of(self, command: Command) -> int:
        """Return what *command* costs, and note how it may grow its value."""
        name, *arguments = (command[0] == EXPECT and command[2:]) or command
        if name in WALKING:
            return KEY_COST * len(self._entries)
        if name == "FINGERPRINT":
            return sum(len(self._text_of(key)) for key in arguments)
        if not arguments:
            return 0
        size, is_ascii = self._of(arguments[0])
        if name in _SLICING:
            return min(size, _width_of(command)) if is_ascii else size
        added, is_added_ascii = _measured("".join(arguments[1:]))
        size = size + added if name == "APPEND" else max(size, added + padding_of(command))
        self._known[arguments[0]] = size, is_ascii and is_added_ascii
        return size if name in COSTLY else 0

    def _of(self, key: str) -> tuple[int, bool]:
        if key not in self._known:
            self._known[key] = _measured(self._text_of(key))
        return self._known[key]

    def _text_of(self, key: str) -> str:
        return text_at(0, self._entries.get(key)) or ""


def _measured(text: str) -> tuple[int, bool]:
    return len(text) + ESCAPE_COST * count_escaped(text), text.isascii()


def _width_of(command: Command) -> int:
    """Return the most bytes that *command* returns of a value."""
    match command:
        case ("GETRANGE", _, first, last):
            begin, end = integer(first) or 0, integer(last) or 0
            return max(0, end - begin + 1) if (begin < 0) == (end < 0) else COST_MAX
        case _:
            return 0
