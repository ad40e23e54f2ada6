"""
Checks linearizability by finding the point at which each client's call took effect.

The search for each call's linearization point follows these rules:

- A call that writes must be linearized where the next writes in the history are exactly that
  call's writes. Each write in the history belongs to exactly one call.
- A call that only reads may be at any point where the reference model gives the same reply.
- A call comes after all calls that were answered before it began, and after the earlier calls of
  its own connection. It comes before the links that were committed after its reply.
- A call also comes after the links that any server had learned when the call began. That server
  could have exposed them to a client, so it does not matter whether it really did.
- A call is *indeterminate* if it got no reply, or the error UNKNOWN. It may take effect at any time
  after it began, or never.

The search passes through the history once. It linearizes each read as early as possible, because
that never hinders another call. So the only choice arises when a write could belong to any of
several equal calls. The search then follows all of those possibilities side by side.

This also checks that each write is applied only once (APPLIED_ONCE), and that each popped element
goes to one client (ONE_TAKER). See ``invariants/names.py``.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import takewhile
from math import inf
from typing import NamedTuple, TypeVar

from multipaxos.chain.links import RequestID
from multipaxos.instruments.invariants.formatting import format_command
from multipaxos.instruments.invariants.names import APPLIED_ONCE, LINEARIZABLE, ONE_TAKER
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.checker import watches
from multipaxos.instruments.simulation.redis.checker.formatting import (
    describe_outcome,
    format_call,
    format_last_reply,
)
from multipaxos.instruments.simulation.redis.checker.history import History, Transition
from multipaxos.instruments.simulation.redis.checker.reference_model import (
    Prediction,
    ReferenceModel,
    reply_matches,
)
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.instruments.simulation.workloads.redis.scripts import IF_STRING, embedded_commands
from multipaxos.machines.commands.waits import (
    BLOCKING_COMMANDS,
    last_id_queries,
    push_back_command,
    resolve_last_ids,
)
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.databases import split_database
from multipaxos.machines.state_machine import EXPIRED, Command, Failure
from multipaxos.machines.texts import bytes_of

T = TypeVar("T")

CANDIDATES_MAX = 200
"""
The maximum number of partial solutions (candidates) that the search follows at one point.

If there are more, the search keeps the most promising ones.
"""
_ALWAYS_WRITING = {
    name.encode()
    for name, declaration in COMMANDS.items()
    if not (declaration.is_read or name in (*BLOCKING_COMMANDS, EXPIRED))
}
"""
The commands that appear as a write in the history whenever they succeed.

EXPIRED is the servers' own command for removing expired keys.
"""
_END_SENTINEL = Transition(link=2**63)
"""
A dummy transition after the last state of the history.

