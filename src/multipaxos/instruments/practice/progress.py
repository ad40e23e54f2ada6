"""The reader's progress, stored beside the solutions."""

import json
from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path

from multipaxos.instruments.practice.assessment import Outcome

FILE = ".practice.json"
LENGTH_MAX = 100_000


def note_progress(folder: Path, name: str, source: str, outcome: Outcome) -> None:
    """Record the *outcome* of *source*, the solution of the exercise *name*."""
    noted = {**_noted(folder), name: f"{outcome} {_digest(source)}"}
    (folder / FILE).write_text(json.dumps(noted, indent=1) + "\n", encoding="ascii")


def progress(folder: Path, name: str) -> str:
    """Return how far the reader is with the exercise *name*, in a word or two."""
    path = folder / f"{name}.py"
    if not path.is_file():
        return ""
    outcome, _, digest = _noted(folder).get(name, "").partition(" ")
    if not digest or outcome == Outcome.UNWRITTEN:
        return "begun"
    is_same = digest == _digest(path.read_text(encoding="utf-8", errors="replace"))
    if outcome == Outcome.RIGHT:
        return "right" if is_same else "changed since it was right"
    return "not right yet"


def _noted(folder: Path) -> Mapping[str, str]:
    """Return the stored progress, or nothing if the file is missing or damaged."""
    try:
        with (folder / FILE).open(encoding="utf-8") as file:
            noted = json.loads(file.read(LENGTH_MAX))
    except (OSError, ValueError):
        return {}
    return {str(name): str(said) for name, said in noted.items()} if isinstance(noted, dict) else {}


def _digest(source: str) -> str:
    return sha256(source.encode("utf-8", "surrogateescape")).hexdigest()[:16]
