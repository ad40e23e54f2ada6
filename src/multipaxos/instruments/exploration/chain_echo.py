"""
Restores the echoes that a path omits: deliveries whose only effect is a reply.

The model sends such replies at once, without a step. A reader needs to see the ones that are
delivered later, and no others.
"""

from collections.abc import Iterable, Iterator, Sequence

from multipaxos.chain.messages import Envelope
from multipaxos.instruments.exploration.chain_contents import WHOLE
from multipaxos.instruments.exploration.chain_events import Receive
from multipaxos.instruments.exploration.chain_model import Action, ChainModel
from multipaxos.instruments.exploration.chain_process import Process


class Network:
    """Everything that was sent, in order, each message once."""

    def __init__(self) -> None:
        """Begin empty."""
        self.sent: dict[object, Envelope] = {}

    def take(self, envelopes: Iterable[Envelope]) -> list[object]:
        """Add *envelopes*, and return the keys of the new ones."""
        new = []
        for envelope in envelopes:
            key = WHOLE.of(envelope)
            if key not in self.sent:
                self.sent[key] = envelope
                new.append(key)
        return new


def with_echoes(model: ChainModel, path: Sequence[Action]) -> list[Action]:
    """Return the prologue and *path*, with the echoes that their steps depend on."""
    told: list[tuple[Action, list[object] | None]] = []
    network = Network()
    processes: list[Process] = []
    for n, server in enumerate(model.servers):
        played = server.stage.start(model.disk(n))
        processes.append(played.process)
        network.take(played.sent)
    told.extend(_echoes(model, processes, network))
    for n, event in (*model.prologue, *path):
        played = model.servers[n].stage.play(processes[n], event)
        processes[n] = played.process
        network.take(played.sent)
        told.append(((n, event), None))
        told.extend(_echoes(model, processes, network))
    return _needed(told)


def _needed(told: Sequence[tuple[Action, list[object] | None]]) -> list[Action]:
    kept: list[Action] = []
    delivered: set[object] = set()
    for (n, event), answers in reversed(told):
        if answers is None or not delivered.isdisjoint(answers):
            kept.append((n, event))
            if isinstance(event, Receive):
                delivered.add(WHOLE.of(event.envelope))
    return kept[::-1]


def _echoes(
    model: ChainModel, processes: Sequence[Process], network: Network
) -> Iterator[tuple[Action, list[object]]]:
    """Yield the deliveries that only send new messages, each with the keys of those messages."""
    uids = model.bounds.uids
    found = True
    while found:
        found = False
        for envelope in tuple(network.sent.values()):
            n = uids.index(envelope.receiver)
            if not processes[n].is_listening:
                continue
            played = model.servers[n].stage.play(processes[n], Receive(envelope))
            if played.process.key() != processes[n].key() or played.turns:
                continue
            new = network.take(played.sent)
            if new:
                found = True
                yield (n, Receive(envelope)), new
