"""
The consensus workloads of ``multipaxos attack``.

Clients propose values, and the nodes report to the harness which value each slot has decided.
"""

from collections import defaultdict
from dataclasses import replace
from itertools import chain, count

from typing_extensions import override

from multipaxos.instruments.attack.protocol import (
    PROGRESS,
    SPEED,
    VALIDITY,
    Decided,
    Message,
    Violation,
    canonical_json,
    format_json,
)
from multipaxos.instruments.attack.scheduler import Scheduler
from multipaxos.instruments.attack.steps import Action, ScheduleStep, Setup
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.simulation.network import NONE

CLIENT = "c1"
VALUES = ("x", "y", "z", "u", "v", "w")
EMPTY_VALUE_CHANCE = 0.2
"""The empty string is a valid value, but a careless ``if value`` treats it as missing."""


class ConsensusWorkload(Workload):
    """One decision: a node that is asked must learn the first slot that holds a proposed value."""

    # A run picks its length in seconds, and its number of requests, from these choices.
    durations: tuple[float, ...] = (0.3, 0.6, 1.2)
    request_counts: tuple[int, ...] = (3, 4, 6)
    burst_fraction = 0.8  # The fraction of requests that closely follow another.
    reports_outlive_crashes = False
    """If false, a node that is asked after a restart must report the decision again."""

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        self.proposed: set[str] = set()
        self.requested_values: dict[str, list[object]] = defaultdict(list)
        """The values that each node was asked to propose since it started."""
        self.reported: dict[str, dict[int, object]] = defaultdict(dict)
        """The value that each node has reported for each slot."""
        self.learned_values: dict[str, set[str]] = defaultdict(set)
        """The values in each node's gap-free prefix of reported slots."""
        self._first_unreported_slot: dict[str, int] = defaultdict(lambda: 1)
        self._crashed: set[str] = set()
        """The nodes that have crashed at least once."""
        self._values = list(VALUES)
        if self.random.random() < EMPTY_VALUE_CHANCE:
            self._values.insert(self.random.randrange(2), "")

    @override
    def next_request(self, node: str, now: float) -> ScheduleStep:
        fallback_values = (f"x{index}" for index in count(len(self._values)))
        names = chain(self._values, fallback_values)
        value = next(name for name in names if canonical_json(name) not in self.proposed)
        body = {"type": "propose", "msg_id": len(self.proposed) + 1, "value": value}
        return ScheduleStep(Action.REQUEST, node, "propose", CLIENT, body=body)

    @override
    def admit_request(self, request: Message) -> bool:
        value = request.body.get("value")
        self.proposed.add(canonical_json(value))
        self.requested_values[request.dest].append(value)
        return True

    @override
    def on_reply(self, reply: Message) -> None:
        if reply.kind == "decided":
            self.first_unmatched_reply = self.first_unmatched_reply or reply

    @override
    def on_crash(self, node: str) -> None:
        self.requested_values.pop(node, None)
        self._crashed.add(node)
        if not self.reports_outlive_crashes:
            self.reported.pop(node, None)
            self.learned_values.pop(node, None)
            self._first_unreported_slot.pop(node, None)

    @override
    def on_decided(self, node: str, decided: Decided) -> None:
        value = decided.value
        if value is not None and canonical_json(value) not in self.proposed:
            sentence = f"{node} decided {format_json(value)} in slot {decided.slot}"
            raise Violation(VALIDITY, f"{sentence}, but no client has proposed that.")
        super().on_decided(node, decided)
        reported = self.reported[node]
        reported[decided.slot] = value
        if value is not None and decided.slot < self._first_unreported_slot[node]:
            self.learned_values[node].add(canonical_json(value))
        while (slot := self._first_unreported_slot[node]) in reported:
            self._first_unreported_slot[node] += 1
            if reported[slot] is not None:
                self.learned_values[node].add(canonical_json(reported[slot]))

    @override
    def check_progress(self, scheduler: Scheduler) -> None:
        self._wait_for_decisions(scheduler)
        for node in scheduler.cluster.running_nodes:
            self.send_request(scheduler, node)
            self._wait_for_decisions(scheduler)

    @override
    def summary(self) -> dict[str, int]:
        return {"proposals": len(self.proposed), "slots decided": len(self.slots)}

    def _pending_proposals(self, node: str) -> list[object]:
        """Return the proposals that *node* has yet to deal with."""
        return [] if self.learned_values[node] else self.requested_values[node]

    def _wait_for_decisions(self, scheduler: Scheduler) -> None:
        def is_done() -> bool:
            return not any(map(self._pending_proposals, self.requested_values))

        timeout_seconds = self.setup.patience_seconds
        if scheduler.run(timeout_seconds, until=is_done):
            return
        node = next(filter(self._pending_proposals, self.requested_values))
        hint = ""
        if self.first_unmatched_reply:
            client = self.first_unmatched_reply.dest
            hint = (
                f" A report went to the client {client}. Call decided(slot, value), which sends it "
                'to "attack".'
            )
        value = self._pending_proposals(node)[0]
        raise Violation(
            PROGRESS,
            f"{node} was asked to propose {format_json(value)}. After "
            f"{self._describe_timeout(scheduler)}, {self._describe_missing_decision(node)}.{hint}",
            request=Message(CLIENT, node, {"type": "propose", "value": value}),
        )

    def _describe_missing_decision(self, node: str) -> str:
        slot = self._first_unreported_slot[node]
        reported = self.reported[node]
        if not reported and node in self._crashed:
            return "it has reported no decision since its restart"
        if not reported:
            return "it has reported no decision"
        if max(reported) > slot:
            return f"it has reported slot {max(reported)}, but not slot {slot}"
        if not self.learned_values[node]:
            return "it has reported only null, which no client proposed"
        return "none of the slots that it has reported holds that value"


