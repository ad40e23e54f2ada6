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
from multipaxos.instruments.invariants.linearizability.alike import alike
from multipaxos.instruments.invariants.linearizability.detours import Detour, Detours
from multipaxos.instruments.invariants.linearizability.operation import History, Operation, Status
from multipaxos.instruments.invariants.linearizability.parts import Part, parts_of
from multipaxos.instruments.invariants.linearizability.stepping import changes_nothing, fits, step
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import State, StateMachine

LAST_STEPS = 3
"""How many of the steps before the impasse are kept to explain it."""

DETOURS = (1, 2, 4, None)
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
class Impasse:
    """
    The furthest point that the search reached without finding a complete order.

    None of the *open_calls* could come next in *state*, which *last_steps* led to.
    """

    part: Part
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
    impasse = find_impasse(history, machine or Register())
    return () if impasse is None else impasse.open_calls


def find_impasse(history: History, machine: StateMachine) -> Impasse | None:
    """
    Return None if *history* is linearizable, else where the search in the first wrong part ended.

    Raises UndecidedError if no part is certainly wrong, but the search gave up on one.
    """
    undecided: list[UndecidedError] = []
    for part in parts_of([o for o in history if _tells(o, machine)], machine):
        if not links_explain(part.operations, machine, machine.initial()):
            try:
                if impasse := _Search(part, machine).run():
                    return impasse
            except UndecidedError as error:
                undecided.append(error)
    if undecided:
        raise undecided[0]
    return None


def links_explain(operations: Sequence[Operation], machine: StateMachine, initial: State) -> bool:
    """
    Tell whether the links' order explains *operations*, beginning with *initial*.

    This is the fast path: it suffices for any history of a correct cluster. If this order fails,
    another may still succeed. A read follows the writes of its link. An unanswered request that is
    in no link is assumed not to have happened.
    """
    if any(o.link is None for o in operations if o.status is Status.OK):
        return False
    state = initial
    newest_call = -math.inf
    linked = [o for o in operations if o.link is not None]
    for operation in sorted(
        linked, key=lambda o: (o.link, machine.is_read(o.command), o.called_at)
    ):
        # No earlier operation in the order may have been called after this one took effect.
        if operation.known_at < newest_call:
            return False
        newest_call = max(newest_call, operation.called_at)
        state, result = step(machine, state, operation)
        if operation.status is Status.OK and not fits(operation, result):
            return False
    return True


def _tells(operation: Operation, machine: StateMachine) -> bool:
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

Way: TypeAlias = "tuple[Way, tuple[Operation, ...]] | None"
"""A search path: the path before it, and its last operations. None is the empty one."""


