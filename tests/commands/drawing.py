"""Random commands, drawn from their declarations: a new one is drawn without being named here."""

from collections.abc import Sequence
from random import Random

from multipaxos.machines.declarations import Commands
from multipaxos.machines.syntax import Syntax, Time
from multipaxos.machines.texts import PACKED

Words = tuple[bytes, ...]

MARK = PACKED.encode()
BINARY = (b"\xff\x00", "é".encode(), b"\xc3", MARK + b"QUJD", MARK + b"/w==", "\U0010ffff".encode())
"""Bytes that are escaped, or are half a character, or look packed or escaped."""
KEYS = (b"a", b"b", b"c", b"q", b"q/x:1", b"q/y:2", b"a#readers/r") * 2 + BINARY
"""Few, so that commands meet. They include a lock's line with two tickets, and a reader's key."""
HELD = b'{"holder": "ann", "hold": "5f"}'
FREE = b'{"token": 1, "owner": null, "renewals": 0}'
VALUES = (
    b"1",
    b"1",
    b"-7",
    b"2.5",
    b"",
    b"text",
    HELD,
    HELD,
    FREE,
    b"\xc3",
    b"\xa9\x00",
    b"x" * 300,
    MARK + b"/w==",
)
NUMBERS = (b"0", b"1", b"2", b"5", b"-1", b"-3", b"200")
ODD = (b"", b"x", b"01", b"9223372036854775807", b"-9223372036854775808", b"NX", b"1e3")
"""What stands in for an argument now and then, or follows the last."""

BY_NAME: dict[str, Sequence[bytes]] = {
    "linekey": (b"q", b"q", b"q", b"b"),
    "ticketkey": (b"q/x:1", b"q/y:2"),
    "free": (FREE,),
    "pattern": (b"*", b"?", b"q*", b"[ab]*", b"*:[^1]", b"??", b"\xc3*", MARK + b"*", b"*w=="),
    "prefix": (b"", b"q", b"q/", b"a", b"\xc3", MARK, MARK + b"Q"),
    "cursor": (b"0",),
    "type": (b"string", b"list"),
    **dict.fromkeys(("value", "expected", "new"), VALUES),
}
"""Arguments that mean more with certain words. Any other gets a number."""


class Drawing:
    """Draws *commands*. Times are multiples of *milliseconds*; absolute ones lie near *now*."""

    def __init__(self, rng: Random, commands: Commands, *, milliseconds: int = 1000) -> None:
        """Draw with *rng*."""
        self.rng, self.commands, self.milliseconds = rng, commands, milliseconds
        self.now = 1_800_000_000_000
        self.longer = 0
        """Milliseconds that each relative time gets in addition."""
        # Deleting everything is rare, or nothing would be left to work on.
        self._weights = [1 if one.clears else 4 if one.reads else 8 for one in commands.values()]

    def command(self, name: str | None = None) -> Words:
        """Return a command, which is invalid now and then."""
        rng = self.rng
        name = name or rng.choices(list(self.commands), self._weights)[0]
        syntax = self.commands[name].syntax
        names = [*syntax.needed, *syntax.repeated * rng.randrange(3)]
        for word in rng.sample(list(syntax.options), min(len(syntax.options), rng.randrange(3))):
            names += filter(None, (word, syntax.options[word][1]))
        names += ["draw"] * (syntax.supplied == "draw")
        words = [self._argument(syntax, each) for each in names]
        if rng.random() < 0.05:
            place = rng.randrange(len(words) + 1)
            words[place : place + 1] = [rng.choice(ODD)]
        return (name.encode(), *words)

    def _argument(self, syntax: Syntax, name: str) -> bytes:
        kind = syntax.kinds.get(name)
        if name.isupper():
            return name.encode()
        if isinstance(kind, Time):
            milliseconds = self.milliseconds * self.rng.choice((-1, 1, 1, 2, 3, 9))
            return b"%d" % (
                (milliseconds + (self.now if kind.is_absolute else self.longer)) * 1000 // kind.unit
            )
        return self.rng.choice(BY_NAME.get(name, KEYS if name.endswith("key") else NUMBERS))
