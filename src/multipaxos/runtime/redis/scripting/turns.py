"""
Servers take turns at keys that they compete for, so that a script on a hot key gets through.

Retries alone would starve it: while it runs, some other write is always on its way. So a server
whose script met a conflict puts a *ticket* for its keys into the chain. All servers see the tickets
in the same order. While a ticket is in line, they hold back their own writes to its keys, and line
up too. In its turn, a server proposes all that it has, and gives up its ticket in the same link.

A slow script's turn is *long*. Other scripts wait for all of it, but plain writes only briefly.

Turns only save work. If a server ignores them, or misses a link, the scripts' conditions still hold
or fail as they should.
"""

from collections.abc import Callable, Iterable
from typing import TypeAlias
from zlib import crc32

from multipaxos.chain.links import Chosen, Outcome, RequestID, Update
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.loop.reactor import Timeout
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests import Submitter
from multipaxos.runtime.redis.commands.script_messages import SECONDS_MAX
from multipaxos.runtime.redis.scripting.notes import note, text_of_note

TOPIC = "multipaxos:turn"
TURN_SECONDS = 0.25
"""The first ticket in line is dropped after this long: its server may have crashed."""
HOLD_SECONDS_MAX = 0.25
"""No write is held back for longer."""
RETRY_SECONDS = 0.01
"""The pause after a ticket was refused."""
KEYS_MAX = 1024
"""A ticket for more keys than this is for all keys."""


Keys: TypeAlias = frozenset[str]
"""Some keys, by their checksums. With the member ``*``, all keys."""

ALL = Keys("*")
LONG = Keys(["long"])
"""A ticket with this member lasts longer, by the time that a script may take."""


def keys_of(keys: Iterable[str] | None) -> Keys:
    """Return the checksums of *keys*; None stands for all."""
    return ALL if keys is None else Keys(f"{crc32(key.encode()):x}" for key in keys)


def _overlap(some: Keys, others: Keys) -> bool:
    return bool(some and others) and ("*" in some or "*" in others or not some.isdisjoint(others))


class Turns:
    """
    One lane's view of the line, and its place in it. The quick lane also stands for plain writes.

    State: the *line* of tickets by their owners, oldest first; whether this lane's own note is in
    flight; the writes that it has held back, with their keys, and those just released; and the
    clients that are *exempt* from that.
    """

    def __init__(self, server: Node, *, is_long: bool, on_change: Callable[[], None]) -> None:
        """Call *on_change* when :meth:`may_go` may differ."""
        self._server = server
        self._is_long = is_long
        self._submitter = Submitter("script", server.requests, server.reactor)
        self._own = self._submitter.client
        self.exempt = {self._own}
        self._on_change = on_change
        self._line: dict[str, Keys] = {}
        self._is_under_way = False
        self._held: dict[RequestID, Keys] = {}
        self._released: set[RequestID] = set()
        self._turn_end = Timeout()
        self._hold_end = Timeout()

    def may_go(self, keys: Callable[[], Keys], *, needs_turn: bool) -> bool:
        """Tell whether scripts on *keys* may run now. If not, line up for them."""
        if self._is_under_way:
            return False
        if self._own in self._line:
            return not self._rivals(self._line[self._own], only_ahead=True)
        if needs_turn or self._held or (self._line and self._rivals(keys())):
            wanted = self._with_held(keys())
            if wanted:
                self._announce(wanted)
                return False
        return True

    def end_turn(self, keys: Callable[[], Keys], *, needs_turn: bool) -> None:
        """Release the held writes. Line up again for *keys* if they are still contested."""
        if self._own not in self._line or self._is_under_way:
            return
        wanted = self._with_held(keys())
        self._release()
        self._announce(wanted if needs_turn or self._rivals(wanted) else Keys())

    def learn(self, update: Update) -> None:
        """Follow an *update* of the chain: a ticket replaces its owner's earlier one."""
        text = text_of_note(TOPIC, update.command)
        if text is not None:
            self._replace(update.request_id.client, Keys(text.split()))

    def close(self) -> None:
        """Cancel the timers."""
        self._turn_end.cancel()
        self._hold_end.cancel()

    def _rivals(self, keys: Keys, *, only_ahead: bool = False) -> bool:
        """Tell whether another server has a ticket for any of *keys*."""
        for owner, ticket in self._line.items():
            if owner == self._own and only_ahead:
                break
            if owner != self._own and _overlap(ticket, keys):
                return True
        return False

    def _announce(self, keys: Keys) -> None:
        self._is_under_way = True
        ticket = keys | LONG if keys and self._is_long else keys
        self._submitter.submit(note(TOPIC, " ".join(sorted(ticket))), self._announced)

    def _announced(self, outcome: Outcome | None = None) -> None:
        if outcome is None or isinstance(outcome, Chosen):
            self._is_under_way = False
            self._on_change()
        else:
            self._server.reactor.callLater(RETRY_SECONDS, self._announced)

    def _replace(self, owner: str, keys: Keys) -> None:
        """Drop the ticket of *owner*, and put one for *keys*, if any, at the end of the line."""
        reactor, first = self._server.reactor, next(iter(self._line), owner)
        self._line.pop(owner, None)
        if keys:
            self._line[owner] = keys
        if owner == first:
            extra = SECONDS_MAX if LONG & next(iter(self._line.values()), keys) else 0
            self._turn_end.set(reactor, TURN_SECONDS + extra, self._drop_first)
        if not self._is_long:
            self._server.requests.is_held = self._is_held if self._line else None
        reactor.callLater(0, self._on_change)

    def _drop_first(self) -> None:
        if self._line:
            self._replace(next(iter(self._line)), Keys())

    # -- writes without scripts --------------------------------------------------------------------

    def _is_held(self, request_id: RequestID, command: Command) -> bool:
        machine, reactor = self._server.machine, self._server.reactor
        if (
            request_id in self._released
            or request_id.client in self.exempt
            or machine.is_read(command)
        ):
            return False
        keys = keys_of(machine.keys_of_all([command]))
        if not any(_overlap(keys, ticket) for ticket in self._line.values()):
            return False
        if not self._held:
            self._hold_end.set(reactor, HOLD_SECONDS_MAX, self._release)
            reactor.callLater(0, self._on_change)
        self._held[request_id] = keys
        return True

    def _with_held(self, keys: Keys) -> Keys:
        keys = keys.union(*self._held.values())
        return ALL if "*" in keys or len(keys) > KEYS_MAX else keys

    def _release(self) -> None:
        if self._held:
            self._hold_end.cancel()
            self._released, self._held = set(self._held), {}
            self._server.requests.release()
