"""Find the Paxos programming exercises: the built-in ones, and those in a teacher's folder."""

import os
from collections.abc import Iterator
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.practice.exercise import Exercise, Exercises
from multipaxos.trace import printable

BUILT_IN_FOLDER = Path(__file__).with_name("exercises")
EXERCISES_VARIABLE = "MULTIPAXOS_EXERCISES"
"""The environment variable that names a folder with more exercises."""


class ExerciseError(MultipaxosError, ValueError):
    """An exercise is missing or invalid; the message says why."""


def exercises() -> Exercises:
    """Return all exercises by name, the easiest first. Raises ExerciseError."""
    return _load_exercises(os.environ.get(EXERCISES_VARIABLE, ""))


def find_exercise(name: str) -> Exercise:
    """Return the exercise called *name*. Raises ExerciseError."""
    by_name = exercises()
    if name not in by_name:
        raise ExerciseError(
            f'There is no exercise "{printable(name)}"; choose from: {", ".join(by_name)}.'
        )
    return by_name[name]


@cache
def _load_exercises(folder: str) -> Exercises:
    by_name = dict(_load_folder(BUILT_IN_FOLDER))
    if folder:
        if not Path(folder).is_dir():
            raise ExerciseError(f"{EXERCISES_VARIABLE} names {folder}, which is not a folder.")
        by_name |= _load_folder(Path(folder))
    return dict(sorted(by_name.items(), key=lambda item: (item[1].level, item[0])))


def _load_folder(folder: Path) -> Iterator[tuple[str, Exercise]]:
    for path in sorted(folder.glob("*.py")):
        if path.name.startswith("_"):
            continue
        exercise = _import_exercise(path)
        if not path.stem.isidentifier() or not isinstance(exercise, Exercise):
            raise ExerciseError(
                f"{path} is not an exercise: it needs a name like ring.py, and an Exercise called "
                "EXERCISE."
            )
        yield path.stem, exercise


def _import_exercise(path: Path) -> object:
    spec = spec_from_file_location(f"exercise_{path.stem}", path)
    assert spec is not None, "a .py file always has a spec"
    assert spec.loader is not None
    module = module_from_spec(spec)
    try:
        spec.loader.exec_module(module)
    except Exception as error:
        error_type = type(error).__name__
        raise ExerciseError(
            f"The exercise {path} cannot be read: {error_type}: {error}."
        ) from error
    return getattr(module, "EXERCISE", None)
