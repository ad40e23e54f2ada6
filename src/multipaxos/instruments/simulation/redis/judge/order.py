"""
Checks linearizability by finding the point at which each client's call took effect.

A *call* is one command or one transaction that a client has sent. The *history* is the series of
states that a single copy of the data goes through when it replays the replicated log. Each state is
a *place*, and a *step* leads from one place to the next.

The search for a place for each call follows these rules:

- A call that writes must be placed where the next writes in the history are exactly that call's
  writes. Each write in the history belongs to exactly one call.
- A call that only reads may be at any place where the copy gives the same reply.
- A call comes after all calls that were answered before it began, and after the earlier calls of
  its own connection. It comes before the links that were committed after its reply.
- A call also comes after the links that any server had learned when the call began. That server
  could have told a client about them, so it does not matter whether it really has.
- A call is *indeterminate* if it got no reply, or the error UNKNOWN. It may take effect at any time
  after it began, or never.

The search walks through the history once. It places each read as early as possible, because that
never hinders another call. So the only choice arises when a write could belong to any of several
equal calls. The search then follows all of those possibilities side by side.

This checks the invariants I9, I11 and I15 in docs/reference/invariants.md.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import takewhile
from math import inf
from typing import NamedTuple, TypeVar

from multipaxos.chain.links import RequestID
from multipaxos.instruments.invariants.names import APPLIED_ONCE, LINEARIZABLE, ONE_TAKER
from multipaxos.instruments.invariants.shown import shown_command
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.judge import watches
from multipaxos.instruments.simulation.redis.judge.history import History, Step
from multipaxos.instruments.simulation.redis.judge.shown import (
    shown_call,
    shown_replies,
    shown_result,
)
from multipaxos.instruments.simulation.redis.judge.single_copy import Prediction, SingleCopy, fits
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.instruments.simulation.workloads.redis.scripts import IF_STRING, commands_in
from multipaxos.machines.commands.waits import BLOCKING, pinned, reads_of_last_ids, undoing
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.databases import untagged
from multipaxos.machines.pipelines import knows_watches
from multipaxos.machines.state_machine import EXPIRED, Command, Failure
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.versions.earlier import with_durations, without_limits

T = TypeVar("T")

CANDIDATES_MAX = 200
"""
The maximum number of partial solutions (candidates) that the search follows at one place.

If there are more, the search keeps the most promising ones.
"""
_ALWAYS_WRITING = {
    name.encode()
    for name, declared in COMMANDS.items()
    if not (declared.reads or name in (*BLOCKING, EXPIRED))
}
"""The commands that appear as a write in the history whenever they succeed."""
_END = Step(link=2**63)
"""
A dummy step after the last state of the history.

