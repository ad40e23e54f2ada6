"""
The search for one order of single steps, part by part.

It is the search of Wing and Gong (Testing and Verifying Concurrent Objects, 1993) with Lowe's
memory of the configurations already seen (Testing for Linearizability, 2017).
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
"""How many of the steps before the impasse are kept to explain it."""

INSERTION_LENGTH_LIMITS = (1, 2, 4, None)
"""
Limits on consecutive operations of unknown outcome; the next limit is tried if one fails.

One is mostly enough, and there are far more ways to put many in a row.
"""

TRIES_MAX = 200_000
"""
The search gives up after this many configurations and detours.
"""


class UndecidedError(MultipaxosError):
    """The search gave up: a history may be linearizable or not; the message says so."""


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
    Return () if *history* is linearizable, else the calls that were open at the first impasse.

    The specification is the *machine*, by default a register. Refused operations did not happen;
    those of unknown status happened at any time after their call, or never. Raises UndecidedError
    if the search gives up.
    """
    dead_end = find_dead_end(history, machine or Register())
    return () if dead_end is None else dead_end.open_calls


def find_dead_end(history: History, machine: StateMachine) -> DeadEnd | None:
    """
    Return None if *history* is linearizable, else where the search in the first wrong part ended.

    Raises UndecidedError if no part is certainly wrong, but the search gave up on one.
    """
    undecided: list[UndecidedError] = []
    for subhistory in split_by_keys(
        [op for op in history if _constrains_state(op, machine)], machine
    ):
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
    Tell whether the links' order explains *operations*, beginning with *initial*.

    This is the fast path: it suffices for any history of a correct cluster. If this order fails,
    another may still succeed. A read follows the writes of its link. An unanswered request that is
    in no link is assumed not to have happened.
    """
    if any(op.link is None for op in operations if op.status is Status.OK):
        return False
    state = initial
    newest_call = -math.inf
    linked = [op for op in operations if op.link is not None]
    for operation in sorted(
        linked, key=lambda op: (op.link, machine.is_read(op.command), op.called_at)
    ):
        # No earlier operation in the order may have been called after this one took effect.
        if operation.known_at < newest_call:
            return False
        newest_call = max(newest_call, operation.called_at)
        state, result = apply_operation(machine, state, operation)
        if operation.status is Status.OK and not result_matches(operation, result):
            return False
    return True


def _constrains_state(operation: Operation, machine: StateMachine) -> bool:
    """Tell whether *operation* says anything of the state: a read without a result does not."""
    if operation.command[0] == MULTIPAXOS:
        return False  # It is about the members or the rules.
    if operation.status is Status.UNKNOWN:
        return not machine.is_read(operation.command)
    return operation.status is Status.OK


Configuration: TypeAlias = tuple[int, int, int, State]
"""
What is done and what the state is then.

The first definite operation that is not done; a bit for each one from there on that is; a bit for
each optional one that is; the state.
"""

Successor: TypeAlias = tuple[Configuration, tuple[Operation, ...]]
"""A definite operation, any optional ones before it, and the resulting configuration."""

SearchPath: TypeAlias = "tuple[SearchPath, tuple[Operation, ...]] | None"
"""A search path: the path before it, and its last operations. None is the empty one."""


class _Search:
    """
    The search through all orders for one *subhistory*.

    *definite* holds the operations that returned, each of which must have a place, and *optional*
    those that may have none. Both are in the order of their calls. A configuration stays small
    because it omits the definite operations before the first that is not done. The *detours* keep
    the remaining budget.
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
        """Return None if there is an order that explains all. Raises UndecidedError."""
        for length_max in INSERTION_LENGTH_LIMITS:
            dead_end = self._run(length_max)
            if dead_end is not None and self.insertions.tries_left <= 0:
                of_keys = (
                    f" of {', '.join(map(repr, self.subhistory.keys))}"
                    if self.subhistory.keys
                    else ""
                )
                raise UndecidedError(
                    f"cannot tell whether an order of single steps{of_keys} explains what the "
                    f"clients saw: {TRIES_MAX:,} were tried before giving up"
                )
            if dead_end is None or length_max is None or length_max >= len(self.indeterminate):
                return dead_end
        raise AssertionError("the last of the DETOURS is no limit")

    def _run(self, length_max: int | None) -> DeadEnd | None:
        """Return None if there is an order that explains all, with detours up to *length_max*."""
        start: Configuration = (0, 0, 0, self.machine.initial())
        seen = _VisitedConfigurations()
        seen.add(start)
        stack: list[tuple[Configuration, SearchPath, Iterator[Successor]]]
        stack = [(start, None, self._successors(start, length_max))]
        furthest, progress_max = stack[0], 0
        while stack and self.insertions.tries_left > 0:
            configuration, search_path, successors = stack[-1]
            if configuration[0] == len(self.completed):
                return None
            progress = configuration[0] + configuration[1].bit_count()
            if progress > progress_max:
                furthest, progress_max = stack[-1], progress
            for next_configuration, operations in successors:
                if seen.add(next_configuration):
                    next_successors = self._successors(next_configuration, length_max)
                    stack.append((next_configuration, (search_path, operations), next_successors))
                    break
            else:
                stack.pop()
        return self._build_dead_end(furthest[0], furthest[1])

    def _build_dead_end(self, configuration: Configuration, search_path: SearchPath) -> DeadEnd:
        steps: list[Operation] = []
        while search_path is not None:
            search_path, last = search_path
            steps += [self._original[id(operation)] for operation in reversed(last)]
        steps.reverse()
        state = self.machine.initial()
        for operation in steps:
            state, _ = apply_operation(self.machine, state, operation)
        indices, _ = self._next_candidates(configuration[0], configuration[1])
        return DeadEnd(
            subhistory=self.subhistory,
            state=state,
            last_steps=tuple(steps[-EXPLAINED_STEPS_MAX:]),
            open_calls=tuple(self._original[id(self.completed[index])] for index in indices),
        )

    def _next_candidates(self, first: int, done_mask: int) -> tuple[list[int], float]:
        """
        Return which definite operations may come next, and when the first of them returned.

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
            successor = (*_mark_done(first, done_mask, index), used_mask, after), (operation,)
            if self._is_read_only[index] and after == state:
                # An operation that fits and changes nothing can go first without excluding any
                # order.
                yield successor
                return
            direct.append(successor)
        yield from direct
        for insertion in self.insertions.find(
            state, used_mask, indices, earliest_return, length_max
        ):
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

    A configuration is redundant if it differs from an earlier one only by having used more optional
    operations, because the earlier one can reach everything that it can.
    """

    def __init__(self) -> None:
        self._used_masks: dict[tuple[int, int, State], list[int]] = {}

    def add(self, configuration: Configuration) -> bool:
        """Take *configuration*; return whether it may lead anywhere new."""
        first, done_mask, used_mask, state = configuration
        earlier_masks = self._used_masks.setdefault((first, done_mask, state), [])
        if any(mask & ~used_mask == 0 for mask in earlier_masks):
            return False
        earlier_masks.append(used_mask)
        return True


def _search_priority(operation: Operation) -> tuple[float, float]:
    """
    Order what may come next: by link, and without links by return.

    It decides what is tried first and nothing else.
    """
    link = math.inf if operation.link is None else operation.link
    return link, operation.returned_at


def _mark_done(first: int, done_mask: int, index: int) -> tuple[int, int]:
    """Return *first* and *done_mask* with *index* done, too."""
    done_mask |= 1 << (index - first)
    trailing_ones = (~done_mask & (done_mask + 1)).bit_length() - 1
    return first + trailing_ones, done_mask >> trailing_ones
