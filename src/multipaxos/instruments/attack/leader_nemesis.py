"""
The faults of a run in real time, aimed at the leader.

Such a run has time for few faults, and the mistakes of a leader show only when the lead changes at
a bad moment. Nothing here knows what the messages mean: the leader is the node that broadcasts a
kind of message more than the others do.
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
"""A part of a plot that returns the leader."""


class _NoLeaderError(Exception):
    """No node has taken the lead, so the plot cannot go on."""


class LeaderNemesis(Nemesis):
    """Plays one plot after the other, and heals the network in between."""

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
        """The nodes that the plot watches, because one of them may become the next leader."""
        self._withheld_packets: list[Packet] = []
        """The messages that are held back from the deaf nodes."""
        self._is_sole_broadcaster = self._has_seen_election = False
        self._scenarios = self._all_scenarios()
        self._resume_timer = self.scheduler.time.call_at(0.0, self._resume_scenario)
        cluster.on_send = self._send

    @override
    def stop(self) -> None:
        """End all faults. Nodes that have shown that they elect a leader lose it for good."""
        super().stop()
        if self._has_seen_election and "crashes" in self._cluster.setup.faults:
            self._cluster.take_step(ScheduleStep(Action.CRASH, self._leader))

    def _all_scenarios(self) -> FaultScenario:
        faults = self._cluster.setup.faults
        if "partitions" in faults:
            self._write(*self._names)  # Some nodes run for office only when they are asked.
            yield from self._duel_candidates("")
        scenarios = (
            self._reelect_with_stale_log,
            self._depose_leader,
            self._duel_candidates,
            self._alternate_leaders,
            self._reinstate_leader,
        )
        for scenario in cycle((*scenarios, self._inject_random_faults)):
            self.are_clients_paused, self._blocked_receivers = False, ()
            self._isolate()
            self._deliver_withheld(len(self._withheld_packets))
            with suppress(_NoLeaderError):
                leader = yield from self._find_leader()
                yield from self._let_catch_up()
                if "partitions" in faults or scenario == self._inject_random_faults:
                    yield from scenario(leader)

    # -- plots -------------------------------------------------------------------------------------

    def _duel_candidates(self, first: str) -> FaultScenario:
        """Hold all messages until two nodes run for office. Then let both reach only the voters."""
        if "delay" not in self._cluster.setup.faults:
            return
        self.are_clients_paused, self._blocked_receivers = True, self._names
        self._broadcasts.clear()
        for _ in range(round(ELECTION_SECONDS_MAX / POLL_SECONDS)):
            yield POLL_SECONDS
            senders = (key[0] for key in self._broadcasts if self._broadcast_counts(*key[:2])[0])
            candidates = [name for name in dict.fromkeys(senders) if name != first][:2]
            if candidates[1:]:
                break
        else:
            return
        self._set_partition("plot", paths_between(candidates[:1], candidates[1:]))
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
        """Let the leader run for office again, with a longer but older log than its successor's."""
        self.are_clients_paused = True
        # It hears the election, so its next term is high enough.
        self._set_partition("plot", tuple((first, other) for other in self._others(first)))
        self._write(*[first] * UNCOMMITTED_WRITES)
        started_at = self.scheduler.time.now
        second = yield from self._wait_for_new_leader(excluding=first)
        election_seconds = max(self.scheduler.time.now - started_at, WAIT_SECONDS)
        self._set_partition("plot", paths_between([first], [second]))
        # The voters go on hearing from the second, so none of them runs before the first does.
        for _ in range(UNCOMMITTED_WRITES - 2):
            self._write(second)
            with suppress(_NoLeaderError):
                yield from self._wait_for_new_leader(excluding=second, seconds=election_seconds / 3)
                return

    def _depose_leader(self, first: str) -> FaultScenario:
        """Cut off the leader while answers are on their way to it. Clients go on asking it."""
        self._write(*self._names)
        yield from self._withhold_replies(first)
        yield from self._write_with_stale_replies(first, reply_count=len(self._withheld_packets))
        yield from self._wait_for_new_leader(excluding=first)
        yield 2 * WAIT_SECONDS

    def _reinstate_leader(self, first: str) -> FaultScenario:
        """Let a second leader replace the first one's open requests, and then hand back."""
        self._isolate(first)
        self._write(first, first)
        second = yield from self._wait_for_new_leader(excluding=first)
        self._write(second, second)
        yield from self._hand_over((second, first))
        yield WAIT_SECONDS

    def _alternate_leaders(self, first: str) -> FaultScenario:
        """
        Let two leaders take turns, each with entries that the other lacks.

        This is figure 8 of the Raft paper. Later the first gets answers from an earlier turn, and
        at last it leads again, so that clients see what it has applied.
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
        # No client has asked it for anything, so this was an election, and without the first.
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

    # -- who leads ---------------------------------------------------------------------------------

    def _find_leader(self) -> LeaderSearch:
        """Watch the healed network, and let clients read what they wrote in earlier plots."""
        for _ in range(LEADER_POLLS_MAX):
            yield WAIT_SECONDS
            self._broadcasts.clear()
            self._workload.read_canaries(self.scheduler)
            yield 1.5 * WAIT_SECONDS
            self._workload.check()
            counts = {key[:2]: self._broadcast_counts(*key[:2]) for key in self._broadcasts}
            margins = {
                key: sender_count - runner_up_count
                for key, (sender_count, runner_up_count) in counts.items()
                if sender_count >= BROADCASTS_MIN
            }
            if margins:
                self._leader, self._leader_message_kind = max(margins, key=margins.__getitem__)
                self._is_sole_broadcaster = not counts[self._leader, self._leader_message_kind][1]
                return self._leader
        yield from self._inject_random_faults("")
        raise _NoLeaderError

    def _let_catch_up(self) -> FaultScenario:
        """Keep the clients quiet until the nodes only repeat themselves: then none is behind."""
        self.are_clients_paused = True
        for _ in range(CATCH_UP_POLLS_MAX):
            self._has_new_messages = False
            yield WAIT_SECONDS
            if not self._has_new_messages:
                break
        self.are_clients_paused = False

    def _broadcast_counts(self, name: str, kind: str) -> tuple[int, int]:
        """Return how many broadcasts of *kind* came from *name*, and at most from another node."""

        def count(sender: str) -> int:
            return min(self._broadcasts[sender, kind, peer] for peer in self._others(sender))

        return count(name), max(map(count, self._others(name)))

    def _wait_for_new_leader(
        self, *, excluding: str, seconds: float = ELECTION_SECONDS_MAX
    ) -> LeaderSearch:
        """Wait until another node begins to send what the leader sent. That has not arrived yet."""
        self._candidates = self._others(excluding)
        name = yield seconds
        if name is None:
            raise _NoLeaderError
        self._leader = name
        return name

    def _send(self, packet: Packet) -> None:
        sender, kind = packet.sender, packet.step.name
        is_between_nodes = packet.message.src in self._names and sender != packet.receiver
        if is_between_nodes:
            self._broadcasts[sender, kind, packet.receiver] += 1
            body = packet.message.body | {"msg_id": None, "in_reply_to": None}
            self._has_new_messages |= body != self._latest_bodies.get((sender, packet.receiver))
            self._latest_bodies[sender, packet.receiver] = body
            before, self._latest_kinds[sender] = self._latest_kinds.get(sender), kind
            if sender in self._candidates and kind == self._leader_message_kind and kind != before:
                self._resume_scenario(sender)
        is_open = self.scheduler.network.wires.carry(sender, packet.receiver)
        if is_between_nodes and is_open and packet.receiver in self._blocked_receivers:
            self._withheld_packets.append(packet)
        elif is_open and self.are_clients_paused:  # A lost vote would spoil the plot.
            self.scheduler.network.carry(packet, delay_seconds=DEFAULT_NETWORK.delay_seconds_min)
        else:
            self.scheduler.send(packet)

    def _resume_scenario(self, new_leader: str | None = None) -> None:
        self._resume_timer.cancelled, self._candidates = True, ()
        self._resume_timer = self.scheduler.time.call_later(
            self._scenarios.send(new_leader), self._resume_scenario
        )

    # -- moves -------------------------------------------------------------------------------------

    def _others(self, *names: str) -> list[str]:
        return [name for name in self._names if name not in names]

    def _write(self, *names: str) -> None:
        for name in names:
            self._workload.write_canary(self.scheduler, name)

    def _isolate(self, *names: str) -> None:
        self._set_partition("plot", paths_between(names, self._others(*names)))

    def _hand_over(self, *paths: tuple[str, str]) -> LeaderSearch:
        """Let the leader reach one node by *wires*, and cut it off: that node is ahead now."""
        self._set_partition(
            "plot", tuple(path for path in permutations(self._names, 2) if path not in paths)
        )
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
        """Cut off *name*, ask it to write, and give it *reply_count* that are about something else."""
        self._isolate(name)
        self._write(name)
        yield WAIT_SECONDS / 10
        self._deliver_withheld(reply_count)

    def _deliver_withheld(self, count: int) -> None:
        for packet in self._withheld_packets[:count]:
            self._cluster.take_step(packet.step)
        del self._withheld_packets[:count]
