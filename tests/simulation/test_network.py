"""The simulated network: seeded loss, duplication, reordering, partitions and manual delivery."""

import pytest

from composable_paxos import Prepare, ProposalID
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.clock import VirtualTime
from multipaxos.instruments.simulation.manual_network import ManualNetwork, NoSuchMessageError
from multipaxos.instruments.simulation.network import (
    CALM,
    CRUEL,
    LostBecause,
    NetworkModel,
    SimulatedNetwork,
)


class DeliveryRecorder:
    """Records the numbers of the delivered, lost and duplicated messages."""

    def __init__(self) -> None:
        self.arrived: list[int] = []
        self.lost: list[tuple[int, str]] = []
        self.duplicates: list[int] = []
        self.down: tuple[str, ...] = ()

    def deliver(self, envelope: Envelope) -> bool:
        if envelope.receiver in self.down:
            return False
        self.arrived.append(envelope.instance)
        return True

    def dropped(self, envelope: Envelope, reason: str) -> None:
        self.lost.append((envelope.instance, reason))

    def duplicated(self, envelope: Envelope) -> None:
        self.duplicates.append(envelope.instance)


def make_envelope(number: int, sender: str = "A", receiver: str = "B") -> Envelope:
    """Return an envelope that can be identified by *number*."""
    return Envelope(
        cluster="c",
        chain_id="",
        instance=number,
        sender=sender,
        receiver=receiver,
        message=Prepare(proposal_id=ProposalID(2, sender)),
    )


def manual_network(recorder: DeliveryRecorder) -> ManualNetwork:
    time = VirtualTime()
    deliver = recorder.deliver
    return ManualNetwork(
        SimulatedNetwork(time, seed="", weather=NetworkModel(), deliver=deliver, postal=recorder),
        id,
    )


def send_messages(
    conditions: NetworkModel, *, seed: int = 1, count: int = 1000
) -> DeliveryRecorder:
    """Send *count* messages, one per millisecond, and run until none is in flight."""
    time = VirtualTime()
    recorder = DeliveryRecorder()
    network = SimulatedNetwork(
        time, seed=str(seed), weather=conditions, deliver=recorder.deliver, postal=recorder
    )
    for number in range(count):
        network.send(make_envelope(number))
        time.run_until(time.now + 0.001)
    time.run_until(1000)
    assert network.in_flight == 0
    return recorder


def test_a_fault_free_network_delivers_everything_once() -> None:
    recorder = send_messages(CALM)

    assert sorted(recorder.arrived) == list(range(1000))
    assert recorder.lost == []
    assert recorder.duplicates == []


def test_a_faulty_network_loses_duplicates_and_reorders() -> None:
    recorder = send_messages(CRUEL)

    assert 120 < len(recorder.lost) < 280
    assert 100 < len(recorder.duplicates) < 240
    assert len(recorder.arrived) == 1000 - len(recorder.lost) + len(recorder.duplicates)
    reordered = sum(a > b for a, b in zip(recorder.arrived, recorder.arrived[1:], strict=False))
    assert reordered > 100


def test_the_same_seed_loses_the_same_messages() -> None:
    assert send_messages(CRUEL, seed=3).arrived == send_messages(CRUEL, seed=3).arrived
    assert send_messages(CRUEL, seed=3).arrived != send_messages(CRUEL, seed=4).arrived


def make_network(
    conditions: NetworkModel,
) -> tuple[VirtualTime, DeliveryRecorder, SimulatedNetwork[Envelope]]:
    time = VirtualTime()
    recorder = DeliveryRecorder()
    network = SimulatedNetwork(
        time, seed="1", weather=conditions, deliver=recorder.deliver, postal=recorder
    )
    return time, recorder, network


def test_a_blocked_pair_is_blocked_one_way() -> None:
    time, recorder, network = make_network(CALM)
    network.wires.block("A", "B")

    network.send(make_envelope(1, "A", "B"))
    network.send(make_envelope(2, "B", "A"))
    time.run_until(1)

    assert recorder.arrived == [2]
    assert recorder.lost == [(1, LostBecause.PARTITION)]


def test_a_partition_drops_messages_in_flight() -> None:
    time, recorder, network = make_network(CALM)
    network.send(make_envelope(1))

    network.wires.partition(("A",), ("B", "C"))
    time.run_until(1)
    network.wires.heal()
    network.send(make_envelope(2))
    time.run_until(2)

    assert recorder.arrived == [2]
    assert recorder.lost == [(1, LostBecause.PARTITION)]


def test_a_partial_partition_leaves_both_sides_connected_to_a_third_server() -> None:
    time, recorder, network = make_network(CALM)
    network.wires.cut("A", "C")
    pairs = [("A", "C"), ("C", "A"), ("A", "B"), ("B", "A"), ("B", "C"), ("C", "B")]

    for number, (sender, receiver) in enumerate(pairs):
        network.send(make_envelope(number, sender, receiver))
    time.run_until(1)

    assert sorted(recorder.arrived) == [2, 3, 4, 5]


def test_a_message_to_a_server_that_is_down_is_lost() -> None:
    time, recorder, network = make_network(CALM)
    recorder.down = ("B",)
    network.send(make_envelope(1))
    time.run_until(1)
    recorder.down = ()
    time.run_until(2)

    assert recorder.arrived == []
    assert recorder.lost == [(1, LostBecause.RECEIVER_DOWN)]


def test_messages_are_delivered_dropped_and_duplicated_by_name() -> None:
    recorder = DeliveryRecorder()
    manual = manual_network(recorder)
    for number in (1, 2, 3):
        manual.held.append(make_envelope(number))

    manual.duplicate(manual.find("A", "B", "Prepare"))
    manual.deliver(manual.find("A", "B", "Prepare"))
    manual.deliver(manual.find("A", "B", "Prepare"))
    manual.drop(manual.find("A", "B", "Prepare"))

    assert recorder.arrived == [1, 1]
    assert recorder.lost == [(2, LostBecause.LOSS)]
    assert recorder.duplicates == [1]
    assert manual.describe() == "A->B Prepare"


def test_an_unknown_name_gives_the_list_of_held_messages() -> None:
    recorder = DeliveryRecorder()
    manual = manual_network(recorder)
    manual.held.append(make_envelope(1))

    with pytest.raises(NoSuchMessageError, match=r"no Promise from B to A .*: A->B Prepare"):
        manual.find("B", "A", "Promise")


def test_manual_delivery_respects_partitions() -> None:
    recorder = DeliveryRecorder()
    network = SimulatedNetwork(
        VirtualTime(), seed="", weather=NetworkModel(), deliver=recorder.deliver, postal=recorder
    )
    manual = ManualNetwork(network, id)
    manual.held.append(make_envelope(1))
    network.wires.partition(("A",), ("B",))

    with pytest.raises(NoSuchMessageError, match="keeps A from reaching B"):
        manual.deliver(manual.held[0])

    network.wires.heal()
    manual.deliver(manual.held[0])
    assert recorder.arrived == [1]
