"""Three servers in memory, on a bad network. Run it with "python test_agreement.py"."""

import unittest
from collections.abc import Callable
from random import Random

from replicated_value import Link, Propose, State
from resolution_strategy import ResolutionStrategy
from sync_strategy import SyncStrategy

PEERS = ["A", "B", "C"]


class Server(ResolutionStrategy, SyncStrategy):
    """As in server.py, which needs Twisted. Add your own mixins here."""


class World:
    """A clock, and a network that loses and reorders messages. One seed gives one run."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.time = 0.0
        self.loss = 0.3
        self.events: dict[object, tuple[float, Callable[[], None]]] = {}  # Messages and timers.
        self.decisions: dict[int, set[Link]] = {}  # What any server has saved for each link.
        self.hosts = {uid: MemoryHost(self, uid) for uid in PEERS}

    def run(self, seconds: float) -> None:
        """Let *seconds* pass."""
        end = self.time + seconds
        while self.time < end:
            key = min(self.events, key=lambda key: self.events[key][0])
            self.time, action = self.events.pop(key)
            action()


class MemoryHost:
    """The Host of one server. Only its disk survives a restart."""

    def __init__(self, world: World, uid: str) -> None:
        self.world = world
        self.uid = uid
        self.random = world.random
        self.disk = State()
        self.timer_names: set[str] = set()
        self.restart()

    def restart(self) -> None:
        """Crash the server, and start it from its disk."""
        for name in self.timer_names:
            self.cancel_timer(name)
        self.server = Server(self.uid, PEERS, self, self.disk)
        self.server.start()

    def send(self, receiver: str, instance: int, message: object) -> None:
        """Lose *message*, or deliver it within 50 milliseconds."""

        def deliver() -> None:
            self.world.hosts[receiver].server.receive(self.uid, instance, message)

        if self.random.random() >= self.world.loss:
            self.world.events[object()] = self.now() + self.random.uniform(0, 0.05), deliver

    def save(self, state: State) -> None:
        """Keep *state*, and note which link it takes for decided."""
        self.disk = state
        self.world.decisions.setdefault(state.instance - 1, set()).add(state.last_link)

    def now(self) -> float:
        return self.world.time

    def set_timer(self, name: str, seconds: float, action: Callable[[], None]) -> None:
        self.timer_names.add(name)
        self.world.events[self.uid, name] = self.now() + seconds, action

    def cancel_timer(self, name: str) -> None:
        self.world.events.pop((self.uid, name), None)

    def log(self, text: str, *, is_routine: bool = False) -> None:
        """Say nothing. Print here to watch a run."""


class AgreementTest(unittest.TestCase):
    """To try another story, copy the test and change its middle."""

    def test_the_servers_agree_despite_losses_and_a_restart(self) -> None:
        """Clients ask all three servers at once, and B crashes in the middle of the duel."""
        for seed in range(200):
            world = World(seed)

            for uid, host in world.hosts.items():
                host.server.receive("client", 0, Propose(f"from {uid}"))
            world.run(0.1)
            world.hosts["B"].restart()
            world.run(3)
            world.loss = 0
            world.run(10)

            for number, links in world.decisions.items():
                self.assertEqual(len(links), 1, f"with seed {seed}, link {number} has two values")
            values = {host.disk.last_link.value for host in world.hosts.values()}
            self.assertIn(values, [{"from A"}, {"from B"}, {"from C"}], f"with seed {seed}")


if __name__ == "__main__":
    unittest.main()
