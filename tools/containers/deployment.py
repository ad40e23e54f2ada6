"""
Base classes of the deployments that the container tests run on an engine (Docker or Kubernetes).

A replica is a container of the application. Each runs a writer, which keeps incrementing a counter.
"""

import json
from abc import ABC, abstractmethod
from typing import Any, ClassVar

from tools.containers.failure import wait_until
from tools.containers.load import Load
from tools.containers.manual import DEPLOY, OPERATIONS_GUIDE, commands
from tools.containers.sandbox import Sandbox
from typing_extensions import override


class Deployment(ABC):
    """A cluster and its writers, under one engine."""

    start_engine: ClassVar[str]
    """The command that starts the engine."""
    describe: ClassVar[str]
    """The command that shows the containers and their logs."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        self.load = Load(sandbox)
        self.run = sandbox.run
        self.paused: set[str] = set()
        """The replicas that the current scenario has paused. Their calls are not measured."""

    @abstractmethod
    def deploy(self) -> None:
        """Start a new cluster, as the manual says."""

    @abstractmethod
    def writers(self) -> list[str]:
        """Return the host names of the containers that should be writing."""

    @abstractmethod
    def wait_until_healthy(self) -> None:
        """Wait until all servers work."""


class JoinedDeployment(Deployment):
    """Application replicas that form their own cluster with ``join()``, as in docs/deploy.md."""

    kind: ClassVar[str]
    """The tag of this engine's code blocks in the manual."""
    voter_count = 3

    @property
    def voters(self) -> list[str]:
        """The replicas that should vote."""
        return [f"app-{number}" for number in range(self.voter_count)]

    @abstractmethod
    def run_in(self, replica: str, command: str) -> str:
        """Run *command* in *replica*, and return its output."""

    @abstractmethod
    def signal(self, replica: str, name: str) -> None:
        """Send the signal *name* to all processes of *replica*."""

    @abstractmethod
    def lose_volumes(self, *replicas: str) -> None:
        """Stop the *replicas* together, and start them on empty volumes."""

    @abstractmethod
    def destroy(self) -> None:
        """Delete the replicas, their volumes and their secret."""

    @abstractmethod
    def restart_with(self, variable: str, value: str) -> None:
        """Replace all replicas together, with one more *variable*. Do not wait for them."""

    def edit_file(self, *, services: int = 3, listed: int = 3) -> None:
        """Define this many *services*, with *listed* of them as peers. Does nothing by default."""

    def set_new_image_tag(self) -> None:
        """Make the edit that precedes a new release. Does nothing by default."""

    def procedure(self, heading: str) -> list[str]:
        """Return this engine's commands under *heading* in the guide."""
        page = DEPLOY if heading.startswith("With ") else OPERATIONS_GUIDE
        return commands(page, heading, self.kind)

    def run_procedure(self, heading: str) -> None:
        """Run the commands under *heading*."""
        for command in self.procedure(heading):
            self.run(command)

    def status(self) -> list[dict[str, Any]]:
        """Return the status of each server."""
        return [*json.loads(self.run_in("app-0", "multipaxos status --json")).values()]

    def metrics(self, voter: str) -> dict[str, float]:
        """Return the series on the metrics page of *voter*."""
        page = self.run(f"curl -fsS --max-time 20 {self.load.address_of(voter)}:9100/metrics")
        lines = (line.rpartition(" ") for line in page.splitlines() if not line.startswith("#"))
        return {series: float(value) for series, _, value in lines}

    def master(self) -> str:
        """Return the replica whose server is the master."""
        uid = wait_until(lambda: self.status()[0].get("master"), "there is a master")
        return next(voter for voter in self.voters if uid.startswith(voter))

    @override
    def wait_until_healthy(self) -> None:
        def all_vote() -> bool:
            serving = [status for status in self.status() if status.get("phase") == "serving"]
            votes = [sum(member["votes"] for member in status["members"]) for status in serving]
            return votes == [self.voter_count] * self.voter_count

        wait_until(all_vote, f"{self.voter_count} voters serve")
