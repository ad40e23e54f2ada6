"""Starts the program of a replica, calls its methods, and reads the log of its server."""

import json
import select
import shutil
import subprocess
from pathlib import Path
from signal import SIGKILL, Signals
from typing import Any

from harness import writes
from tools.surroundings.deployment import NAMES, Deployment
from tools.surroundings.results import SetupError
from tools.surroundings.server_log import ServerLog

APP = Path(__file__).with_name("app")
ANSWER_SECONDS_MAX = 180.0


class Replica:
    """The process that runs the package ``app`` on the host *name*."""

    def __init__(self, deployment: Deployment, name: str) -> None:
        self.name = name
        self._kill_count = 0
        self._volume = deployment.volume(name)
        self._log = deployment.directory / f"{name}.log"
        self._volume.mkdir(parents=True, exist_ok=True)
        command = [*deployment.wrappers.get(name, ()), *deployment.program()]
        with self._log.open("w") as log:
            self._process = subprocess.Popen(  # noqa: S603
                deployment.hosts.command(name, command),
                bufsize=0,
                cwd=deployment.project,
                env=deployment.variables(name),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                process_group=0,
            )
        deployment.cleanup.enter_context(self._process)

    def call(self, method: str, *arguments: object) -> Any:
        """Call a method of the replica's program, and return its result. Raises SetupError."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        try:
            self._process.stdin.write(f"{json.dumps([method, *arguments])}\n".encode())
            is_ready, _, _ = select.select([self._process.stdout], [], [], ANSWER_SECONDS_MAX)
            return json.loads(self._process.stdout.readline() if is_ready else b"")
        except (BrokenPipeError, json.JSONDecodeError):
            raise SetupError(f"{self.name} did not answer '{method}': see {self._log}") from None

    def signal_server(self, number: Signals) -> None:
        """Send a signal to this replica's server."""
        self.call("kill", self.server_log().pid(), number)
        self._kill_count += number == SIGKILL

    def server_log(self) -> ServerLog:
        """Return what this replica's server and proxy have logged so far."""
        oldest_first = sorted(self._volume.glob("server.log*"), reverse=True)
        text = "".join(path.read_text("utf-8", errors="replace") for path in oldest_first)
        return ServerLog(text, name=self.name, kill_count=self._kill_count)


def start_replicas(deployment: Deployment) -> list[Replica]:
    """Put the program into the project of the *deployment*, and start it on each host."""
    shutil.copytree(APP, deployment.project / APP.name)
    (deployment.project / "harness").mkdir()
    shutil.copy(writes.__file__, deployment.project / "harness")
    return [Replica(deployment, name) for name in NAMES]
