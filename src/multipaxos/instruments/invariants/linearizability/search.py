"""
Searches for a linearization of a client history, one independent subhistory at a time.

This is the algorithm of Wing and Gong (Testing and Verifying Concurrent Objects, 1993) with Lowe's
memoization of visited configurations (Testing for Linearizability, 2017).
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.invariants.linearizability.indeterminate import (
    Insertion,
    InsertionSearch,
)
from multipaxos.instruments.invariants.linearizability.operation import History, Operation, Status
from multipaxos.instruments.invariants.linearizability.sequential_spec import (
    apply_operation,
    changes_nothing,
    result_matches,
)
from multipaxos.instruments.invariants.linearizability.subhistories import Subhistory, split_by_keys
from multipaxos.instruments.invariants.linearizability.unobserved_values import (
    merge_unobserved_values,
)
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import State, StateMachine

EXPLAINED_STEPS_MAX = 3
"""How many of the steps before a dead end are kept to explain it."""

INSERTION_LENGTH_LIMITS = (1, 2, 4, None)
"""
Limits on the length of an *insertion*: a sequence of indeterminate operations (of unknown outcome)
that is placed before a completed operation. The next limit is tried if one fails.

A limit of 1 is usually enough, and longer sequences have far more orders to try.
"""

TRIES_MAX = 200_000
"""The search gives up after this many configurations and insertions."""


class UndecidedError(MultipaxosError):
    """The search gave up, so the history may or may not be linearizable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadEnd:
    """
    The furthest point that the search reached without finding a complete order.

    None of the *open_calls* could come next in *state*, which *last_steps* led to.
    """

    subhistory: Subhistory
    state: State
    last_steps: tuple[Operation, ...]
    open_calls: tuple[Operation, ...]


def find_violation(history: History, machine: StateMachine | None = None) -> tuple[Operation, ...]:
    """
    Return () if *history* is linearizable, else the calls that were open at the first dead end.

    The specification is the *machine*, by default a register. Refused operations did not happen;
    those of unknown status happened at any time after their call, or never. Raises UndecidedError
    if the search gives up.
    """
    dead_end = find_dead_end(history, machine or Register())
    return () if dead_end is None else dead_end.open_calls


def find_dead_end(history: History, machine: StateMachine) -> DeadEnd | None:
    """
    Return None if *history* is linearizable, else the dead end of the first invalid subhistory.

    Raises UndecidedError if no subhistory is certainly invalid, but a search gave up.
    """
    undecided: list[UndecidedError] = []
    relevant = [op for op in history if _constrains_state(op, machine)]
    for subhistory in split_by_keys(relevant, machine):
        if not is_linearizable_in_link_order(subhistory.operations, machine, machine.initial()):
            try:
                if dead_end := _Search(subhistory, machine).run():
                    return dead_end
            except UndecidedError as error:
                undecided.append(error)
    if undecided:
        raise undecided[0]
    return None


def is_linearizable_in_link_order(
    operations: Sequence[Operation], machine: StateMachine, initial: State
) -> bool:
    """
    Return whether the order of the links linearizes *operations*, starting from *initial*.

    This is the fast path: it suffices for any history of a correct cluster. If this order fails,
    another may still succeed. A read follows the writes of its link. An unanswered request that is
    in no link is assumed not to have happened.
    """
    if any(op.link is None for op in operations if op.status is Status.OK):
        return False
    state = initial
    newest_call = -math.inf
    linked = [op for op in operations if op.link is not None]
    linked.sort(key=lambda op: (op.link, machine.is_read(op.command), op.called_at))
    for operation in linked:
        # No earlier operation in the order may have been called after this operation took effect,
        # which was at known_at or before.
        if operation.known_at < newest_call:
            return False
        newest_call = max(newest_call, operation.called_at)
        state, result = apply_operation(machine, state, operation)
        if operation.status is Status.OK and not result_matches(operation, result):
            return False
    return True


