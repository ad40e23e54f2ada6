"""Check a solution in a separate process, since it may be untrusted."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from dataclasses import fields
from pathlib import Path

from multipaxos.instruments.attack.reaper import kill_tree
from multipaxos.instruments.practice.assessment import Assessment, Outcome
from multipaxos.instruments.practice.catalogue import VARIABLE

SECONDS_MAX = 120
"""Wall-clock limit, for a process that hangs without using the processor."""
PRINTED_LENGTH_MAX = 2_000
RESULT_LENGTH_MAX = 2**20

BEGIN = (
    "import json, sys; sys.path[:0] = json.loads(sys.argv.pop(1)); "
    "from multipaxos.instruments.practice.confined import main; main()"
)


def check_apart(name: str, source: str) -> tuple[Assessment, str]:
    """
    Check *source*, a solution of the exercise *name*; return the verdict and its output.

    Treat both as untrusted text: the solution could have forged them.
    """
    with tempfile.TemporaryDirectory(prefix="multipaxos-") as folder:
        (Path(folder) / f"{name}.py").write_text(source, encoding="utf-8")
        printed = Path(folder) / "printed.txt"
        ended = _run(name, Path(folder), printed)
        assessment = _read_verdict(Path(folder) / "verdict.json") or Assessment(
            outcome=Outcome.FAILED, said=_why_not(ended)
        )
        with printed.open(encoding="utf-8", errors="replace") as file:
            return assessment, file.read(PRINTED_LENGTH_MAX)


def _run(name: str, folder: Path, printed: Path) -> int | None:
    """Run the check in *folder*; return its exit code, None if it did not end."""
    here = Path.cwd()
    paths = [path for path in sys.path if path and Path(path) != here]
    more = os.environ.get(VARIABLE)
    environment = {"PYTHONHASHSEED": "0", "PYTHONUTF8": "1"}
    if "SYSTEMROOT" in os.environ:  # Python does not start on Windows without it.
        environment["SYSTEMROOT"] = os.environ["SYSTEMROOT"]
    if more:
        environment[VARIABLE] = str(Path(more).absolute())
    with printed.open("wb") as output:
        process = subprocess.Popen(  # noqa: S603 - this very program
            [sys.executable, "-sP", "-c", BEGIN, json.dumps(paths), name],
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            return process.wait(SECONDS_MAX)
        except subprocess.TimeoutExpired:
            return None
        finally:
            if process.returncode is None:
                kill_tree(process.pid)
                process.wait()


def _read_verdict(path: Path) -> Assessment | None:
    try:
        with path.open(encoding="utf-8") as file:
            told = json.loads(file.read(RESULT_LENGTH_MAX))
        assessment = Assessment(**{**told, "outcome": Outcome(told["outcome"])})
    except (OSError, ValueError, TypeError, LookupError):
        return None
    kinds = {field.name: int if field.type is int else str for field in fields(Assessment)}
    are_right = all(isinstance(getattr(assessment, name), kind) for name, kind in kinds.items())
    return assessment if are_right else None


def _why_not(ended: int | None) -> str:
    match ended:
        case None:
            return f"It does not terminate: it was stopped after {SECONDS_MAX} s."
        case _ if ended < 0 and -ended in (signal.SIGXCPU, signal.SIGKILL):
            return "It loops for ever, and was stopped."
        case _:
            return "It ended the process in which it was checked."
