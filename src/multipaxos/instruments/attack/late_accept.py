"""
A scripted run, for a mistake that random faults almost never reveal.

An acceptor votes for a ballot whose prepare it has missed, restarts, and then gets the accept of a
lower ballot. If it accepts that too, it overwrites its vote, and a second value can be chosen.

The script does not read the messages: it takes a proposer's first messages for phase 1, and its
next ones for phase 2. It only delays, loses and crashes, so no correct program can fail it.
"""

from collections.abc import Container, Sequence

from multipaxos.instruments.attack.cluster import Cluster, Packet
from multipaxos.instruments.attack.steps import Action, ScheduleStep, Setup
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.simulation.random_source import RandomSource

NODES = 3
ONE_RUN_IN = 25
"""The script replaces a random run, so it adds no time to a campaign."""


def has_late_accept(setup: Setup) -> bool:
    """Return whether the lockstep run with this *setup* follows the script."""
    return (
        setup.nodes == NODES
        and setup.workload in ("consensus", "log")
        and setup.seconds is None
        and {"delay", "loss", "crashes"} <= {*setup.faults}
        and RandomSource(setup.seed).choice("late accept", range(ONE_RUN_IN)) == 0
    )


def play_late_accept(cluster: Cluster, workload: Workload) -> None:
    """Play the script. In the fault-free phase, the loser's next round then reveals a lost vote."""
    roles = RandomSource(cluster.setup.seed).stream("roles")
    loser, winner, acceptor = roles.sample(cluster.setup.names, NODES)

    def take(*steps: ScheduleStep) -> list[Packet]:
        """Take *steps*, and return what the nodes sent in them."""
        sent_before = len(cluster.packets)
        for step in steps:
            cluster.take_step(step)
        return [*cluster.packets.values()][sent_before:]

    def deliver(packets: Sequence[Packet], receivers: Container[str]) -> list[Packet]:
        return take(*(packet.step for packet in packets if packet.receiver in receivers))

    def run_phase_1(proposer: str) -> list[Packet]:
        """Let *proposer* get promises from all but the acceptor, and return its accepts."""
        request = workload.next_request(proposer, cluster.time.now)
        assert request is not None, "these workloads always have another value"
        prepares = take(request)
        timers = cluster.nodes[proposer].timers
        if len(prepares) < NODES - 1 and timers:  # It waits for a leader first.
            first_timer = min(timers, key=timers.__getitem__)
            prepares = take(ScheduleStep(Action.TIMER, proposer, first_timer))
        promises = deliver(prepares, [loser, winner])
        return deliver(promises, [proposer])

    cluster.start()
    late_accepts = run_phase_1(loser)
    votes = deliver(run_phase_1(winner), [winner, acceptor])
    announcements = deliver(votes, [winner])
    deliver(announcements, [winner])  # Some programs decide only on their own announcement.
    take(ScheduleStep(Action.CRASH, acceptor), ScheduleStep(Action.RESTART, acceptor))
    deliver(late_accepts, [acceptor])
    take(ScheduleStep(Action.CRASH, winner))
