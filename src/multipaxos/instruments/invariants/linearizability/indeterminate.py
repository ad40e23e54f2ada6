"""
Finds linearization points for indeterminate operations, whose outcome the client never learned.

Such an operation is placed only right before an operation that it affects. This loses no solution:
in any valid order, an indeterminate operation can be moved past the next completed operation, or
dropped, as long as no result and no later state changes. Repeating that gives such an order.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from multipaxos.instruments.invariants.linearizability.operation import Operation
from multipaxos.instruments.invariants.linearizability.sequential_spec import (
    apply_operation,
    result_matches,
)
from multipaxos.instruments.invariants.linearizability.subhistories import connected_keys
from multipaxos.machines.state_machine import State, StateMachine


@dataclass(frozen=True, slots=True)
class Insertion:
    """
    The indices of indeterminate operations that are *inserted* before a completed operation.

    The operation at *completed_index* needs them all. *state* is the state after that operation.
    """

    inserted: tuple[int, ...]
    completed_index: int
    state: State


@dataclass(eq=False)
class InsertionSearch:
    """Inserts *indeterminate* operations between *completed* operations, both in call order."""

    completed: Sequence[Operation]
    indeterminate: Sequence[Operation]
    machine: StateMachine
    tries_left: int
    """The budget of the whole search."""

    def __post_init__(self) -> None:
        self._keys = [self.machine.keys(op.command) for op in self.completed]
        self._indeterminate_keys = [self.machine.keys(op.command) for op in self.indeterminate]
        self._by_link = sorted(range(len(self.indeterminate)), key=self._search_priority)

    def find(
        self,
        state: State,
        used_mask: int,
        indices: Sequence[int],
        earliest_return: float,
        length_max: int | None,
    ) -> Iterator[Insertion]:
        """
        Yield the insertions between *state* and a completed operation in *indices*, shortest first.

        Skip operations that are in *used_mask*, or were called after the *earliest_return* of a
        pending operation. An insertion has at most *length_max* operations.
        """
        available = self._relevant_indices(used_mask, indices, earliest_return)
        paths: list[tuple[tuple[int, ...], State, int]] = [((), state, used_mask)]
        seen = {(used_mask, state)}
        length = 0
        while paths and (length_max is None or length < length_max):
            longer_paths: list[tuple[tuple[int, ...], State, int]] = []
            length += 1
            for inserted, path_state, path_mask in paths:
                for index in self._distinct_unused(available, path_mask):
                    self.tries_left -= 1
                    if self.tries_left <= 0:
                        return
                    operation = self.indeterminate[index]
                    next_state, _ = apply_operation(self.machine, path_state, operation)
                    next_mask = path_mask | 1 << index
                    if next_state == path_state or (next_mask, next_state) in seen:
                        continue
                    seen.add((next_mask, next_state))
                    if any(
                        (next_mask & ~(1 << inserted_index), next_state) in seen
                        for inserted_index in inserted
                    ):
                        continue  # A shorter insertion reaches the same state.
                    path = (*inserted, index)
                    longer_paths.append((path, next_state, next_mask))
                    yield from self._useful_insertions(state, path, next_state, indices)
            paths = longer_paths

    def _useful_insertions(
        self, start_state: State, inserted: tuple[int, ...], state: State, indices: Sequence[int]
    ) -> Iterator[Insertion]:
        for index in indices:
            after, result = apply_operation(self.machine, state, self.completed[index])
            if result_matches(self.completed[index], result) and all(
                self._is_needed(start_state, inserted, position, index, after)
                for position in range(len(inserted))
            ):
                yield Insertion(inserted, index, after)

    def _is_needed(
        self, start_state: State, inserted: tuple[int, ...], position: int, index: int, after: State
    ) -> bool:
        """
        Return whether the inserted operation at *position* affects the completed operation.

        It does not if the completed operation has the same result without it, and the same state
        is reached by applying it afterwards or never.
        """
        state = start_state
        for inserted_index in (*inserted[:position], *inserted[position + 1 :]):
            state, _ = apply_operation(self.machine, state, self.indeterminate[inserted_index])
        state, result = apply_operation(self.machine, state, self.completed[index])
        if not result_matches(self.completed[index], result):
            return True
        omitted = self.indeterminate[inserted[position]]
        state_if_postponed, _ = apply_operation(self.machine, state, omitted)
        return after not in (state, state_if_postponed)

    def _relevant_indices(
        self, used_mask: int, indices: Sequence[int], earliest_return: float
    ) -> list[int]:
        """
        Return the indeterminate operations that may affect the completed operations at *indices*.

        An operation touches only the keys that it names, or all keys if it names none.
        """
        candidates = [
            index
            for index in self._by_link
            if not used_mask >> index & 1 and self.indeterminate[index].called_at <= earliest_return
        ]
        completed_keys = [self._keys[index] for index in indices]
        candidate_keys = [self._indeterminate_keys[index] for index in candidates]
        if not all((*completed_keys, *candidate_keys)):
            return candidates
        groups = connected_keys({*completed_keys, *candidate_keys})
        keys = set[str]().union(*(groups[first] for first, *_ in completed_keys))
        return [
            index for index in candidates if not keys.isdisjoint(self._indeterminate_keys[index])
        ]

    def _distinct_unused(self, available: Sequence[int], used_mask: int) -> Iterator[int]:
        """Yield the indices outside *used_mask*, but only the first for each distinct command."""
        tried = set()
        for index in available:
            command = self.indeterminate[index].command
            if not used_mask >> index & 1 and command not in tried:
                tried.add(command)
                yield index

    def _search_priority(self, index: int) -> tuple[bool, int, int]:
        """Put operations with a known link first, in the order of the chain."""
        link = self.indeterminate[index].link
        return link is None, link or 0, index
