"""
Runs one scenario of the container tests, and checks its effect on clients that keep writing.

The printed table calls a suite a "part", and a scenario an "act".
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Generic, TypeVar

from tools.containers.checker import Measurement, measure
from tools.containers.deployment import Deployment

D_contra = TypeVar("D_contra", bound=Deployment, contravariant=True)
HEADER = f"{'part':19}{'act':16}{'took':>7}{'writes':>8}{'failed':>8}{'stall':>9}  goal"


@dataclass(frozen=True, kw_only=True)
class Goal:
    """How much a scenario may disrupt the calls of the replicas that keep running."""

    allows_failed_calls: bool = False
    stall_seconds: float = inf
    """A longer stall is reported, but does not fail the run, because the machine may be busy."""

    def is_broken_by(self, measurement: Measurement) -> bool:
        """Return whether the scenario has failed."""
        return measurement.failed > 0 and not self.allows_failed_calls

    def verdict(self, measurement: Measurement) -> str:
        """Name the goal, and say whether it was met."""
        goal = "data kept" if self.allows_failed_calls else "no failed call"
        if self.stall_seconds < inf:
            goal += f", {self.stall_seconds:g} s"
        if self.is_broken_by(measurement):
            return f"{goal}: FAILED, as in {measurement.example}"
        outcome = "met" if measurement.stall_seconds <= self.stall_seconds else "SLOWER"
        return f"{goal}: {outcome}"


ROLLOUT = Goal(stall_seconds=2)
FAULT_LIMITS = Goal(stall_seconds=3)
NO_FAILED_CALL = Goal()
OUTAGE_LIMITS = Goal(allows_failed_calls=True)


@dataclass(frozen=True)
class Scenario(Generic[D_contra]):
    """A fault or procedure, after which the deployment must become healthy again."""

    name: str
    action: Callable[[D_contra], None]
    goal: Goal

    def run(self, deployment: D_contra, suite: str) -> bool:
        """Run the scenario, print a row, and return whether it passed. Raises ScenarioError."""
        began = time.monotonic()
        deployment.paused.clear()
        self.action(deployment)
        deployment.wait_until_healthy()
        deployment.load.verify_writes(deployment.writers())
        calls = (call for call in deployment.load.calls() if call.replica not in deployment.paused)
        measurement = measure(calls, since=began)
        line = (
            f"{suite:19}{self.name:16}{time.monotonic() - began:5.0f} s{measurement.acknowledged:8}"
            f"{measurement.failed:8}{measurement.stall_seconds:7.1f} s  "
            f"{self.goal.verdict(measurement)}"
        )
        if measurement.failed_at_start and not self.goal.allows_failed_calls:
            line += f" (failed calls in starting replicas: {measurement.failed_at_start})"
        print(line, flush=True)
        return not self.goal.is_broken_by(measurement)