Its log index is so high that every reply came before it. So a call that is still pending at this
transition is overdue.
"""


class UndeliveredPop(NamedTuple):
    """A blocking pop that took an element, although its client never got that reply."""

    call: RecordedCall
    """The call that asked for the pop, or another call with the same command."""
    request: RequestID
    undo: Command
    """The write that would put the element back."""


class Candidate(NamedTuple):
    """A partial solution of the search. It records which calls and writes are still unmatched."""

    started_count: int = 0
    """How many calls the search has considered so far. It takes them in order of starting time."""
    pending: tuple[RecordedCall, ...] = ()
    """The started calls that got a definite reply and are not linearized yet."""
    indeterminate: tuple[RecordedCall, ...] = ()
    """The started calls that have an unknown outcome and are not linearized yet."""
    undelivered: tuple[UndeliveredPop, ...] = ()
    """The blocking pops that took an element which no client got and nobody has put back yet."""


class LinearizationSearch:
    """
    The search for the linearization points of calls in a history.

    In all methods, the parameter *index* is a position in ``history.points``.
    """

    def __init__(
        self,
        history: History,
        model: ReferenceModel,
        answered: Sequence[RecordedCall],
        indeterminate: Sequence[RecordedCall],
    ) -> None:
        """Every *answered* call must be linearized. An *indeterminate* call may be left out."""
        self._history = history
        self._model = model
        self._indeterminate = {*indeterminate}
        self._calls = sorted([*answered, *indeterminate], key=lambda call: call.called)
        self._writing_calls = {
            call for call in answered if _has_written(call.requests, call.replies[-1])
        }
        """
        The calls whose replies prove that they wrote something.

        To save time, the search tries to linearize such a call only just before a write whose
        command name occurs in the call.
        """
        self._earliest_index: dict[RecordedCall, int] = {}
        """Maps each call to the index of the earliest point at which it could have run."""
        self.is_exhaustive = True
        """Whether the search has followed all candidates. If not, its failure proves nothing."""
        self._end_index: Callable[[RecordedCall, int], int | None] = cache(self._find_end_index)

    def linearize(self) -> list[Candidate]:
        """Return the ways to linearize all calls. Raises InvariantViolation if there is none."""
        # A transaction advances a candidate by several points at once. The candidate then waits
        # here until the loop reaches its index. The inner dicts are ordered sets.
        candidates_by_index: dict[int, dict[Candidate, None]] = defaultdict(dict)
        candidates_by_index[0] = {Candidate(): None}
        end = len(self._history.transitions) + 1
        for index in range(end):
            arrived = candidates_by_index.pop(index, ())
            after_reads = (self._linearize_reads(candidate, index) for candidate in arrived)
            candidates = [*dict.fromkeys(after_reads)]
            if len(candidates) > CANDIDATES_MAX:
                candidates = sorted(candidates, key=_candidate_priority)[:CANDIDATES_MAX]
                self.is_exhaustive = False
            for candidate in candidates:
                for next_index, successor in self._successors(candidate, index):
                    candidates_by_index[next_index][successor] = None
            if candidates and not candidates_by_index:
                raise self._violation(candidates[0], index)
        return [*candidates_by_index[end]]

    # -- from one point to the next ----------------------------------------------------------------

    def _linearize_reads(self, candidate: Candidate, index: int) -> Candidate:
        """Return *candidate* after linearizing each call that fits *index* and writes nothing."""
        while True:
            candidate = self._with_new_calls(candidate, index)
            ready = _first_of_each_connection(candidate.pending)
            linearized = [call for call in ready if self._end_index(call, index) == index]
            if not linearized:
                return candidate
            remaining = tuple(call for call in candidate.pending if call not in linearized)
            candidate = candidate._replace(pending=remaining)

    def _with_new_calls(self, candidate: Candidate, index: int) -> Candidate:
        """
        Return a copy of *candidate* that also includes the calls that could take effect next.

        A call could be next if it began before any of the pending calls was answered.
        """
        pending = [*candidate.pending]
        indeterminate = [*candidate.indeterminate]
        started_count = candidate.started_count
        first_reply = min(map(_returned_at, pending), default=inf)
        while (
            started_count < len(self._calls)
            and self._calls[started_count].called.sequence < first_reply
        ):
            call = self._calls[started_count]
            started_count += 1
            self._earliest_index.setdefault(call, index)
            if call in self._indeterminate:
                indeterminate.append(call)
            else:
                pending.append(call)
                first_reply = min(first_reply, _returned_at(call))
        return Candidate(started_count, tuple(pending), tuple(indeterminate), candidate.undelivered)

    def _successors(self, candidate: Candidate, index: int) -> Iterator[tuple[int, Candidate]]:
        """
        Yield each way for *candidate* to take the transition at *index*.

        Each way is a pair: the index that it reaches, and the updated candidate.
        """
        transition = self._transition_at(index)
        if _overdue_call(candidate, transition):
            return
        if not transition.requires_client_call:  # The servers may have made this step themselves.
            yield index + 1, candidate
        if not transition.command:
            return
        for call in _first_of_each_connection(candidate.pending):
            if end := self._end_index(call, index):
                yield end, candidate._replace(pending=_without(candidate.pending, call))
        yield from self._indeterminate_successors(candidate, index)
        for pop in candidate.undelivered:
            if pop.undo == transition.command:
                undelivered = _without(candidate.undelivered, pop)
                yield index + 1, candidate._replace(undelivered=undelivered)

    def _indeterminate_successors(
        self, candidate: Candidate, index: int
    ) -> Iterator[tuple[int, Candidate]]:
        """
        Yield each way to attribute the next write to a call whose outcome is unknown.

        Each way is a pair: the index that it reaches, and the updated *candidate*.
        """
        transition = self._transition_at(index)
        # Identical calls with unknown outcomes are interchangeable, so only the oldest is tried.
        oldest_calls = {
            _equivalence_key(call): call
            for call in reversed(candidate.indeterminate)
            if _contains_command(call, transition)
        }
        for call in oldest_calls.values():
            end = self._end_index(call, index)
            if end is None or end == index:
                continue
            successor = candidate._replace(indeterminate=_without(candidate.indeterminate, call))
            if self._model.blocking_wait(call):
                undo = push_back_command(transition.command, transition.result)
                if undo and transition.request:
                    pop = UndeliveredPop(call, transition.request, undo)
                    successor = successor._replace(undelivered=(*candidate.undelivered, pop))
            yield end, successor

    def _transition_at(self, index: int) -> Transition:
        transitions = self._history.transitions
        return transitions[index] if index < len(transitions) else _END_SENTINEL

    # -- one call at one point ---------------------------------------------------------------------

    def _find_end_index(self, call: RecordedCall, index: int) -> int | None:
        """Return the index after the writes of *call*; None if it cannot have run at *index*."""
        if call in self._writing_calls and not _contains_command(call, self._transition_at(index)):
            return None
        if self._transition_at(index).link < call.called.learned_links:
            return None
        watch = watches.watch_before(call)
        if watch and watches.is_aborted(call):
            since = self._earliest_index[watch]
            is_justified = watches.is_watched_key_written(watch, self._history, since, index)
            return index if is_justified else None
        for outcome in self._outcomes(call, index):
            if call in self._indeterminate or reply_matches(call.replies, outcome.replies):
                end = self._match_writes(call, index, outcome.writes)
                if end is not None and not (watch and self._violates_watch(watch, call, index)):
                    return end
        return None

    def _outcomes(self, call: RecordedCall, index: int) -> Iterator[Prediction]:
        """Yield the replies and writes that *call* could produce if it ran at *index*."""
        point = self._history.points[index]
        if variants := self._xread_variants(call, index):
            for arguments in variants:
                yield from self._model.predict(call, point, arguments)
            return
        yield from self._model.predict(call, point)

    def _xread_variants(self, call: RecordedCall, index: int) -> list[RawCommand]:
        """
        Return the commands that *call* may stand for, if it is a blocking XREAD with the id ``$``.

        ``$`` stands for the last id of the stream at some moment between the start of the call and
        *index*. There is one command for each such id. Any other call gives an empty list.
        """
        if not self._model.blocking_wait(call):
            return []
        command = self._model.parse(call.requests[0], call.connection.route.database)
        if isinstance(command, Failure):
            return []
        reads = last_id_queries(command)
        if not reads:
            return []
        variants = (
            resolve_last_ids(command, [point.execute(read)[1] for read in reads])
            for point in self._history.points[self._earliest_index[call] : index + 1]
        )
        return [
            tuple(map(bytes_of, split_database(variant)[0])) for variant in dict.fromkeys(variants)
        ]

    def _match_writes(
        self, call: RecordedCall, index: int, writes: Sequence[Command]
    ) -> int | None:
        """
        Match the expected *writes* of *call* with the history, starting at *index*.

        Return the index of the point after the last write. Return None if the history has other
        writes there, if the writes belong to several requests, or if they were committed before the
        call began.
        """
        first = self._transition_at(index)
        end = index
        if writes and first.link < call.called.committed_links:
            # The log entry with the first write was committed before the call began, so the write
            # cannot belong to this call.
            return None
        for write in writes:
            transition = self._transition_at(end)
            while transition.request and not transition.requires_client_call:
                end += 1
                transition = self._transition_at(end)
            if transition.request != first.request:
                return None
            if transition.command != write:
                return None
            end += 1
        return end

    def _violates_watch(self, watch: RecordedCall, call: RecordedCall, index: int) -> bool:
        """
        Return whether the transaction *call* ran although its *watch* should have aborted it.

        It should have been aborted if a watched key was written between the reply to WATCH and
        *index*.
        """
        history = self._history
        assert watch.returned is not None, "it has a reply"
        has_run = call in self._indeterminate or isinstance(call.replies[-1], list)
        since = history.index_after_links(watch.returned.committed_links)
        return has_run and watches.is_watched_key_written(watch, history, since, index)

    # -- explaining a failure ----------------------------------------------------------------------

    def _violation(self, candidate: Candidate, index: int) -> InvariantViolation:
        """Return a violation that explains why *candidate* cannot get past *index*."""
        transition = self._transition_at(index)
        call = _overdue_call(candidate, transition) or self._likely_caller(candidate, index)
        if call is None:
            problem = f"{transition.request} applies {format_command(transition.command)}"
            reason = "which no client has asked for, or not this often"
            earlier = (
                previous
                for previous in map(self._transition_at, range(index))
                if previous.command == transition.command
            )
            if links := [previous.link for previous in earlier]:
                reason += f": link {links[-1]} has applied it too"
            return InvariantViolation(APPLIED_ONCE, transition.link, f"{problem}, {reason}")
        has_data = isinstance(call.replies[-1], list | bytes)
        is_pop = has_data and self._model.blocking_wait(call) and call.requests[0][0] != b"XREAD"
        link = self._transition_at(index - 1).link if index else None
        problem = f"{describe_outcome(call)}, but {self._explain_mismatch(call, index)}"
        calls = [involved.name for involved in (call, watches.watch_before(call)) if involved]
        invariant = ONE_TAKER if is_pop else LINEARIZABLE
        return InvariantViolation(invariant, link, problem, calls=calls)

    def _likely_caller(self, candidate: Candidate, index: int) -> RecordedCall | None:
        """Return a pending call whose first write would be the next transition, if any."""
        transition = self._transition_at(index)
        for call in candidate.pending:
            first_writes = (outcome.writes[:1] for outcome in self._outcomes(call, index))
            has_same_write = [transition.command] in first_writes
            if has_same_write and transition.link >= call.called.committed_links:
                return call
        return None

    def _explain_mismatch(self, call: RecordedCall, index: int) -> str:
        """Explain why *call* cannot be linearized at *index*."""
        watch = watches.watch_before(call)
        if watch and watches.is_aborted(call):
            return f"nothing was written to the keys of its {format_call(watch)}"
        if watch and self._violates_watch(watch, call, index):
            change = watches.describe_first_change(watch, self._history, index)
            return f"{change} after its {format_call(watch)}"
        outcome = next(self._outcomes(call, index))
        if not reply_matches(call.replies, outcome.replies):
            return f"a single copy would give {format_last_reply(outcome.replies)}"
        if self._transition_at(index).link < call.called.learned_links:
            return "only without a link that a server had learned before the call began"
        if not outcome.writes:
            return "only at a moment when an earlier call of its client had not ended"
        return f"the links lack its {' and '.join(map(format_command, outcome.writes))}"


def _overdue_call(candidate: Candidate, transition: Transition) -> RecordedCall | None:
    """Return a pending call that was answered before *transition* was committed, if any."""
    late = [
        call
        for call in candidate.pending
        if call.returned and call.returned.committed_links <= transition.link
    ]
    return min(late, key=_returned_at, default=None)


def _candidate_priority(candidate: Candidate) -> list[float]:
    """Return a sort key that puts first the candidates whose pending calls were answered last."""
    return [-order for order in sorted(map(_returned_at, candidate.pending))]


def _first_of_each_connection(calls: Sequence[RecordedCall]) -> list[RecordedCall]:
    return [*{call.connection: call for call in reversed(calls)}.values()]


def _contains_command(call: RecordedCall, transition: Transition) -> bool:
    """Return whether the name of the command in *transition* is among the arguments of *call*."""
    names = {name.encode() for name in transition.command[:1]}
    if b"PEXPIRE" in names:
        # A server may have rewritten an absolute expiry time as a duration.
        names |= {b"EXPIREAT", b"PEXPIREAT"}
    return any(not names.isdisjoint(arguments) for arguments in call.requests)


def _has_written(requests: Sequence[RawCommand], reply: object) -> bool:
    """Return whether the *reply* to a command, a transaction or a script proves that it wrote."""
    arguments = requests[0]
    if len(requests) > 1:
        parts = requests[1:-1]
    elif arguments[0].startswith(b"EVAL"):
        # A generated script runs the commands in its arguments. Look only at those before the first
        # conditional command, which IF_STRING marks. That command may have been skipped, so from
        # there on the replies may not line up with the commands.
        parts = [*takewhile(lambda command: command[0] != IF_STRING, embedded_commands(arguments))]
    else:
        return arguments[0] in _ALWAYS_WRITING and not isinstance(reply, Exception)
    replies = reply if isinstance(reply, list) else ()
    return any(
        _has_written([part], part_reply) for part, part_reply in zip(parts, replies, strict=False)
    )


def _equivalence_key(call: RecordedCall) -> object:
    """Return everything that decides what *call* writes."""
    route = call.connection.route
    return call.requests, route.database, route.user, watches.watch_before(call)


def _returned_at(call: RecordedCall) -> float:
    return inf if call.returned is None else call.returned.sequence


def _without(items: tuple[T, ...], item: T) -> tuple[T, ...]:
    index = items.index(item)
    return items[:index] + items[index + 1 :]
