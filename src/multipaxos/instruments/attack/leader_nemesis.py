"""
The nemesis for real-time runs of ``multipaxos attack``: targets the leader.

Such a run has time for few faults, and a leader's bugs show only when leadership changes at a bad
moment. The tested program's messages are opaque, so the leader is taken to be the node that
broadcasts some kind of message more often than the others do.

The faults are aimed at the twelve bugs in https://github.com/donglin-wang/broken-rafts, and find
eight of them within about 90 s.

The faults do not reveal a mistake that only delays an election or a follower, or a mistake that
needs a late ``init``. They reveal two other mistakes only with luck:

- A leader treats any reply from a follower as acknowledging the whole log.
- A leader answers reads from its own copy, but steps down before another leader is elected.
"""

from collections import Counter
from collections.abc import Generator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import cycle, permutations
from typing import TypeAlias

from typing_extensions import override

from multipaxos.instruments.attack.cluster import Cluster, Packet
from multipaxos.instruments.attack.nemesis import (
    DEFAULT_NETWORK,
    PARTITION_FAULTS,
    FaultMix,
    Nemesis,
)
from multipaxos.instruments.attack.protocol import Body
from multipaxos.instruments.attack.steps import Action, ScheduleStep
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind
from multipaxos.instruments.simulation.nemesis.schedule import paths_between, random_fault

NETWORK = replace(DEFAULT_NETWORK, loss=0.03, duplication=0.03, detour=0.05, detour_seconds_max=0.3)
"""The network model. *detour* is the chance that a message gets an extra delay."""

_SCENARIO_PARTITION = "plot"
"""The id of the partition that the scenarios control."""

ELECTION_SECONDS_MAX = 8.5
"""Two attempts with the timeouts of Maelstrom's tutorial."""

OUTAGE_SECONDS_MAX = 3.0
WAIT_SECONDS = 0.35
"""Long enough for a few heartbeats, and shorter than the usual election timeouts."""

BROADCASTS_MIN = 3
LEADER_POLLS_MAX = 7
CATCH_UP_POLLS_MAX = 10
POLL_SECONDS = 0.01
UNCOMMITTED_WRITES = 16
"""The number of writes that makes a log longer than what the next leader adds to its own."""

FaultScenario: TypeAlias = Generator[float, str | None, None]
"""Yields how long to wait. If it waits for a new leader, it gets that node's name."""

LeaderSearch: TypeAlias = Generator[float, str | None, str]
"""A part of a scenario that returns the leader's name."""


class _NoLeaderError(Exception):
    """No node has become leader, so the scenario cannot continue."""