Its log index is so high that every reply came before it. So a call that has no place by this step
counts as overdue.
"""


class UnclaimedPop(NamedTuple):
    """A blocking pop that took an element, although its client never got that reply."""

    call: RecordedCall
    """The call that asked for the pop, or another call with the same command."""
    request: RequestID
    undo: Command
    """The write that would put the element back."""


class Candidate(NamedTuple):
    """A partial solution of the search. It records which calls and writes are still unmatched."""

    begun: int = 0
    """How many calls the search has considered so far. It takes them in order of starting time."""
    unplaced: tuple[RecordedCall, ...] = ()
    """Of the calls considered so far, those that got a definite reply and still need a place."""
    indeterminate: tuple[RecordedCall, ...] = ()
    """Of the calls considered so far, those with an unknown outcome that have no place yet."""
    unclaimed: tuple[UnclaimedPop, ...] = ()
    """The blocking pops that took an element which no client got and nobody has put back yet."""


class Ordering:
    """
    The search for the places of calls in a history.

    Places are numbered from 0. In all methods, the parameter *at* is the number of a place.
    """

    def __init__(
        self,
        history: History,
        copy: SingleCopy,
        answered: Sequence[RecordedCall],
        indeterminate: Sequence[RecordedCall],
    ) -> None:
        """
        Prepare the search.

        Every call in *answered* must get a place. The calls in *indeterminate* have an unknown
        outcome, so they may stay without one.
        """
        self._history, self._copy, self._indeterminate = history, copy, {*indeterminate}
        self._calls = sorted([*answered, *indeterminate], key=lambda call: call.called)
        self._writing = {call for call in answered if _has_written(call.requests, call.replies[-1])}
        """
        The calls whose replies prove that they wrote something.

        To save time, the search tries to place such a call only just before a write whose command
        name occurs in the call.
        """
        self._earliest: dict[RecordedCall, int] = {}
        """Maps each call to the number of the earliest place at which it could have run."""
        self.is_complete = True
        """Whether the search has followed all candidates. If not, its failure proves nothing."""
        self._end_of: Callable[[RecordedCall, int], int | None] = cache(self._find_end)

    def place_all(self) -> list[Candidate]:
        """Return the ways to place all calls. Raises InvariantViolation if there is none."""
        # A transaction advances a partial solution (a candidate) by several places at once. So
        # ``waiting`` maps the number of each place to the candidates that have reached it. They
        # wait there until the loop gets to that place.
        waiting: dict[int, dict[Candidate, None]] = defaultdict(dict, {0: {Candidate(): None}})
        end = len(self._history.steps) + 1
        for at in range(end):
            here = [*dict.fromkeys(self._with_reads(one, at) for one in waiting.pop(at, ()))]
            if len(here) > CANDIDATES_MAX:
                here, self.is_complete = sorted(here, key=_urgency)[:CANDIDATES_MAX], False
            for candidate in here:
                for later, successor in self._successors(candidate, at):
                    waiting[later][successor] = None
            if here and not waiting:
                raise self._violation(here[0], at)
        return [*waiting[end]]

    # -- from one place to the next ----------------------------------------------------------------

    def _with_reads(self, candidate: Candidate, at: int) -> Candidate:
        """
        Place every call that can run at place number *at* without writing anything.

        Return a copy of the partial solution *candidate* in which those calls are placed.
        """
        while True:
            candidate = self._with_new_calls(candidate, at)
            ready = _first_of_each_connection(candidate.unplaced)
            placed = [call for call in ready if self._end_of(call, at) == at]
            if not placed:
                return candidate
            left = tuple(call for call in candidate.unplaced if call not in placed)
            candidate = candidate._replace(unplaced=left)

    def _with_new_calls(self, candidate: Candidate, at: int) -> Candidate:
        """
        Return a copy of *candidate* that also includes the calls that could take effect next.

        A call could be next if it began before any of the still unplaced calls was answered.
        """
        unplaced, indeterminate = [*candidate.unplaced], [*candidate.indeterminate]
        begun, first_reply = candidate.begun, min(map(_returned_at, unplaced), default=inf)
        while begun < len(self._calls) and self._calls[begun].called.order < first_reply:
            call = self._calls[begun]
            begun += 1
            self._earliest.setdefault(call, at)
            if call in self._indeterminate:
                indeterminate.append(call)
            else:
                unplaced.append(call)
                first_reply = min(first_reply, _returned_at(call))
        return Candidate(begun, tuple(unplaced), tuple(indeterminate), candidate.unclaimed)

    def _successors(self, candidate: Candidate, at: int) -> Iterator[tuple[int, Candidate]]:
        """
        Yield each way for *candidate* to take the step that leaves place number *at*.

        Each way is a pair: the number of the place that it reaches, and the updated candidate.
        """
        step = self._step(at)
        if _overdue(candidate, step):
            return
        if not step.needs_caller:
            yield at + 1, candidate
        if not step.command:
            return
        for call in _first_of_each_connection(candidate.unplaced):
            if end := self._end_of(call, at):
                yield end, candidate._replace(unplaced=_without(candidate.unplaced, call))
        yield from self._by_indeterminate_calls(candidate, at)
        for pop in candidate.unclaimed:
            if pop.undo == step.command:
                yield at + 1, candidate._replace(unclaimed=_without(candidate.unclaimed, pop))

    def _by_indeterminate_calls(
        self, candidate: Candidate, at: int
    ) -> Iterator[tuple[int, Candidate]]:
        """
        Yield each way to attribute the next write to a call whose outcome is unknown.

        Each way is a pair: the number of the place that it reaches, and the updated *candidate*.
        """
        step = self._step(at)
        # Identical calls with unknown outcomes are interchangeable, so only the oldest is tried.
        possible = [call for call in reversed(candidate.indeterminate) if _mentions(call, step)]
        for call in {_meaning(one): one for one in possible}.values():
            end = self._end_of(call, at)
            if end is None or end == at:
                continue
            successor = candidate._replace(indeterminate=_without(candidate.indeterminate, call))
            undo = self._copy.wait_of(call) and undoing(step.command, step.result)
            if undo and step.request:
                pop = UnclaimedPop(call, step.request, undo)
                successor = successor._replace(unclaimed=(*candidate.unclaimed, pop))
            yield end, successor

    def _step(self, at: int) -> Step:
        steps = self._history.steps
        return steps[at] if at < len(steps) else _END

    # -- one call at one place ---------------------------------------------------------------------

    def _find_end(self, call: RecordedCall, at: int) -> int | None:
        """
        Check whether *call* could have run at place number *at*.

        If so, return the number of the place after the call's writes. Otherwise return None.
        """
        if call in self._writing and not _mentions(call, self._step(at)):
            return None
        if self._step(at).link < call.called.learned:
            return None
        watch = watches.watch_before(call)
        if watch and watches.is_aborted(call):
            since = self._earliest[watch]
            return at if watches.is_written(watch, self._history, since, at) else None
        for outcome in self._outcomes(call, at):
            if call in self._indeterminate or fits(call.replies, outcome.replies):
                end = self._after_writes(call, at, outcome.writes)
                if end is not None and not (watch and self._ignores_write(watch, call, at)):
                    return end
        return None

    def _outcomes(self, call: RecordedCall, at: int) -> Iterator[Prediction]:
        """Yield the replies and writes that *call* could produce if it ran at place number *at*."""
        place = self._history.places[at]
        if variants := self._with_last_ids(call, at):
            for words in variants:
                yield from self._copy.outcomes(call, place, words)
            return
        yield from self._copy.outcomes(call, place)
        first = self._history.places[self._earliest[call]].machine
        if first.version < place.machine.version:
            # Under an earlier version of the state machine, a script runs before its log entry is
            # committed. The cluster may be upgraded between those two moments, so also try the
            # version that the cluster had when the call began.
            older = place._replace(machine=first.at(place.machine.time))
            yield from self._copy.outcomes(call, older)
        if self._copy.wait_of(call):
            # A blocking command need not reach the state machine until there is data. So a cluster
            # whose version lacks the command's syntax may let it time out instead of refusing it.
            # To allow for that, also try the newest version, for outcomes that write nothing.
            upgraded = self._copy.outcomes(call, self._history.upgraded(place))
            yield from (one for one in upgraded if not one.writes)

    def _with_last_ids(self, call: RecordedCall, at: int) -> list[Words]:
        """
        Return the commands that *call* may stand for, if it is a blocking XREAD with the id ``$``.

        ``$`` stands for the last id of the stream at some moment between the start of the call and
        place number *at*. There is one command for each such id. Any other call gives an empty
        list.
        """
        if not self._copy.wait_of(call):
            return []
        command = self._copy.parse(call.requests[0], call.connection.route.database)
        if isinstance(command, Failure) or not (reads := reads_of_last_ids(command)):
            return []
        variants = (
            pinned(command, [place.after(read)[1] for read in reads])
            for place in self._history.places[self._earliest[call] : at + 1]
        )
        return [tuple(map(bytes_of, untagged(one)[0])) for one in dict.fromkeys(variants)]

    def _after_writes(self, call: RecordedCall, at: int, writes: Sequence[Command]) -> int | None:
        """
        Match the expected *writes* of *call* with the history, starting at place number *at*.

        Return the number of the place after the last write. Return None if the history has other
        writes there, if the writes belong to several requests, or if they were committed before the
        call began.
        """
        first, end = self._step(at), at
        if writes and first.link < call.called.links:
            # The log entry with the first write was committed before the call began, so the write
            # cannot belong to this call.
            return None
        for write in writes:
            while (step := self._step(end)).request and not step.needs_caller:
                end += 1
            if step.request != first.request or step.command not in _forms_of(write):
                return None
            end += 1
        return end

    def _ignores_write(self, watch: RecordedCall, call: RecordedCall, at: int) -> bool:
        """
        Tell whether the transaction *call* ran although its *watch* should have aborted it.

        It should have been aborted if a watched key was written between the reply to WATCH and
        place number *at*.
        """
        history = self._history
        assert watch.returned is not None, "it has a reply"
        # Skip this check under earlier versions of the state machine. Their WATCH compares values,
        # so it is allowed to miss a write that was undone later.
        is_exact = knows_watches(history.places[self._earliest[watch]].machine)
        has_run = call in self._indeterminate or isinstance(call.replies[-1], list)
        since = history.end_of(watch.returned.links)
        return is_exact and has_run and watches.is_written(watch, history, since, at)

    # -- explaining a failure ----------------------------------------------------------------------

    def _violation(self, candidate: Candidate, at: int) -> InvariantViolation:
        """Return a violation that explains why *candidate* cannot get past place number *at*."""
        step = self._step(at)
        call = _overdue(candidate, step) or self._likely_caller(candidate, at)
        if call is None:
            wrong = f"{step.request} applies {shown_command(step.command)}"
            why = "which no client has asked for, or not this often"
            earlier = (one for one in map(self._step, range(at)) if one.command == step.command)
            if links := [one.link for one in earlier]:
                why += f": link {links[-1]} has applied it too"
            return InvariantViolation(APPLIED_ONCE, step.link, f"{wrong}, {why}")
        has_data = isinstance(call.replies[-1], list | bytes)
        is_pop = has_data and self._copy.wait_of(call) and call.requests[0][0] != b"XREAD"
        link = self._step(at - 1).link if at else None
        wrong = f"{shown_result(call)}, but {self._why_not(call, at)}"
        calls = [each.name for each in (call, watches.watch_before(call)) if each]
        return InvariantViolation(ONE_TAKER if is_pop else LINEARIZABLE, link, wrong, calls=calls)

    def _likely_caller(self, candidate: Candidate, at: int) -> RecordedCall | None:
        """Return an unplaced call whose first write would be the next step, if there is one."""
        step = self._step(at)
        for call in candidate.unplaced:
            first_writes = (outcome.writes[:1] for outcome in self._outcomes(call, at))
            if [step.command] in first_writes and step.link >= call.called.links:
                return call
        return None

    def _why_not(self, call: RecordedCall, at: int) -> str:
        """Say why *call* does not fit place number *at*."""
        watch = watches.watch_before(call)
        if watch and watches.is_aborted(call):
            return f"nothing was written to the keys of its {shown_call(watch)}"
        if watch and self._ignores_write(watch, call, at):
            change = watches.shown_change(watch, self._history, at)
            return f"{change} after its {shown_call(watch)}"
        outcome = next(self._outcomes(call, at))
        if not fits(call.replies, outcome.replies):
            return f"a single copy would give {shown_replies(outcome.replies)}"
        if self._step(at).link < call.called.learned:
            return "only without a link that a server had learned before the call began"
        if not outcome.writes:
            return "only at a moment when an earlier call of its client had not ended"
        return f"the links lack its {' and '.join(map(shown_command, outcome.writes))}"


def _forms_of(write: Command) -> Iterator[Command]:
    """
    Yield the forms in which the log may hold *write*.

    While a server does not know the cluster's state machine version, it uses a form that every
    version understands. That form has no limit on the size of values, and no absolute expiry time.
    """
    yield write
    yield with_durations(write)
    yield with_durations(without_limits(write))


def _overdue(candidate: Candidate, step: Step) -> RecordedCall | None:
    """Return an unplaced call that was answered before *step* was committed; None if none was."""
    late = [one for one in candidate.unplaced if one.returned and one.returned.links <= step.link]
    return min(late, key=_returned_at, default=None)


def _urgency(candidate: Candidate) -> list[float]:
    """Return a sort key that puts first the candidates whose unplaced calls were answered last."""
    return [-order for order in sorted(map(_returned_at, candidate.unplaced))]


def _first_of_each_connection(calls: Sequence[RecordedCall]) -> list[RecordedCall]:
    return [*{call.connection: call for call in reversed(calls)}.values()]


def _mentions(call: RecordedCall, step: Step) -> bool:
    """Tell whether the name of the command in *step* is among the words of *call*."""
    names = {name.encode() for name in step.command[:1]}
    if b"PEXPIRE" in names:
        # A server may have rewritten either of these commands as PEXPIRE (see ``with_durations``).
        names |= {b"EXPIREAT", b"PEXPIREAT"}
    return any(not names.isdisjoint(words) for words in call.requests)


def _has_written(requests: Sequence[Words], reply: object) -> bool:
    """Tell whether the *reply* to a command, a transaction or a script proves that it wrote."""
    words = requests[0]
    if len(requests) > 1:
        parts = requests[1:-1]
    elif words[0].startswith(b"EVAL"):
        # Look only at the script's commands before its first conditional command. That command may
        # have been skipped, so from there on the replies may not line up with the commands.
        parts = [*takewhile(lambda one: one[0] != IF_STRING, commands_in(words))]
    else:
        return words[0] in _ALWAYS_WRITING and not isinstance(reply, Exception)
    replies = reply if isinstance(reply, list) else ()
    return any(_has_written([part], its) for part, its in zip(parts, replies, strict=False))


def _meaning(call: RecordedCall) -> object:
    """Return everything that decides what *call* writes."""
    route = call.connection.route
    return call.requests, route.database, route.user, watches.watch_before(call)


def _returned_at(call: RecordedCall) -> float:
    return inf if call.returned is None else call.returned.order


def _without(items: tuple[T, ...], item: T) -> tuple[T, ...]:
    at = items.index(item)
    return items[:at] + items[at + 1 :]
