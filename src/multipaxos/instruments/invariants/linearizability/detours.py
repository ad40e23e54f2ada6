"""
Finds where operations with an unknown outcome may have taken effect.

Such an operation is placed only right before an operation that it affects. This loses no solution:
in any valid order, an optional operation can be moved past the next definite one, or dropped, as
long as no result and no later state changes. Repeating that gives an order of this form.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from multipaxos.instruments.invariants.linearizability.operation import Operation
from multipaxos.instruments.invariants.linearizability.parts import connected_keys
from multipaxos.instruments.invariants.linearizability.stepping import fits, step
from multipaxos.machines.state_machine import State, StateMachine


@dataclass(frozen=True, slots=True)
class Detour:
    """
    A sequence of optional operations, *taken* by position, and its result.

    *index* is the definite operation that follows and needs them all. *state* is the state after
    it.
    """

    taken: tuple[int, ...]
    index: int
    state: State


@dataclass(eq=False)
class Detours:
    """The ways between *definite* operations over *optional* ones; both are in call order."""

    definite: Sequence[Operation]
    optional: Sequence[Operation]
    machine: StateMachine
    tries_left: int
    """The budget of the whole search."""

    def __post_init__(self) -> None:
        self._keys = [self.machine.keys(o.command) for o in self.definite]
        self._optional_keys = [self.machine.keys(o.command) for o in self.optional]
        self._by_link = sorted(range(len(self.optional)), key=self._promising)

    def of(
        self,
        state: State,
        used: int,
        indices: Sequence[int],
        earliest_return: float,
        length_max: int | None,
    ) -> Iterator[Detour]:
        """
        Yield the detours from *state* to those definite operations at *indices*, shortest first.

        Skip operations that are *used*, or were called after the *earliest_return* of a pending
        one. A detour has at most *length_max* operations.
        """
        available = self._relevant(used, indices, earliest_return)
        ways: list[tuple[tuple[int, ...], State, int]] = [((), state, used)]
        seen = {(used, state)}
        length = 0
        while ways and (length_max is None or length < length_max):
            longer: list[tuple[tuple[int, ...], State, int]] = []
            length += 1
            for taken, there, done in ways:
                for index in self._different(available, done):
                    self.tries_left -= 1
                    if self.tries_left <= 0:
                        return
                    after, _ = step(self.machine, there, self.optional[index])
                    then = done | 1 << index
                    if after == there or (then, after) in seen:
                        continue
                    seen.add((then, after))
                    if any((then & ~(1 << one), after) in seen for one in taken):
                        continue  # The result is the same without it.
                    way = (*taken, index)
                    longer.append((way, after, then))
                    yield from self._arrivals(state, way, after, indices)
            ways = longer

    def _arrivals(
        self, begin: State, taken: tuple[int, ...], state: State, indices: Sequence[int]
    ) -> Iterator[Detour]:
        for index in indices:
            after, result = step(self.machine, state, self.definite[index])
            if fits(self.definite[index], result) and all(
                self._needs(begin, taken, place, index, after) for place in range(len(taken))
            ):
                yield Detour(taken, index, after)

    def _needs(
        self, begin: State, taken: tuple[int, ...], place: int, index: int, after: State
    ) -> bool:
        """
        Tell whether the optional operation at *place* makes a difference to the definite one.

        It makes none if the definite one has the same result without it, and the same state is
        reached by applying the optional one afterwards or never.
        """
        state = begin
        for one in (*taken[:place], *taken[place + 1 :]):
            state, _ = step(self.machine, state, self.optional[one])
        state, result = step(self.machine, state, self.definite[index])
        if not fits(self.definite[index], result):
            return True
        return after not in (state, step(self.machine, state, self.optional[taken[place]])[0])

    def _relevant(self, used: int, indices: Sequence[int], earliest_return: float) -> list[int]:
        """
        Return the operations that may affect those at *indices*, through shared keys.

        An operation that names keys touches only those; one that names none touches all.
        """
        waiting = [
            index
            for index in self._by_link
            if not used >> index & 1 and self.optional[index].called_at <= earliest_return
        ]
        wanted = [self._keys[index] for index in indices]
        offered = [self._optional_keys[index] for index in waiting]
        if not all((*wanted, *offered)):
            return waiting
        groups = connected_keys({*wanted, *offered})
        keys = set[str]().union(*(groups[first] for first, *_ in wanted))
        return [index for index in waiting if not keys.isdisjoint(self._optional_keys[index])]

    def _different(self, available: Sequence[int], done: int) -> Iterator[int]:
        """Yield those not *done*; among interchangeable ones, only the first called."""
        tried = set()
        for index in available:
            command = self.optional[index].command
            if not done >> index & 1 and command not in tried:
                tried.add(command)
                yield index

    def _promising(self, index: int) -> tuple[bool, int, int]:
        link = self.optional[index].link
        return link is None, link or 0, index
