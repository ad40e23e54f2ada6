"""A student's progress through the exercises, stored in a file beside the solutions."""

import json
from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path

from multipaxos.instruments.practice.assessment import Outcome

PROGRESS_FILE = ".practice.json"
LENGTH_MAX = 100_000


def record_progress(folder: Path, name: str, source: str, outcome: Outcome) -> None:
    """Record the *outcome* of *source*, the solution of the exercise *name*."""
    entries = {**_load_progress(folder), name: f"{outcome} {_digest(source)}"}
    (folder / PROGRESS_FILE).write_text(json.dumps(entries, indent=1) + "\n", encoding="ascii")


def describe_progress(folder: Path, name: str) -> str:
    """Return the status of the exercise *name*, in a few words."""
    path = folder / f"{name}.py"
    if not path.is_file():
        return ""
    outcome, _, digest = _load_progress(folder).get(name, "").partition(" ")
    is_still_a_stub = outcome == Outcome.UNWRITTEN
    if not digest or is_still_a_stub:
        return "begun"
    is_same = digest == _digest(path.read_text(encoding="utf-8", errors="replace"))
    if outcome == Outcome.RIGHT:
        return "right" if is_same else "changed since it was right"
    return "not right yet"


def _load_progress(folder: Path) -> Mapping[str, str]:
    """Return the stored progress, or nothing if the file is missing or damaged."""
    try:
        with (folder / PROGRESS_FILE).open(encoding="utf-8") as file:
            entries = json.loads(file.read(LENGTH_MAX))
    except (OSError, ValueError):
        return {}
    if isinstance(entries, dict):
        return {str(name): str(entry) for name, entry in entries.items()}
    return {}


def _digest(source: str) -> str:
    return sha256(source.encode("utf-8", "surrogateescape")).hexdigest()[:16]
