"""
Scripted runs, for the mistakes that random faults almost never reveal.

A script does not read the messages: it takes a proposer's first messages for phase 1, and its next
ones for phase 2. It only proposes, delays, loses and crashes, so no correct program can fail it.
The fault-free phase that follows the script reveals the mistake.
"""

from collections.abc import Container, Sequence

from multipaxos.instruments.attack.cluster import Cluster, Packet
from multipaxos.instruments.attack.consensus import CLIENT
from multipaxos.instruments.attack.protocol import HARNESS_NAME, Message
from multipaxos.instruments.attack.steps import Action, ScheduleStep
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.simulation.random_source import RandomSource

NODES = 3
ONE_RUN_IN = 25
"""How often each script is played. It replaces a random run, so it adds no time to a campaign."""


def play_script(cluster: Cluster, workload: Workload) -> bool:
    """Play a script, if the seed of this run chooses one; return whether it does."""
    setup = cluster.setup
    is_suitable = (
        cluster.is_lockstep
        and setup.nodes == NODES
        and setup.workload in ("consensus", "log")
        and setup.seconds is None
    )
    if not is_suitable:
        return False
    may_crash = {"delay", "loss", "crashes"} <= {*setup.faults}
    # The label only seeds the choice. Another label would change the runs of every seed.
    match RandomSource(setup.seed).choice("late accept", range(ONE_RUN_IN)):
        case 0 if may_crash:
            _Script(cluster, workload).play_late_accept()
        case 1 if may_crash:
            _Script(cluster, workload).play_crash_between_saves()
        case 2:
            _Script(cluster, workload).play_empty_proposal()
        case _:
            return False
    return True


class _Script:
    """Starts *cluster*, and chooses each of its steps. A message that is not delivered is lost."""

    def __init__(self, cluster: Cluster, workload: Workload) -> None:
        self._cluster = cluster
        self._workload = workload
        self._random = RandomSource(cluster.setup.seed).stream("roles")
        self._roles = self._random.sample(cluster.setup.names, NODES)
        cluster.start()

    def play_late_accept(self) -> None:
        """
        Let an acceptor vote without a prepare, restart, and get the accept of a lower ballot.

        If it accepts that too, it overwrites its vote, and a second value can be chosen.
        """
        loser, winner, acceptor = self._roles
        late_accepts = self._run_phase_1(loser, promisers=[loser, winner])
        accepts = self._run_phase_1(winner, promisers=[loser, winner])
        votes = self._deliver(accepts, [winner, acceptor])
        self._let_decide(winner, votes)
        self._take(ScheduleStep(Action.CRASH, acceptor), ScheduleStep(Action.RESTART, acceptor))
        self._deliver(late_accepts, [acceptor])
        self._take(ScheduleStep(Action.CRASH, winner))

    def play_crash_between_saves(self) -> None:
        """
        Let an acceptor crash between two saves, while it replaces an old vote.

        If it is left with the new ballot and the old value, that value beats the chosen one.
        """
        loser, winner, successor = self._roles
        old_accepts = self._run_phase_1(loser, promisers=[loser, winner])
        self._deliver(old_accepts, [loser])
        accepts = self._run_phase_1(winner, promisers=[winner, successor])
        votes = self._deliver(accepts, [winner, successor])
        new_accepts = self._run_phase_1(successor, promisers=[winner, successor])
        self._let_decide(winner, votes)
        self._cluster.choose_crash_point = self._choose_point_between_saves
        self._deliver(new_accepts, [loser])
        self._cluster.choose_crash_point = lambda *_: None
        self._take(ScheduleStep(Action.RESTART, loser), ScheduleStep(Action.CRASH, winner))

    def play_empty_proposal(self) -> None:
        """Propose only the empty string. Any other proposal would hide that it is ignored."""
        body = {"type": "propose", "msg_id": 1, "value": ""}
        self._take(ScheduleStep(Action.REQUEST, self._roles[0], "propose", CLIENT, body=body))

    def _run_phase_1(self, proposer: str, *, promisers: Container[str]) -> list[Packet]:
        """Let *proposer* get promises from *promisers*, and return its accepts."""
        request = self._workload.next_request(proposer, self._cluster.time.now)
        assert request is not None, "these workloads always have another value"
        prepares = self._take(request)
        timers = self._cluster.nodes[proposer].timers
        if len(prepares) < NODES - 1 and timers:  # It waits for a leader first.
            first_timer = min(timers, key=timers.__getitem__)
            prepares = self._take(ScheduleStep(Action.TIMER, proposer, first_timer))
        promises = self._deliver(prepares, promisers)
        return self._deliver(promises, [proposer])

    def _let_decide(self, node: str, votes: Sequence[Packet]) -> None:
        announcements = self._deliver(votes, [node])
        self._deliver(announcements, [node])  # Some programs decide only on their own announcement.

    def _choose_point_between_saves(self, _: str, outputs: Sequence[Message]) -> int | None:
        saves = [
            index
            for index, output in enumerate(outputs)
            if (output.dest, output.kind) == (HARNESS_NAME, "save")
        ]
        return self._random.choice(saves[1:]) if len(saves) > 1 else None

    def _deliver(self, packets: Sequence[Packet], receivers: Container[str]) -> list[Packet]:
        return self._take(*(packet.step for packet in packets if packet.receiver in receivers))

    def _take(self, *steps: ScheduleStep) -> list[Packet]:
        """Take *steps*, and return what the nodes sent in them."""
        sent_before = len(self._cluster.packets)
        for step in steps:
            self._cluster.take_step(step)
        return [*self._cluster.packets.values()][sent_before:]
