"""Find the exercises: the built-in ones, and those in a teacher's folder."""

import os
from collections.abc import Iterator
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.practice.exercise import Exercise, Exercises
from multipaxos.trace import printable

OURS = Path(__file__).with_name("exercises")
VARIABLE = "MULTIPAXOS_EXERCISES"
"""The environment variable that names a folder with more exercises."""


class ExerciseError(MultipaxosError, ValueError):
    """An exercise is missing or invalid; the message says why."""


def exercises() -> Exercises:
    """Return all exercises by name, the easiest first. Raises ExerciseError."""
    return _exercises_in(os.environ.get(VARIABLE, ""))


def find_exercise(name: str) -> Exercise:
    """Return the exercise called *name*. Raises ExerciseError."""
    found = exercises()
    if name not in found:
        raise ExerciseError(
            f'There is no exercise "{printable(name)}"; choose from: {", ".join(found)}.'
        )
    return found[name]


@cache
def _exercises_in(folder: str) -> Exercises:
    found = dict(_read(OURS))
    if folder:
        if not Path(folder).is_dir():
            raise ExerciseError(f"{VARIABLE} names {folder}, which is not a folder.")
        found |= _read(Path(folder))
    return dict(sorted(found.items(), key=lambda item: (item[1].level, item[0])))


def _read(folder: Path) -> Iterator[tuple[str, Exercise]]:
    for path in sorted(folder.glob("*.py")):
        if path.name.startswith("_"):
            continue
        exercise = _exercise_in(path)
        if not path.stem.isidentifier() or not isinstance(exercise, Exercise):
            raise ExerciseError(
                f"{path} is not an exercise: it needs a name like ring.py, and an Exercise called "
                "EXERCISE."
            )
        yield path.stem, exercise


def _exercise_in(path: Path) -> object:
    spec = spec_from_file_location(f"exercise_{path.stem}", path)
    assert spec is not None, "a .py file always has a spec"
    assert spec.loader is not None
    module = module_from_spec(spec)
    try:
        spec.loader.exec_module(module)
    except Exception as error:
        kind = type(error).__name__
        raise ExerciseError(f"The exercise {path} cannot be read: {kind}: {error}.") from error
    return getattr(module, "EXERCISE", None)
