"""Messages that somebody recorded and sends again, be it much later, break no invariant."""

from collections.abc import Callable
from random import Random

import pytest

from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.network import SimulatedNetwork
from multipaxos.instruments.simulation.random_run import RandomRun, RunPlan

REPLAYED = 0.2
"""So many messages are followed by an old one."""


class Recorder:
    """Sends again, now and then, any of all the messages that there ever were."""

    def __init__(
        self, send: Callable[[SimulatedNetwork[Envelope], Envelope], None], seed: int
    ) -> None:
        """Record what *send* sends."""
        self.count = 0
        self._recorded: list[Envelope] = []
        self._send = send
        self._rng = Random(seed)

    def send(self, network: SimulatedNetwork[Envelope], envelope: Envelope) -> None:
        """Send *envelope*, and perhaps an old one."""
        self._send(network, envelope)
        self._recorded.append(envelope)
        if self._rng.random() < REPLAYED:
            old = self._rng.choice(self._recorded)
            network.carry(old, delay_seconds=self._rng.uniform(0, 0.1))
            self.count += 1


@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_old_messages_break_no_invariant(monkeypatch: pytest.MonkeyPatch, *, master: bool) -> None:
    """
    Not even where servers crash, lose their disks and are cut off meanwhile.

    A seal does not say when it was made. So what was true once may be said again at any time.
    """
    replayed = answered = 0
    for seed in range(4):
        recorder = Recorder(SimulatedNetwork.send, seed)
        plan = RunPlan(seed=seed, master=master, faults="cruel", seconds=40)
        with monkeypatch.context() as patch:
            patch.setattr(SimulatedNetwork, "send", lambda net, env, r=recorder: r.send(net, env))
            answered += RandomRun(plan).play().answered
        replayed += recorder.count

    assert replayed > 400
    assert answered > 20
