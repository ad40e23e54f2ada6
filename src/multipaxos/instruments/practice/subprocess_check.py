"""Checks a student's solution to an exercise in a separate process, since it is untrusted."""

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
from multipaxos.instruments.practice.catalogue import EXERCISES_VARIABLE

TIMEOUT_SECONDS = 120
"""Wall-clock limit, for a process that hangs without using the processor."""
OUTPUT_LENGTH_MAX = 2_000
RESULT_LENGTH_MAX = 2**20

BOOTSTRAP_CODE = (
    "import json, sys; sys.path[:0] = json.loads(sys.argv.pop(1)); "
    "from multipaxos.instruments.practice.sandbox import main; main()"
)


def check_in_subprocess(name: str, source: str) -> tuple[Assessment, str]:
    """
    Check *source*, a solution of the exercise *name*; return the verdict and its output.

    Treat both as untrusted text: the solution could have forged them.
    """
    with tempfile.TemporaryDirectory(prefix="multipaxos-") as folder:
        (Path(folder) / f"{name}.py").write_text(source, encoding="utf-8")
        output_path = Path(folder) / "printed.txt"
        exit_code = _run(name, Path(folder), output_path)
        assessment = _read_verdict(Path(folder) / "verdict.json")
        if assessment is None:
            explanation = _describe_abnormal_exit(exit_code)
            assessment = Assessment(outcome=Outcome.FAILED, said=explanation)
        with output_path.open(encoding="utf-8", errors="replace") as file:
            return assessment, file.read(OUTPUT_LENGTH_MAX)


def _run(name: str, folder: Path, output_path: Path) -> int | None:
    """Run the check in *folder*; return its exit code, or None if it timed out."""
    working_directory = Path.cwd()
    paths = [path for path in sys.path if path and Path(path) != working_directory]
    extra_exercises = os.environ.get(EXERCISES_VARIABLE)
    environment = {"PYTHONHASHSEED": "0", "PYTHONUTF8": "1"}
    if "SYSTEMROOT" in os.environ:  # Python does not start on Windows without it.
        environment["SYSTEMROOT"] = os.environ["SYSTEMROOT"]
    if extra_exercises:
        environment[EXERCISES_VARIABLE] = str(Path(extra_exercises).absolute())
    with output_path.open("wb") as output:
        process = subprocess.Popen(  # noqa: S603 - this very program
            [sys.executable, "-sP", "-c", BOOTSTRAP_CODE, json.dumps(paths), name],
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            return process.wait(TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            return None
        finally:
            if process.returncode is None:
                kill_tree(process.pid)
                process.wait()


def _read_verdict(path: Path) -> Assessment | None:
    try:
        with path.open(encoding="utf-8") as file:
            document = json.loads(file.read(RESULT_LENGTH_MAX))
        assessment = Assessment(**{**document, "outcome": Outcome(document["outcome"])})
    except (OSError, ValueError, TypeError, LookupError):
        return None
    for field in fields(Assessment):
        expected_type = int if field.type is int else str
        if not isinstance(getattr(assessment, field.name), expected_type):
            return None
    return assessment


def _describe_abnormal_exit(exit_code: int | None) -> str:
    match exit_code:
        case None:
            return f"It does not terminate: it was stopped after {TIMEOUT_SECONDS} s."
        case _ if exit_code < 0 and -exit_code in (signal.SIGXCPU, signal.SIGKILL):
            return "It loops for ever, and was stopped."
        case _:
            return "It ended the process in which it was checked."
