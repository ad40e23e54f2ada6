"""Isolates an engine (Docker or Kubernetes) in Linux namespaces, using scripts/sandbox.sh."""

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.containers.failure import ScenarioError

SCRIPTS = Path(__file__).resolve().parent / "scripts"
COMMAND_SECONDS_MAX = 900


def why_no_sandbox() -> str:
    """Return why this machine cannot run a sandbox, or an empty string if it can."""
    if not Path("/sys/fs/cgroup/memory/tasks").exists() or os.geteuid() != 0:
        return "The engines need root, on Linux with cgroup v1."
    if not (shutil.which("unshare") and shutil.which("nsenter")):
        return "Install util-linux, for unshare and nsenter."
    return ""


class Sandbox:
    """A running sandbox, whose files are in *folder*."""

    def __init__(self, folder: Path) -> None:
        self.home = folder / "home"
        self.logs = folder / "logs"
        self.enter = [str(SCRIPTS / "sandbox.sh"), "enter", str(folder)]
        """The prefix that runs a command inside the sandbox."""

    def run(self, command: str) -> str:
        """Run *command* in bash, and return its output. Raises ScenarioError if it fails."""
        self._log(f"[{time.monotonic():.1f}] $ {command}\n")
        completed = subprocess.run(  # noqa: S603 - our own commands
            [*self.enter, "timeout", "--verbose", str(COMMAND_SECONDS_MAX), "bash", "-c", command],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        self._log(completed.stdout + completed.stderr)
        if completed.returncode:
            output_tail = completed.stdout[-500:] + completed.stderr[-1000:]
            raise ScenarioError(f"exit code {completed.returncode} from: {command}\n{output_tail}")
        return completed.stdout

    def edit(self, name: str, *, old: str, new: str) -> None:
        """Replace text in a file of the home directory, as the manual tells its reader to."""
        text = (self.home / name).read_text(encoding="utf-8")
        if old not in text:
            raise ScenarioError(f"{name} does not contain {old!r}")
        (self.home / name).write_text(text.replace(old, new), encoding="utf-8")

    def _log(self, text: str) -> None:
        with (self.logs / "commands.log").open("a", encoding="utf-8") as log:
            log.write(text)


@contextmanager
def running_sandbox(folder: Path, *, engines: Path, images: Path) -> Iterator[Sandbox]:
    """
    Run a sandbox with the *engines* and *images* in these folders.

    The sandbox removes itself when our pipe closes, so also if this process is killed.
    """
    with subprocess.Popen(  # noqa: S603 - our own commands
        [SCRIPTS / "sandbox.sh", "hold", folder, engines, images],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as holder:
        assert holder.stdout is not None
        if holder.stdout.readline() != b"ready\n":
            raise ScenarioError("the sandbox did not start; the reason is above")
        yield Sandbox(folder)
