"""
A real server's process as a value: copied before it is touched, and told apart by all it holds.

Exploration goes back and forth between thousands of states of one server. Each is a real object of
a composed class, built once; an event runs on a copy. The copy shares what cannot change, and
nothing else: an object that two states shared would carry news from one branch of time into
another, and hide violations.
"""

from collections import Counter, deque
from collections.abc import Callable, Hashable
from random import Random
from typing import Any, NamedTuple, TypeVar

from typing_extensions import override

from composable_paxos import PaxosInstance
from multipaxos.chain.effects import LocalRead, Outbox, Timer
from multipaxos.chain.links import DurableState
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.exploration.chain_contents import (
    ATOMS,
    COPIED,
    SHARED,
    WHOLE,
    Contents,
    UncopiableError,
    UnexploredChanceError,
    is_frozen,
)

T = TypeVar("T")

NEEDLESS = frozenset({Timer.SYNC, Timer.CATCH_UP, Timer.REJOIN})
"""
Timers that serve nothing but the question who is behind, which is always asked here.

Each server greets all others when it starts, and the network keeps that greeting for ever. So a
server at a later link can answer it at any moment with what the links so far amount to. Any other
Sync gets the same answer, and has no other effect; that it is sent, when, and by whom makes no
difference to what can happen. Nor does it that a server asks once more to be named a member.
"""

NAME_BITS = 64


class Chance(Random):
    """
    The chance that a process is given: without surprise, and part of its state.

    Delays make no difference, as a timer may fire at any moment. A name is built from the server,
    the life and the link in which it is drawn, and how many were drawn there before: as unique as
    64 random bits, and the same whatever happened elsewhere before.
    """

    def __init__(self, server: int) -> None:
        """Serve all processes of *server*; set *life*, *drawn* and *owner* before each event."""
        super().__init__(0)
        self.server = server
        self.life = 0
        self.drawn = (0, 0)
        """The link of the last draw, and the number of draws in that link."""
        self.owner: BaseReplicatedValue | None = None

    @override
    def uniform(self, a: float, b: float) -> float:
        """Return *a*: timers fire at any moment anyway."""
        return a

    @override
    def choice(self, seq: Any) -> Any:
        """Refuse: a choice would have to be explored, and the only one there is serves SYNC."""
        raise UnexploredChanceError

    @override
    def random(self) -> float:
        """Refuse: it would be the same number each time."""
        raise UnexploredChanceError

    @override
    def getrandbits(self, k: int, /) -> int:
        """Draw a name of *k* = 64 bits: 16 each for server, life, link and count."""
        if k != NAME_BITS:
            raise UnexploredChanceError
        assert self.owner is not None, "the chance belongs to a process"
        link, count = self.drawn
        instance = self.owner.instance
        self.drawn = (instance, count + 1 if instance == link else 1)
        return (self.server + 1) << 48 | self.life << 32 | instance << 16 | self.drawn[1]


class Process(NamedTuple):
    """
    One server between two events.

    *replica* is the protocol's object; whoever calls it works on a :func:`copy_of`. The *disk* is
    what was saved last, *timers* are those that run, *reads* wait for a look at the clock, *life*
    counts the restarts, *losses* those without memory, *drawn* is the newest draw of a name;
    *halted* once the server stopped.
    """

    replica: BaseReplicatedValue
    disk: DurableState
    timers: frozenset[Timer] = frozenset()
    reads: tuple[LocalRead, ...] = ()
    life: int = 0
    drawn: tuple[int, int] = (0, 0)
    halted: bool = False
    losses: int = 0

    @property
    def is_listening(self) -> bool:
        """Whether it takes messages and calls: it has not halted, and no read is pending."""
        return not (self.reads or self.halted)

    def key(self, contents: Contents = WHOLE) -> Hashable:
        """Return what tells this process from others, by its *contents*."""
        return (
            contents.of(self.replica),
            contents.of(self.disk),
            self.timers,
            contents.of(self.reads),
            self.life,
            self.drawn,
            self.halted,
            self.losses,
        )

    def after(self, outbox: Outbox) -> "Process":
        """Return the process after its driver performed *outbox*."""
        timers = set(self.timers)
        for timer, seconds in outbox.timers.items():
            timers.discard(timer)
            if seconds is not None and timer not in NEEDLESS:
                timers.add(timer)
        return self._replace(
            disk=self.disk if outbox.save is None else outbox.save.state,
            timers=frozenset(timers),
            reads=outbox.reads + self.reads,
            halted=self.halted or outbox.halt is not None,
        )


def copy_of(value: T) -> T:
    """
    Return *value* as a copy that shares only what cannot change.

    Raises UncopiableError for a kind of object that is not known here, rather than share it in
    silence.
    """
    copy: T = _COPIES[type(value)](value)
    return copy


class _Copies(dict[type, Callable[[Any], Any]]):
    """How objects of a kind are copied: found out once for each kind."""

    def __missing__(self, kind: type) -> Callable[[Any], Any]:
        copy = self[kind] = _how_to_copy(kind)
        return copy


_COPIES = _Copies()


def _how_to_copy(kind: type) -> Callable[[Any], Any]:
    if kind is Outbox:
        return lambda _: Outbox()  # Between two events it is empty.
    if kind in (dict, Counter):
        return lambda value: kind({k: copy_of(v) for k, v in value.items()}) if value else kind()
    if kind is set:
        return set
    if kind in (list, tuple, deque):
        return lambda value: kind(map(copy_of, value)) if value else kind()
    if kind is frozenset or issubclass(kind, (*ATOMS, tuple)) or is_frozen(kind):
        return _itself
    if issubclass(kind, BaseReplicatedValue | PaxosInstance):
        return _copy_of_attributes
    raise UncopiableError(f"the explorer cannot copy a {kind.__name__}: {COPIED}")


def _copy_of_attributes(value: Any) -> Any:
    twin = object.__new__(type(value))
    attributes = twin.__dict__ = vars(value).copy()
    for name, item in vars(value).items():
        # Most attributes are immutable and need no call.
        if name not in SHARED and (copy := _COPIES[type(item)]) is not _itself:
            attributes[name] = copy(item)
    return twin


def _itself(value: Any) -> Any:
    return value