class LeaderNemesis(Nemesis):
    """Runs the fault scenarios in turn, and heals the network in between."""

    def __init__(self, cluster: Cluster, workload: Workload, seconds: float) -> None:
        super().__init__(cluster, workload, seconds, FaultMix(network=NETWORK))
        self._broadcasts: Counter[tuple[str, str, str]] = Counter()
        """How many broadcasts were sent since the count was reset, by sender, kind and receiver."""
        self._leader = ""
        self._leader_message_kind = ""
        """The kind of message that the leader broadcasts."""
        self._blocked_receivers: Sequence[str] = ()
        """The nodes from which messages are held back."""
        self._latest_kinds: dict[str, str] = {}
        """The kind of each node's latest broadcast."""
        self._latest_bodies: dict[tuple[str, str], Body] = {}
        """The latest body that was sent, by sender and receiver."""
        self._has_new_messages = False
        """Whether a body has differed from the one before it on the same route."""
        self._candidates: Sequence[str] = ()
        """The nodes that the scenario watches, because one of them may become the next leader."""
        self._withheld_packets: list[Packet] = []
        """The messages that are held back from the blocked receivers."""
        self._is_sole_broadcaster = False
        self._has_seen_election = False
        self._scenarios = self._all_scenarios()
        self._resume_timer = self.scheduler.time.call_at(0.0, self._resume_scenario)
        cluster.on_send = self._send

    @override
    def stop(self) -> None:
        """End all faults. If the nodes have shown that they can elect a new leader, crash it."""
        super().stop()
        if self._has_seen_election and "crashes" in self._cluster.setup.faults:
            self._cluster.take_step(ScheduleStep(Action.CRASH, self._leader))

    def _all_scenarios(self) -> FaultScenario:
        faults = self._cluster.setup.faults
        if "partitions" in faults:
            self._write(*self._names)  # Some nodes start an election only on a client's request.
            yield from self._duel_candidates("")
        scenarios = (
            self._reelect_with_stale_log,
            self._depose_leader,
            self._duel_candidates,
            self._alternate_leaders,
            self._reinstate_leader,
        )
        for scenario in cycle((*scenarios, self._inject_random_faults)):
            self.are_clients_paused = False
            self._blocked_receivers = ()
            self._isolate()
            self._deliver_withheld(len(self._withheld_packets))
            with suppress(_NoLeaderError):
                leader = yield from self._find_leader()
                yield from self._let_catch_up()
                if "partitions" in faults or scenario == self._inject_random_faults:
                    yield from scenario(leader)

    # -- scenarios: *first* is the leader at the start, and *second* is its successor --------------

    def _duel_candidates(self, first: str) -> FaultScenario:
        """Hold all messages until two nodes are candidates. Then let both reach only the voters."""
        if "delay" not in self._cluster.setup.faults:
            return
        self.are_clients_paused = True
        self._blocked_receivers = self._names
        self._broadcasts.clear()
        for _ in range(round(ELECTION_SECONDS_MAX / POLL_SECONDS)):
            yield POLL_SECONDS
            senders = []
            for sender, kind, _receiver in self._broadcasts:
                sender_count, _runner_up_count = self._broadcast_counts(sender, kind)
                if sender_count:
                    senders.append(sender)
            candidates = [name for name in dict.fromkeys(senders) if name != first][:2]
            if len(candidates) > 1:
                break
        else:
            return
        self._set_partition(_SCENARIO_PARTITION, paths_between(candidates[:1], candidates[1:]))
        self._withheld_packets = [
            packet
            for packet in self._withheld_packets
            if packet.sender in candidates and packet.receiver not in candidates
        ]
        self._blocked_receivers = ()
        self._deliver_withheld(len(self._withheld_packets))
        for _ in range(2):
            yield WAIT_SECONDS
            self._write(*candidates)
        yield WAIT_SECONDS
        self._workload.read_canaries(self.scheduler)
        yield WAIT_SECONDS

    def _reelect_with_stale_log(self, first: str) -> FaultScenario:
        """Make the leader a candidate again, with a longer but older log than its successor's."""
        self.are_clients_paused = True
        # The old leader still receives the election's messages, so its next term is high enough.
        outgoing_paths = tuple((first, other) for other in self._others(first))
        self._set_partition(_SCENARIO_PARTITION, outgoing_paths)
        self._write(*[first] * UNCOMMITTED_WRITES)
        started_at = self.scheduler.time.now
        second = yield from self._wait_for_new_leader(excluding=first)
        election_seconds = max(self.scheduler.time.now - started_at, WAIT_SECONDS)
        self._set_partition(_SCENARIO_PARTITION, paths_between([first], [second]))
        # The new leader still reaches the voters, so the old leader starts the next election.
        for _ in range(UNCOMMITTED_WRITES - 2):
            self._write(second)
            with suppress(_NoLeaderError):
                yield from self._wait_for_new_leader(excluding=second, seconds=election_seconds / 3)
                return

    def _depose_leader(self, first: str) -> FaultScenario:
        """Isolate the leader while replies to it are in flight. Clients can still reach it."""
        self._write(*self._names)
        yield from self._withhold_replies(first)
        yield from self._write_with_stale_replies(first, reply_count=len(self._withheld_packets))
        yield from self._wait_for_new_leader(excluding=first)
        yield 2 * WAIT_SECONDS

    def _reinstate_leader(self, first: str) -> FaultScenario:
        """Let a new leader overwrite the old leader's uncommitted entries, and then hand back."""
        self._isolate(first)
        self._write(first, first)
        second = yield from self._wait_for_new_leader(excluding=first)
        self._write(second, second)
        yield from self._hand_over((second, first))
        yield WAIT_SECONDS

    def _alternate_leaders(self, first: str) -> FaultScenario:
        """
        Let two leaders take turns, each with entries that the other lacks.

        This is figure 8 of the Raft paper. Later the first leader gets replies from an earlier
        term. Finally it leads again, so that clients see what it has applied.
        """
        self.are_clients_paused = True
        self._isolate(first)
        self._write(first, first, first)
        second = yield from self._wait_for_new_leader(excluding=first)
        self._isolate(second)
        self._write(second)
        first = yield from self._wait_for_new_leader(excluding=second)
        yield 2 * WAIT_SECONDS
        yield from self._withhold_replies(first)
        yield from self._write_with_stale_replies(
            first, reply_count=len(self._withheld_packets) // 2
        )
        second = yield from self._wait_for_new_leader(excluding=first)
        # No client request prompted the new leader, so this was an election, without the old one.
        self._has_seen_election |= self._is_sole_broadcaster and len(self._others(first)) > 1
        first = yield from self._hand_over((second, first), (first, second))
        yield from self._write_with_stale_replies(first, reply_count=len(self._withheld_packets))
        second = yield from self._wait_for_new_leader(excluding=first)
        self._write(second)
        yield from self._hand_over((second, first), (first, second))

    def _inject_random_faults(self, _leader: str) -> FaultScenario:
        """Partition the network anywhere, and pause any node."""
        seconds = [0.0]
        for name, kind, inject in (
            ("partitions", self._random.choice(PARTITION_FAULTS), self._partition),
            ("pauses", FaultKind.PAUSE, self._pause),
        ):
            fault = random_fault(
                self._random, at=0, kind=kind, outage_seconds_max=OUTAGE_SECONDS_MAX
            )
            if name in self._cluster.setup.faults:
                inject(fault)
                seconds.append(fault.seconds)
        yield max(seconds)

    # -- leader detection --------------------------------------------------------------------------

    def _find_leader(self) -> LeaderSearch:
        """Observe the healed network, and read back the writes of earlier scenarios."""
        for _ in range(LEADER_POLLS_MAX):
            yield WAIT_SECONDS
            self._broadcasts.clear()
            self._workload.read_canaries(self.scheduler)
            yield 1.5 * WAIT_SECONDS
            self._workload.check()
            counts = {
                (sender, kind): self._broadcast_counts(sender, kind)
                for sender, kind, _receiver in self._broadcasts
            }
            margins = {
                key: sender_count - runner_up_count
                for key, (sender_count, runner_up_count) in counts.items()
                if sender_count >= BROADCASTS_MIN
            }
            if margins:
                self._leader, self._leader_message_kind = max(margins, key=margins.__getitem__)
                _count, runner_up_count = counts[self._leader, self._leader_message_kind]
                self._is_sole_broadcaster = not runner_up_count
                return self._leader
        yield from self._inject_random_faults("")
        raise _NoLeaderError

    def _let_catch_up(self) -> FaultScenario:
        """Pause the clients until the nodes only repeat their messages: then no node is behind."""
        self.are_clients_paused = True
        for _ in range(CATCH_UP_POLLS_MAX):
            self._has_new_messages = False
            yield WAIT_SECONDS
            if not self._has_new_messages:
                break
        self.are_clients_paused = False

    def _broadcast_counts(self, name: str, kind: str) -> tuple[int, int]:
        """Return the number of broadcasts of *kind* by *name*, and by the busiest other node."""

        def count(sender: str) -> int:
            return min(self._broadcasts[sender, kind, peer] for peer in self._others(sender))

        return count(name), max(map(count, self._others(name)))

    def _wait_for_new_leader(
        self, *, excluding: str, seconds: float = ELECTION_SECONDS_MAX
    ) -> LeaderSearch:
        """Wait until another node sends the leader's kind of message; resume before it arrives."""
        self._candidates = self._others(excluding)
        name = yield seconds
        if name is None:
            raise _NoLeaderError
        self._leader = name
        return name

    def _send(self, packet: Packet) -> None:
        sender = packet.sender
        kind = packet.step.name
        is_between_nodes = packet.message.src in self._names and sender != packet.receiver
        if is_between_nodes:
            self._broadcasts[sender, kind, packet.receiver] += 1
            body = packet.message.body | {"msg_id": None, "in_reply_to": None}
            self._has_new_messages |= body != self._latest_bodies.get((sender, packet.receiver))
            self._latest_bodies[sender, packet.receiver] = body
            is_new_kind = kind != self._latest_kinds.get(sender)
            self._latest_kinds[sender] = kind
            if sender in self._candidates and kind == self._leader_message_kind and is_new_kind:
                self._resume_scenario(sender)
        # wires.carry() asks whether a path is open, while network.carry() delivers a packet.
        is_reachable = self.scheduler.network.wires.carry(sender, packet.receiver)
        if is_between_nodes and is_reachable and packet.receiver in self._blocked_receivers:
            self._withheld_packets.append(packet)
        elif is_reachable and self.are_clients_paused:
            # Deliver reliably, because a lost vote would spoil the scenario.
            self.scheduler.network.carry(packet, delay_seconds=DEFAULT_NETWORK.delay_seconds_min)
        else:
            self.scheduler.send(packet)

    def _resume_scenario(self, new_leader: str | None = None) -> None:
        self._resume_timer.cancelled = True
        self._candidates = ()
        wait_seconds = self._scenarios.send(new_leader)
        self._resume_timer = self.scheduler.time.call_later(wait_seconds, self._resume_scenario)

    # -- actions -----------------------------------------------------------------------------------

    def _others(self, *names: str) -> list[str]:
        return [name for name in self._names if name not in names]

    def _write(self, *names: str) -> None:
        """Send each of these nodes a canary: a write whose loss no later write can hide."""
        for name in names:
            self._workload.write_canary(self.scheduler, name)

    def _isolate(self, *names: str) -> None:
        self._set_partition(_SCENARIO_PARTITION, paths_between(names, self._others(*names)))

    def _hand_over(self, *paths: tuple[str, str]) -> LeaderSearch:
        """Open only *paths*, so that one follower gets ahead. Then isolate the leader."""
        blocked_paths = tuple(path for path in permutations(self._names, 2) if path not in paths)
        self._set_partition(_SCENARIO_PARTITION, blocked_paths)
        yield WAIT_SECONDS
        self._isolate(self._leader)
        return (yield from self._wait_for_new_leader(excluding=self._leader))

    def _withhold_replies(self, name: str) -> FaultScenario:
        """Hold back what is sent to *name* for a while."""
        if "delay" in self._cluster.setup.faults:
            self._blocked_receivers = [name]
            yield WAIT_SECONDS
        self._blocked_receivers = ()

    def _write_with_stale_replies(self, name: str, *, reply_count: int) -> FaultScenario:
        """Isolate *name*, send it a write, and deliver *reply_count* replies to older messages."""
        self._isolate(name)
        self._write(name)
        yield WAIT_SECONDS / 10
        self._deliver_withheld(reply_count)

    def _deliver_withheld(self, count: int) -> None:
        for packet in self._withheld_packets[:count]:
            self._cluster.take_step(packet.step)
        del self._withheld_packets[:count]
