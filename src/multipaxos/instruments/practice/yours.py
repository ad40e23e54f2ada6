"""
Exposes a student's solutions as strategies, under the names of their exercises.

In a simulator script, ``with multipaxos.instruments.practice.yours:promise`` makes each server use
the file ``promise.py`` of the current folder instead of the built-in implementation.
"""

from collections.abc import Callable, Collection
from functools import lru_cache, partial
from pathlib import Path

from composable_paxos import PaxosInstance, PeerID, Quorums
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.class_import import ClassNotFoundError
from multipaxos.composition import quorum_chooser
from multipaxos.instruments.practice.catalogue import ExerciseError, find_exercise
from multipaxos.instruments.practice.exercise import Exercise
from multipaxos.instruments.practice.solution import Solution, SolutionError
from multipaxos.text_file import TextFileError, read_text

SOURCE_LENGTH_MAX = 100_000


def __getattr__(name: str) -> type[BaseReplicatedValue]:
    """Return a strategy built from the solution of the exercise *name*."""
    if name.startswith("__"):
        raise AttributeError(name)
    try:
        return make_strategy(name, read_solution(name))
    except (ExerciseError, SolutionError) as error:
        raise ClassNotFoundError(str(error)) from error


def read_solution(name: str) -> Solution:
    """Return the solution of the exercise *name* in the current folder. Raises SolutionError."""
    path = Path(f"{name}.py")
    try:
        source = read_text(path, bytes_max=SOURCE_LENGTH_MAX)
    except OSError as error:
        raise SolutionError(f"{path} cannot be read: {error.strerror}") from error
    except TextFileError as error:
        raise SolutionError(f"{path} is not a solution: {error}") from error
    return _cached_solution(name, source)


@lru_cache(maxsize=1)
def _cached_solution(name: str, source: str) -> Solution:
    # A script looks up a strategy several times, and must get the same class each time.
    return Solution(f"{name}.py", source, find_exercise(name).functions)


@lru_cache(maxsize=1)
def make_strategy(name: str, solution: Solution) -> type[BaseReplicatedValue]:
    """Return the strategy that plugs *solution* into a server."""
    exercise = find_exercise(name)
    namespace: dict[str, object] = {
        "__doc__": f"{exercise.title}, as written in {solution.filename}.",
        "solution": solution,
        "_has_injected_bug": True,  # Let a student's bug run on until its effect is visible.
    }
    if exercise.mixin is not None:
        return type(exercise.mixin.__name__, (exercise.mixin,), namespace)
    roles, make_quorums = make_roles_and_quorums(exercise, solution)

    namespace |= {"roles": roles, "choose_quorums": quorum_chooser(make_quorums)}
    return type("Practised", (BaseReplicatedValue,), namespace)


def make_roles_and_quorums(
    exercise: Exercise, solution: Solution
) -> tuple[type[PaxosInstance], Callable[[Collection[PeerID]], Quorums]]:
    """Return the class with the three Paxos roles and the quorum factory, using *solution*."""
    roles: type[PaxosInstance] = PaxosInstance
    if exercise.roles is not None:
        roles = type(exercise.roles.__name__, (exercise.roles,), {"solution": solution})
    if exercise.quorums is None:
        return roles, Quorums.majority
    return roles, partial(exercise.quorums, solution)
