"""
I9, I11 and I15: finds a place in the history for each call.

A call with writes belongs where the history has exactly these, and each write in the history needs
exactly one call. Any other call may be at any place that gives its reply. Places never go back in
real time: a call comes after all that had their reply when it began, and after those before it on
its connection. It comes before the links that were chosen after its reply.

The search walks through the history once. It places a call without writes as early as it can,
which never stands in another's way. Equal calls may compete for a write, and only then does it
follow several *cuts* at once.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import takewhile
from math import inf
from typing import NamedTuple, TypeVar

from multipaxos.instruments.invariants.linearizability import UndecidedError
from multipaxos.instruments.invariants.names import APPLIED_ONCE, LINEARIZABLE, ONE_TAKER
from multipaxos.instruments.invariants.shown import shown_command
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.judge import watches
from multipaxos.instruments.simulation.redis.judge.history import History, Step
from multipaxos.instruments.simulation.redis.judge.shown import shown_call, shown_replies
from multipaxos.instruments.simulation.redis.judge.single_copy import Outcome, SingleCopy, fits
from multipaxos.instruments.simulation.redis.record import Call
from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.instruments.simulation.workloads.redis.scripts import IF_STRING, commands_in
from multipaxos.machines.commands.waits import BLOCKING, looks_for, pinned, undoing
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.databases import untagged
from multipaxos.machines.pipelines import knows_watches
from multipaxos.machines.state_machine import EXPIRED, Command, Failure
from multipaxos.machines.texts import bytes_of

T = TypeVar("T")

CUTS_MAX = 500
_WRITES = {
    name.encode()
    for name, one in COMMANDS.items()
    if not (one.reads or name in (*BLOCKING, EXPIRED))
}
"""The commands that need a caller unless they fail."""


class Owed(NamedTuple):
    """A pop for a *call* that never heard of it, and the *write* that would put it back."""

    call: Call
    write: Command


class Cut(NamedTuple):
    """How far the calls are placed, at some place of the history."""

    begun: int = 0
    """This many calls have begun."""
    open: tuple[Call, ...] = ()
    """Those of them that have a reply, and still need a place."""
    doubtful: tuple[Call, ...] = ()
    """Those without a clear reply, which may take effect at any later time, or never."""
    owed: tuple[Owed, ...] = ()


class Ordering:
    """The search for the places of calls in a *history*."""

    def __init__(
        self, history: History, copy: SingleCopy, answered: Sequence[Call], doubtful: Sequence[Call]
    ) -> None:
        """Place all *answered* calls, and any of the *doubtful* ones."""
        self._history, self._copy, self._doubtful = history, copy, {*doubtful}
        self._calls = sorted([*answered, *doubtful], key=lambda call: call.called)
        self._writing = {call for call in answered if _shows_write(call.requests, call.replies[-1])}
        """To save time, these calls are only tried where the history has one of their commands."""
        self._earliest: dict[Call, int] = {}
        """The first place at which each call could have been."""
        self._end_of: Callable[[Call, int], int | None] = cache(self._find_end)

    def owed(self) -> list[tuple[Owed, ...]]:
        """Return what is not put back, for each way to place all calls; or raise a violation."""
        steps, cuts = self._history.steps, {0: {Cut(): None}}
        for at in range(len(steps) + 1):
            here = [*dict.fromkeys(self._with_reads(cut, at) for cut in cuts.pop(at, ()))]
            if len(here) > CUTS_MAX:
                raise UndecidedError("too many equal calls are open at once")
            for cut in here:
                for end, after in self._moves(cut, at):
                    cuts.setdefault(end, {})[after] = None
            if here and not cuts:
                raise self._violation(here[0], at)
        return [cut.owed for cut in cuts[len(steps) + 1]]

    # -- moving on ---------------------------------------------------------------------------------

    def _with_reads(self, cut: Cut, at: int) -> Cut:
        """Return *cut* with each call placed that fits *at* this place without a write."""
        while True:
            cut = self._with_begun(cut, at)
            placed = [call for call in _firsts(cut.open) if self._end_of(call, at) == at]
            if not placed:
                return cut
            cut = cut._replace(open=tuple(call for call in cut.open if call not in placed))

    def _with_begun(self, cut: Cut, at: int) -> Cut:
        """Return *cut* with the calls that began before any open one had its reply."""
        begun, (*open_calls,), (*doubtful,), owed = cut
        limit = min(map(_returned_at, open_calls), default=inf)
        while begun < len(self._calls) and (call := self._calls[begun]).called.order < limit:
            begun += 1
            self._earliest.setdefault(call, at)
            if call in self._doubtful:
                doubtful.append(call)
            else:
                open_calls.append(call)
                limit = min(limit, _returned_at(call))
        return Cut(begun, tuple(open_calls), tuple(doubtful), owed)

    def _moves(self, cut: Cut, at: int) -> Iterator[tuple[int, Cut]]:
        """Yield each place and cut that can follow *cut*, which is *at* a place."""
        step = self._step(at)
        if self._overdue(cut, step):
            return
        if not step.needs_caller:
            yield at + 1, cut
        if not step.command:
            return
        for call in _firsts(cut.open):
            if end := self._end_of(call, at):
                yield end, cut._replace(open=_without(cut.open, call))
        # Of doubtful calls that are equal, any will do.
        named = [call for call in reversed(cut.doubtful) if _names(call, step)]
        for call in {_meaning(one): one for one in named}.values():
            if (end := self._end_of(call, at)) and end > at:
                undo = self._copy.wait_of(call) and undoing(step.command, step.result)
                owed = (*cut.owed, Owed(call, undo)) if undo else cut.owed
                yield end, cut._replace(doubtful=_without(cut.doubtful, call), owed=owed)
        for debt in cut.owed:
            if debt.write == step.command:
                yield at + 1, cut._replace(owed=_without(cut.owed, debt))

    def _step(self, at: int) -> Step:
        steps = self._history.steps
        return steps[at] if at < len(steps) else Step(link=2**63)

    def _overdue(self, cut: Cut, step: Step) -> Call | None:
        """Return an open call that had its reply before the link of *step* was chosen."""
        late = [call for call in cut.open if call.returned and call.returned.links <= step.link]
        return min(late, key=_returned_at, default=None)

    # -- one call at one place ---------------------------------------------------------------------

    def _find_end(self, call: Call, at: int) -> int | None:
        """Return the place after *call* if it can begin *at* this one; else None."""
        if call in self._writing and not _names(call, self._step(at)):
            return None
        watch = watches.watch_before(call)
        if watch and watches.is_aborted(call):
            since = self._earliest[watch]
            return at if watches.is_written(watch, self._history, since, at) else None
        for outcome in self._outcomes(call, at):
            if call in self._doubtful or fits(call.replies, outcome.replies):
                end = self._after_writes(call, at, outcome.writes)
                if end is not None and not (watch and self._misses_write(watch, call, at)):
                    return end
        return None

    def _outcomes(self, call: Call, at: int) -> Iterator[Outcome]:
        places, words = self._history.places, call.requests[0]
        command = self._copy.wait_of(call) and self._copy.parse(
            words, call.connection.route.database
        )
        if not (command and not isinstance(command, Failure) and (looks := looks_for(command))):
            yield from self._copy.outcomes(call, places[at])
            if (first := places[self._earliest[call]].machine).version < places[at].machine.version:
                # A script of an older chain runs before its link, and the upgrade may come between.
                older = places[at]._replace(machine=first.at(places[at].machine.time))
                yield from self._copy.outcomes(call, older)
            return
        # In XREAD, ``$`` stands for the last id at any moment of the wait so far.
        pins = (
            pinned(command, [place.after(look)[1] for look in looks])
            for place in places[self._earliest[call] : at + 1]
        )
        for pin in dict.fromkeys(pins):
            pinned_words = tuple(map(bytes_of, untagged(pin)[0]))
            yield from self._copy.outcomes(call, places[at], pinned_words)

    def _after_writes(self, call: Call, at: int, writes: Sequence[Command]) -> int | None:
        """Return the place behind *writes*, if one request has exactly these from *at* on."""
        first, end = self._step(at), at
        if writes and first.link < call.called.links:
            return None
        for write in writes:
            while (step := self._step(end)).request and not step.needs_caller:
                end += 1
            if step.request != first.request or step.command != write:
                return None
            end += 1
        return end

    def _misses_write(self, watch: Call, call: Call, at: int) -> bool:
        """Tell whether the transaction *call* runs *at* a place although it must not."""
        history = self._history
        assert watch.returned is not None, "it has a reply"
        # Earlier versions compare values, so they miss a write that was undone.
        is_exact = knows_watches(history.places[self._earliest[watch]].machine)
        has_run = call in self._doubtful or isinstance(call.replies[-1], list)
        since = history.end_of(watch.returned.links)
        return is_exact and has_run and watches.is_written(watch, history, since, at)

    # -- when there is no way on -------------------------------------------------------------------

    def _violation(self, cut: Cut, at: int) -> InvariantViolation:
        step = self._step(at)
        call = self._overdue(cut, step) or next(
            (
                call
                for call in cut.open
                for outcome in self._outcomes(call, at)
                if outcome.writes[:1] == [step.command] and step.link >= call.called.links
            ),
            None,
        )
        if call is None:
            wrong = f"{step.request} applies {shown_command(step.command)}"
            why = "which no client has asked for, or not this often"
            return InvariantViolation(APPLIED_ONCE, step.link, f"{wrong}, {why}")
        told = f"{call.connection.name} gets {shown_replies(call.replies)} for {shown_call(call)}"
        takes = self._copy.wait_of(call) and call.requests[0][0] != b"XREAD"
        name = ONE_TAKER if takes else LINEARIZABLE
        link = self._step(at - 1).link if at else None
        return InvariantViolation(name, link, f"{told}, but {self._why_not(call, at)}")

    def _why_not(self, call: Call, at: int) -> str:
        watch = watches.watch_before(call)
        if watch and watches.is_aborted(call):
            return f"nothing was written to the keys of its {shown_call(watch)}"
        if watch and self._misses_write(watch, call, at):
            return f"there was a write to the keys of its {shown_call(watch)}"
        outcome = next(self._outcomes(call, at))
        if not fits(call.replies, outcome.replies):
            return f"a single copy would give {shown_replies(outcome.replies)}"
        if not outcome.writes:
            return "only at a moment when an earlier call of its client had not ended"
        return f"the links lack its {' and '.join(map(shown_command, outcome.writes))}"


def _firsts(calls: Sequence[Call]) -> list[Call]:
    """Return the first of the *calls* of each connection."""
    return [*{call.connection: call for call in reversed(calls)}.values()]


def _names(call: Call, step: Step) -> bool:
    """Tell whether *call* has the name of the command in *step* among its words."""
    return bool(step.command) and any(step.command[0].encode() in one for one in call.requests)


def _shows_write(requests: Sequence[Words], reply: object) -> bool:
    """Tell whether the *reply* to a command, a transaction or a script proves a write."""
    words = requests[0]
    if len(requests) > 1 or words[0].startswith(b"EVAL"):
        parts = requests[1:-1] or takewhile(lambda one: one[0] != IF_STRING, commands_in(words))
        replies = reply if isinstance(reply, list) else ()
        return any(_shows_write([one], its) for one, its in zip(parts, replies, strict=False))
    return words[0] in _WRITES and not isinstance(reply, Exception)


def _meaning(call: Call) -> object:
    """Return all that decides what *call* writes."""
    return call.requests, call.connection.route.database, call.connection.route.user


def _returned_at(call: Call) -> float:
    return inf if call.returned is None else call.returned.order


def _without(items: tuple[T, ...], item: T) -> tuple[T, ...]:
    at = items.index(item)
    return items[:at] + items[at + 1 :]
