"""
The base class of the workloads of ``multipaxos attack``.

A workload generates the clients' requests, and checks that the nodes agree.
"""

from abc import abstractmethod
from functools import partial

from typing_extensions import override

from multipaxos.instruments.attack.cluster import Checker
from multipaxos.instruments.attack.protocol import (
    AGREEMENT,
    Decided,
    Message,
    Violation,
    canonical_json,
    format_json,
)
from multipaxos.instruments.attack.scheduler import Scheduler
from multipaxos.instruments.attack.steps import ScheduleStep, Setup
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.trace.descriptions.values import join_with_and


class Workload(Checker):
    """The clients of one run, and the checker of what they see."""

    durations: tuple[float, ...]
    """The choices for how long the faults of a virtual-time run last, in seconds."""

    request_counts: tuple[int, ...]
    """The choices for the number of client requests in a virtual-time run."""

    burst_fraction = 0.5
    """The fraction of requests that closely follow another."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.undecided = False
        """Whether a check was too hard to finish."""
        self.first_unmatched_reply: Message | None = None
        """The first message to a client that matched none of its requests."""
        self.random = RandomSource(setup.seed).stream("clients")
        self.slots: dict[int, tuple[str, object]] = {}
        """For each log slot, the node that first reported its decision, and the value."""

    @abstractmethod
    def next_request(self, node: str, now: float) -> ScheduleStep | None:
        """Return a step that sends a request to *node*, or None if no client is ready."""

    @abstractmethod
    def check_progress(self, scheduler: Scheduler) -> None:
        """Check that the nodes serve requests, now that the faults have stopped."""

    @abstractmethod
    def summary(self) -> dict[str, int]:
        """Return the run's counters by label, such as the number of requests served."""

    def write_canary(self, scheduler: Scheduler, node: str) -> None:
        """Send *node* a canary write, whose loss no later write can hide."""
        self.send_request(scheduler, node)

    def read_canaries(self, scheduler: Scheduler) -> None:
        """Read back the latest canary writes. Does nothing by default."""

    def check(self) -> None:
        """Check the run so far as a whole. Does nothing by default."""

    @override
    def on_decided(self, node: str, decided: Decided) -> None:
        """Check a decision of *node* against the first decision reported for that slot."""
        first_node, value = self.slots.setdefault(decided.slot, (node, decided.value))
        if canonical_json(value) != canonical_json(decided.value):
            subject = "it" if first_node == node else first_node
            raise Violation(
                AGREEMENT,
                f"{node} decided {format_json(decided.value)} in slot {decided.slot}, but "
                f"{subject} had decided {format_json(value)} there.",
            )

    def request_times(self, seconds: float) -> list[float]:
        """Choose the request times of a virtual-time run: in bursts, so that requests collide."""
        times = [0.0]
        for _ in range(self.random.choice(self.request_counts) - 1):
            is_in_burst = self.random.random() < self.burst_fraction
            burst_gap = self.random.uniform(0, 0.03)
            random_time = self.random.uniform(0, seconds)
            if is_in_burst:
                times.append(times[-1] + burst_gap)
            else:
                times.append(random_time)
        return sorted(times)

    def send_request(self, scheduler: Scheduler, node: str | None = None) -> None:
        """Send a request to *node*, or to a random node, as soon as the node is not paused."""
        node = node or self.random.choice(self.setup.names)
        scheduler.pause_gates[node].run(partial(self._send_request_now, scheduler, node))

    def _describe_timeout(self, scheduler: Scheduler) -> str:
        down = [name for name in self.setup.names if name not in scheduler.cluster.running_nodes]
        down_note = f", with only {join_with_and(down)} down" if down else ""
        timeout_seconds = self.setup.patience_seconds
        return f"{timeout_seconds:g} s without faults{down_note}"

    def _send_request_now(self, scheduler: Scheduler, node: str) -> None:
        step = self.next_request(node, scheduler.time.now)
        if step is not None:
            scheduler.cluster.take_step(step)
