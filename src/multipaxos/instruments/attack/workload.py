"""What every workload does: it plays the clients, and checks that the nodes agree."""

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
    """How long the faults of a run in lockstep may last, in seconds."""

    request_counts: tuple[int, ...]
    """How many requests the clients may make in that time."""

    burst_fraction = 0.5
    """The share of requests that closely follow another."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.undecided = False
        """Whether a check was too hard to finish."""
        self.first_unmatched_reply: Message | None = None
        """The first message to a client that meant nothing to it."""
        self.random = RandomSource(setup.seed).stream("clients")
        self.slots: dict[int, tuple[str, object]] = {}
        """For each slot, the node that first reported it, and the value."""

    @abstractmethod
    def next_request(self, node: str, now: float) -> ScheduleStep | None:
        """Return a step in which a client asks *node* for something, if a client is ready."""

    @abstractmethod
    def check_progress(self, scheduler: Scheduler) -> None:
        """Check that the nodes serve requests, now that the faults have stopped."""

    @abstractmethod
    def summary(self) -> dict[str, int]:
        """Return how much the clients got done, by what it is."""

    def write_canary(self, scheduler: Scheduler, node: str) -> None:
        """Let a client ask *node* for a change that no later one hides."""
        self.send_request(scheduler, node)

    def read_canaries(self, scheduler: Scheduler) -> None:
        """Let clients look for the latest marks. Does nothing by default."""

    def check(self) -> None:
        """Check the run so far as a whole. Does nothing by default."""

    @override
    def on_decided(self, node: str, decided: Decided, *, lost_in_crash: bool = False) -> None:
        """Check a report of *node* against the first one of that slot."""
        if lost_in_crash:
            return
        first, value = self.slots.setdefault(decided.slot, (node, decided.value))
        if canonical_json(value) != canonical_json(decided.value):
            raise Violation(
                AGREEMENT,
                f"{node} decided {format_json(decided.value)} in slot {decided.slot}, but "
                f"{'it' if first == node else first} had decided {format_json(value)} there.",
            )

    def request_times(self, seconds: float) -> list[float]:
        """Draw when clients act in a run in lockstep. They come in bursts, so that they collide."""
        times = [0.0]
        for _ in range(self.random.choice(self.request_counts) - 1):
            is_in_burst = self.random.random() < self.burst_fraction
            soon, sometime = self.random.uniform(0, 0.03), self.random.uniform(0, seconds)
            times.append(times[-1] + soon if is_in_burst else sometime)
        return sorted(times)

    def send_request(self, scheduler: Scheduler, node: str | None = None) -> None:
        """Let a client ask *node*, or any node, as soon as that is not paused."""
        node = node or self.random.choice(self.setup.names)
        scheduler.pause_gates[node].run(partial(self._send_request_now, scheduler, node))

    def _describe_timeout(self, scheduler: Scheduler) -> str:
        down = [name for name in self.setup.names if name not in scheduler.cluster.running_nodes]
        down_note = f", with only {join_with_and(down)} down" if down else ""
        return f"{self.setup.patience_seconds:g} s without faults{down_note}"

    def _send_request_now(self, scheduler: Scheduler, node: str) -> None:
        step = self.next_request(node, scheduler.time.now)
        if step is not None:
            scheduler.cluster.take_step(step)