class LogWorkload(ConsensusWorkload):
    """Many decisions: a node that is asked must learn all slots up to one that holds its value."""

    durations = (0.3, 1.0, 3.0)
    request_counts = (2, 4, 6, 10)
    reports_outlive_crashes = True  # A restarted node need not repeat its whole log.

    @override
    def _pending_proposals(self, node: str) -> list[object]:
        return [
            value
            for value in self.requested_values[node]
            if canonical_json(value) not in self.learned_values[node]
        ]


class LeaderWorkload(LogWorkload):
    """A log that is fast when nothing fails: no phase 1, and no waiting for the previous slot."""

    DELAY_SECONDS = 0.01
    DELAYS_MAX = 4
    """Forwarding and phase 2 take three message delays; both phases take four."""

    ELECTION_SECONDS = 5.0
    BURST = 10

    @override
    def check_progress(self, scheduler: Scheduler) -> None:
        delay = self.DELAY_SECONDS
        super().check_progress(scheduler)
        # Switch the network model ("weather") to one with no faults and a constant delay.
        scheduler.network.weather = replace(NONE, delay_seconds_min=delay, delay_seconds_max=delay)
        scheduler.run(self.ELECTION_SECONDS)
        for node in scheduler.cluster.running_nodes:
            # Warm up first: some designs move the leadership to the node that gets a request.
            self.send_request(scheduler, node)
            self._wait_for_decisions(scheduler)
            self._check_latency(scheduler, node, 1, "A leader needs no phase 1")
            self._check_latency(
                scheduler, node, self.BURST, "A slot need not wait for the one before"
            )

    def _check_latency(self, scheduler: Scheduler, node: str, proposals: int, advice: str) -> None:
        scheduler.run(self.DELAYS_MAX * self.DELAY_SECONDS)
        started_at = scheduler.time.now
        for _ in range(proposals):
            self.send_request(scheduler, node)
        values = self.requested_values[node][-proposals:]

        def are_decided() -> bool:
            decided = [value for _, value in self.slots.values()]
            return all(value in decided for value in values)

        if not scheduler.run(self.setup.patience_seconds, until=are_decided):
            self._wait_for_decisions(scheduler)
        delays = round((scheduler.time.now - started_at) / self.DELAY_SECONDS, 1)
        if delays >= self.DELAYS_MAX:
            what = "a proposal" if proposals == 1 else f"{proposals} proposals at once"
            raise Violation(
                SPEED,
                f"{node} got {what}, and deciding took {delays:g} message delays; it must take "
                f"fewer than {self.DELAYS_MAX}. {advice}.",
                since=started_at,
            )
        self._wait_for_decisions(scheduler)