class _Search:
    """
    The search through all orders for one *part*.

    *definite* holds the operations that returned, each of which must have a place, and *optional*
    those that may have none. Both are in the order of their calls. A configuration stays small
    because it omits the definite operations before the first that is not done. The *detours* keep
    the remaining budget.
    """

    def __init__(self, part: Part, machine: StateMachine) -> None:
        ordered = sorted(part.operations, key=lambda o: (o.called_at, o.known_at, o.name))
        self.part = part
        self.machine = machine
        tried = alike(ordered, machine)
        self.definite = [o for o in tried if o.known_at < math.inf]
        self.optional = [o for o in tried if o.known_at == math.inf]
        self._original = {id(one): o for one, o in zip(tried, ordered, strict=True)}
        self.detours = Detours(self.definite, self.optional, machine, tries_left=TRIES_MAX)
        self._free = [changes_nothing(machine, o) for o in self.definite]

    def run(self) -> Impasse | None:
        """Return None if there is an order that explains all. Raises UndecidedError."""
        for length_max in DETOURS:
            impasse = self._run(length_max)
            if impasse is not None and self.detours.tries_left <= 0:
                of_keys = f" of {', '.join(map(repr, self.part.keys))}" if self.part.keys else ""
                raise UndecidedError(
                    f"cannot tell whether an order of single steps{of_keys} explains what the "
                    f"clients saw: {TRIES_MAX:,} were tried before giving up"
                )
            if impasse is None or length_max is None or length_max >= len(self.optional):
                return impasse
        raise AssertionError("the last of the DETOURS is no limit")

    def _run(self, length_max: int | None) -> Impasse | None:
        """Return None if there is an order that explains all, with detours up to *length_max*."""
        start: Configuration = (0, 0, 0, self.machine.initial())
        seen = _Seen()
        seen.add(start)
        path: list[tuple[Configuration, Way, Iterator[Successor]]]
        path = [(start, None, self._steps(start, length_max))]
        furthest, most = path[0], 0
        while path and self.detours.tries_left > 0:
            here, way, steps = path[-1]
            if here[0] == len(self.definite):
                return None
            progress = here[0] + here[1].bit_count()
            if progress > most:
                furthest, most = path[-1], progress
            for following, operations in steps:
                if seen.add(following):
                    steps_on = self._steps(following, length_max)
                    path.append((following, (way, operations), steps_on))
                    break
            else:
                path.pop()
        return self._impasse(furthest[0], furthest[1])

    def _impasse(self, there: Configuration, way: Way) -> Impasse:
        steps: list[Operation] = []
        while way is not None:
            way, last = way
            steps += [self._original[id(operation)] for operation in reversed(last)]
        steps.reverse()
        state = self.machine.initial()
        for operation in steps:
            state, _ = step(self.machine, state, operation)
        indices, _ = self._open(there[0], there[1])
        return Impasse(
            part=self.part,
            state=state,
            last_steps=tuple(steps[-LAST_STEPS:]),
            open_calls=tuple(self._original[id(self.definite[index])] for index in indices),
        )

    def _open(self, first: int, done: int) -> tuple[list[int], float]:
        """
        Return which definite operations may come next, and when the first of them returned.

        An operation may come next if no other that is not done returned before it was called.
        """
        earliest_return = math.inf
        indices = []
        for index in range(first, len(self.definite)):
            operation = self.definite[index]
            if operation.called_at > earliest_return:
                break
            if not done >> (index - first) & 1:
                indices.append(index)
                earliest_return = min(earliest_return, operation.returned_at)
        return indices, earliest_return

    def _steps(self, here: Configuration, length_max: int | None) -> Iterator[Successor]:
        first, done, used, state = here
        indices, earliest_return = self._open(first, done)
        direct: list[Successor] = []
        for index in sorted(indices, key=lambda index: _promising(self.definite[index])):
            self.detours.tries_left -= 1
            operation = self.definite[index]
            after, result = step(self.machine, state, operation)
            if not fits(operation, result):
                continue
            taken = (*_with(first, done, index), used, after), (operation,)
            if self._free[index] and after == state:
                # An operation that fits and changes nothing can go first without excluding any
                # order.
                yield taken
                return
            direct.append(taken)
        yield from direct
        for detour in self.detours.of(state, used, indices, earliest_return, length_max):
            yield self._after(here, detour)

    def _after(self, here: Configuration, detour: Detour) -> Successor:
        first, done, used, _ = here
        optional = [self.optional[index] for index in detour.taken]
        for index in detour.taken:
            used |= 1 << index
        following = (*_with(first, done, detour.index), used, detour.state)
        return following, (*optional, self.definite[detour.index])


class _Seen:
    """
    The configurations that were tried.

    A configuration is redundant if it differs from an earlier one only by having used more optional
    operations, because the earlier one can reach everything that it can.
    """

    def __init__(self) -> None:
        self._used: dict[tuple[int, int, State], list[int]] = {}

    def add(self, configuration: Configuration) -> bool:
        """Take *configuration*; return whether it may lead anywhere new."""
        first, done, used, state = configuration
        there = self._used.setdefault((first, done, state), [])
        if any(one & ~used == 0 for one in there):
            return False
        there.append(used)
        return True


def _promising(operation: Operation) -> tuple[float, float]:
    """
    Order what may come next: by link, and without links by return.

    It decides what is tried first and nothing else.
    """
    link = math.inf if operation.link is None else operation.link
    return link, operation.returned_at


def _with(first: int, done: int, index: int) -> tuple[int, int]:
    """Return *first* and *done* with *index* done, too."""
    done |= 1 << (index - first)
    ones = (~done & (done + 1)).bit_length() - 1
    return first + ones, done >> ones