def _constrains_state(operation: Operation, machine: StateMachine) -> bool:
    """Return whether *operation* may change or reveal the state. An unanswered read does not."""
    if operation.command[0] == MULTIPAXOS:
        return False  # An administrative command about the members or the settings.
    if operation.status is Status.UNKNOWN:
        return not machine.is_read(operation.command)
    return operation.status is Status.OK


Configuration: TypeAlias = tuple[int, int, int, State]
"""
The operations that are linearized ("done") so far, and the resulting state.

The items are: the index of the first completed operation that is not done; a bit mask of the done
operations from that index on; a bit mask of the indeterminate operations used; the state.
"""

Successor: TypeAlias = tuple[Configuration, tuple[Operation, ...]]
"""The next configuration, and the operations that lead to it. Only the last is completed."""

SearchPath: TypeAlias = "tuple[SearchPath, tuple[Operation, ...]] | None"
"""A linked list: the path so far, and the last operations. None is the empty path."""


class _Search:
    """
    The search through all orders for one *subhistory*.

    The *completed* operations must all be linearized, while *indeterminate* operations may be left
    out. Both lists are in call order. A configuration stays small because it omits the prefix of
    completed operations that are done. *insertions* tracks the remaining budget.
    """

    def __init__(self, subhistory: Subhistory, machine: StateMachine) -> None:
        ordered = sorted(subhistory.operations, key=lambda op: (op.called_at, op.known_at, op.name))
        self.subhistory = subhistory
        self.machine = machine
        simplified = merge_unobserved_values(ordered, machine)
        self.completed = [op for op in simplified if op.known_at < math.inf]
        self.indeterminate = [op for op in simplified if op.known_at == math.inf]
        self._original = {id(copy): op for copy, op in zip(simplified, ordered, strict=True)}
        self.insertions = InsertionSearch(
            self.completed, self.indeterminate, machine, tries_left=TRIES_MAX
        )
        self._is_read_only = [changes_nothing(machine, op) for op in self.completed]

    def run(self) -> DeadEnd | None:
        """Return None if the subhistory is linearizable. Raises UndecidedError."""
        for length_max in INSERTION_LENGTH_LIMITS:
            dead_end = self._run(length_max)
            if dead_end is not None and self.insertions.tries_left <= 0:
                of_keys = ""
                if self.subhistory.keys:
                    of_keys = f" of {', '.join(map(repr, self.subhistory.keys))}"
                raise UndecidedError(
                    f"cannot tell whether an order of single steps{of_keys} explains what the "
                    f"clients saw: {TRIES_MAX:,} were tried before giving up"
                )
            if dead_end is None or length_max is None or length_max >= len(self.indeterminate):
                return dead_end
        raise AssertionError("the last of the INSERTION_LENGTH_LIMITS is no limit")

    def _run(self, length_max: int | None) -> DeadEnd | None:
        """Return None if there is a linearization with insertions up to *length_max*."""
        start: Configuration = (0, 0, 0, self.machine.initial())
        seen = _VisitedConfigurations()
        seen.add(start)
        stack: list[tuple[Configuration, SearchPath, Iterator[Successor]]]
        stack = [(start, None, self._successors(start, length_max))]
        furthest = stack[0]
        progress_max = 0
        while stack and self.insertions.tries_left > 0:
            configuration, search_path, successors = stack[-1]
            first, done_mask, _, _ = configuration
            if first == len(self.completed):
                return None
            progress = first + done_mask.bit_count()
            if progress > progress_max:
                furthest = stack[-1]
                progress_max = progress
            for next_configuration, operations in successors:
                if seen.add(next_configuration):
                    next_successors = self._successors(next_configuration, length_max)
                    stack.append((next_configuration, (search_path, operations), next_successors))
                    break
            else:
                stack.pop()
        configuration, search_path, _ = furthest
        return self._build_dead_end(configuration, search_path)

    def _build_dead_end(self, configuration: Configuration, search_path: SearchPath) -> DeadEnd:
        steps: list[Operation] = []
        while search_path is not None:
            search_path, last = search_path
            steps += [self._original[id(operation)] for operation in reversed(last)]
        steps.reverse()
        state = self.machine.initial()
        for operation in steps:
            state, _ = apply_operation(self.machine, state, operation)
        first, done_mask, _, _ = configuration
        indices, _ = self._next_candidates(first, done_mask)
        return DeadEnd(
            subhistory=self.subhistory,
            state=state,
            last_steps=tuple(steps[-EXPLAINED_STEPS_MAX:]),
            open_calls=tuple(self._original[id(self.completed[index])] for index in indices),
        )

    def _next_candidates(self, first: int, done_mask: int) -> tuple[list[int], float]:
        """
        Return which completed operations may come next, and when the first of them returned.

        An operation may come next if no other that is not done returned before it was called.
        """
        earliest_return = math.inf
        indices = []
        for index in range(first, len(self.completed)):
            operation = self.completed[index]
            if operation.called_at > earliest_return:
                break
            if not done_mask >> (index - first) & 1:
                indices.append(index)
                earliest_return = min(earliest_return, operation.returned_at)
        return indices, earliest_return

    def _successors(
        self, configuration: Configuration, length_max: int | None
    ) -> Iterator[Successor]:
        first, done_mask, used_mask, state = configuration
        indices, earliest_return = self._next_candidates(first, done_mask)
        direct: list[Successor] = []
        for index in sorted(indices, key=lambda index: _search_priority(self.completed[index])):
            self.insertions.tries_left -= 1
            operation = self.completed[index]
            after, result = apply_operation(self.machine, state, operation)
            if not result_matches(operation, result):
                continue
            next_configuration = (*_mark_done(first, done_mask, index), used_mask, after)
            successor = next_configuration, (operation,)
            if self._is_read_only[index] and after == state:
                # An operation that fits and changes nothing can go first without excluding any
                # order.
                yield successor
                return
            direct.append(successor)
        yield from direct
        insertions = self.insertions.find(state, used_mask, indices, earliest_return, length_max)
        for insertion in insertions:
            yield self._apply_insertion(configuration, insertion)

    def _apply_insertion(self, configuration: Configuration, insertion: Insertion) -> Successor:
        first, done_mask, used_mask, _ = configuration
        inserted = [self.indeterminate[index] for index in insertion.inserted]
        for index in insertion.inserted:
            used_mask |= 1 << index
        next_configuration = (
            *_mark_done(first, done_mask, insertion.completed_index),
            used_mask,
            insertion.state,
        )
        return next_configuration, (*inserted, self.completed[insertion.completed_index])


class _VisitedConfigurations:
    """
    The configurations that were tried.

    A configuration is redundant if it differs from an earlier one only by having used more
    indeterminate operations, because the earlier configuration can reach everything that it can.
    """

    def __init__(self) -> None:
        self._used_masks: dict[tuple[int, int, State], list[int]] = {}

    def add(self, configuration: Configuration) -> bool:
        """Record *configuration*; return False if it is redundant."""
        first, done_mask, used_mask, state = configuration
        earlier_masks = self._used_masks.setdefault((first, done_mask, state), [])
        if any(mask & ~used_mask == 0 for mask in earlier_masks):
            return False
        earlier_masks.append(used_mask)
        return True


def _search_priority(operation: Operation) -> tuple[float, float]:
    """
    Return the sort key for candidates: by link, and then by return time.

    This heuristic only decides what is tried first.
    """
    link = math.inf if operation.link is None else operation.link
    return link, operation.returned_at


def _mark_done(first: int, done_mask: int, index: int) -> tuple[int, int]:
    """Return *first* and *done_mask* with *index* done, too."""
    done_mask |= 1 << (index - first)
    trailing_ones = (~done_mask & (done_mask + 1)).bit_length() - 1
    return first + trailing_ones, done_mask >> trailing_ones
