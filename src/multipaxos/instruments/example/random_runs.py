"""A seeded run of the example: faults and clients at random, then calm, and progress."""

from collections import Counter
from itertools import pairwise
from random import Random
from typing import Any

from composable_paxos import LOWEST
from multipaxos.instruments.example.cluster import Cluster
from multipaxos.instruments.simulation.network_model import CALM, CRUEL, ROUGH, NetworkModel

SLOW = NetworkModel(loss=0.1, duplication=0.1, delay_seconds_max=1.5)
MOVES = 60
DRIFT = 0.05
CALM_SECONDS = 30


class RandomRun:
    """*owed* holds, for each server, the values that it was given since it last started."""

    def __init__(self, example: Any, seed: int, *, master: bool) -> None:
        self.random = random = Random(seed)
        self.classes = [example.Server, example.MasterServer]
        self.cluster = Cluster(
            example,
            self.classes[master],
            uids=random.choice(["ABC", "ABC", "ABCDE"]),
            seed=seed,
            weather=random.choice([CALM, ROUGH, CRUEL, SLOW]),
        )
        self.uids = list(self.cluster.hosts)
        self.owed: dict[str, list[str]] = {uid: [] for uid in self.uids}
        for host in self.cluster.hosts.values():
            host.clock.set_rate(1 + random.choice([-DRIFT, 0, DRIFT]))

    def play(self) -> Cluster:
        """Run to the end. Raises AssertionError, which names the invariant that broke."""
        cluster, random = self.cluster.start(), self.random
        for step in range(MOVES):
            self._move(random.choice(self.uids + cluster.masters() * 3), f"v{step}")
            cluster.run(random.choice([0.002, 0.05, 1, 6]) * random.random())
        self._calm_down()
        self._check_requests()
        self._check_progress()
        return cluster

    def _move(self, uid: str, value: str) -> None:
        cluster, host = self.cluster, self.cluster.hosts[uid]
        moves = {"propose": 50, "crash": 6, "restart": 10, "pause": 5, "cut": 8, "heal": 8}
        (move,) = self.random.choices([*moves, "switch"], [*moves.values(), 1])
        if host.server is None:
            host.start()
        elif host.gate.closed:
            host.gate.open()
        elif move == "propose":
            self.owed[uid].append(value)
            cluster.propose(uid, value)
        elif move in ("crash", "restart"):
            self._crash([uid])
            if move == "restart":
                host.start()
        elif move == "pause":
            host.gate.closed = True
        elif move == "cut":
            minority = {uid, *self.random.sample(self.uids, len(self.uids) // 2 - 1)}
            cluster.network.wires.partition(tuple(minority), tuple(set(self.uids) - minority))
        elif move == "heal":
            cluster.network.wires.heal()
        else:
            self._crash(self.uids)
            cluster.server_class = self.classes[cluster.server_class is self.classes[0]]
            cluster.start()

    def _crash(self, uids: list[str]) -> None:
        for uid in uids:
            self.cluster.crash(uid)
            self.owed[uid].clear()

    def _calm_down(self) -> None:
        """End the faults. A minority may stay down for good."""
        cluster = self.cluster
        cluster.network.weather = CALM
        cluster.network.wires.heal()
        for host in cluster.start().hosts.values():
            host.gate.open()
        self._crash(self.random.sample(self.uids, self.random.randint(0, len(self.uids) // 2)))
        cluster.run(CALM_SECONDS)

    def _check_requests(self) -> None:
        cluster = self.cluster
        history = ["", *(link.value for _, link in sorted(cluster.chosen.items()))]
        writes = Counter(new for old, new in pairwise(history) if new != old)
        for value, count in writes.items():
            assert count == 1, f"AppliedOnce: {value!r} is written again after a later value"
        offered = {link.value for link in cluster.proposals.values()}
        for uid, values in self.owed.items():
            console = "\n".join(cluster.hosts[uid].lines)
            for value in values:
                is_reported = f"refused {value!r}" in console or (
                    f"gave up {value!r}" in console and value in offered
                )
                assert value in writes or is_reported, (
                    f"NothingVanishes: {uid} has neither written {value!r} nor refused it"
                )

    def _check_progress(self) -> None:
        cluster = self.cluster
        running = [host for host in cluster.hosts.values() if host.server]
        if cluster.server_class is self.classes[0]:
            assert len({host.disk.instance for host in running}) == 1, (
                f"Progress: a server is still behind {CALM_SECONDS} s after the last fault"
            )
            pending = [host.uid for host in running if host.disk.acceptor.accepted_id != LOWEST]
            assert not pending, f"Progress: what {pending} accepted stays undecided"
            writers = [self.random.choice(running).uid]
        else:
            writers = cluster.masters()
            assert writers, f"Progress: no master {CALM_SECONDS} s after the last fault"
        cluster.propose(writers[0], "last")
        cluster.run(5)
        assert set(cluster.values().values()) == {"last"}, "Progress: a write takes over 5 s"
