"""The simulated network: every fault of UDP, from one generator; and the postman's hand."""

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
    """Takes in what the network delivers, and notes what it tells."""

    def __init__(self) -> None:
        """Begin with nothing; *down* servers take nothing."""
        self.arrived: list[int] = []
        self.lost: list[tuple[int, str]] = []
        self.duplicates: list[int] = []
        self.down: tuple[str, ...] = ()

    def deliver(self, envelope: Envelope) -> bool:
        """Take *envelope* in, unless its receiver is down."""
        if envelope.receiver in self.down:
            return False
        self.arrived.append(envelope.instance)
        return True

    def dropped(self, envelope: Envelope, reason: str) -> None:
        """Note a loss."""
        self.lost.append((envelope.instance, reason))

    def duplicated(self, envelope: Envelope) -> None:
        """Note a double."""
        self.duplicates.append(envelope.instance)


def make_envelope(number: int, sender: str = "A", receiver: str = "B") -> Envelope:
    """Return an envelope that *number* tells from others."""
    return Envelope(
        cluster="c",
        chain_id="",
        instance=number,
        sender=sender,
        receiver=receiver,
        message=Prepare(proposal_id=ProposalID(2, sender)),
    )


def manual_network(recorder: DeliveryRecorder) -> ManualNetwork:
    """Return a manual network that delivers to *recorder*."""
    time, deliver = VirtualTime(), recorder.deliver
    return ManualNetwork(
        SimulatedNetwork(time, seed="", weather=NetworkModel(), deliver=deliver, postal=recorder),
        id,
    )


def send_messages(
    conditions: NetworkModel, *, seed: int = 1, count: int = 1000
) -> DeliveryRecorder:
    """Send *count* letters, one a millisecond, in *conditions*, and wait for all."""
    time, recorder = VirtualTime(), DeliveryRecorder()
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
    """Nothing is lost and nothing doubled; only neighbours may overtake each other."""
    recorder = send_messages(CALM)

    assert sorted(recorder.arrived) == list(range(1000))
    assert recorder.lost == []
    assert recorder.duplicates == []


def test_a_faulty_network_loses_duplicates_and_reorders() -> None:
    """A fifth each, about, and every loss and double is told."""
    recorder = send_messages(CRUEL)

    assert 120 < len(recorder.lost) < 280
    assert 100 < len(recorder.duplicates) < 240
    assert len(recorder.arrived) == 1000 - len(recorder.lost) + len(recorder.duplicates)
    reordered = sum(a > b for a, b in zip(recorder.arrived, recorder.arrived[1:], strict=False))
    assert reordered > 100


def test_the_same_seed_loses_the_same_messages() -> None:
    """Chance comes from the injected generator only."""
    assert send_messages(CRUEL, seed=3).arrived == send_messages(CRUEL, seed=3).arrived
    assert send_messages(CRUEL, seed=3).arrived != send_messages(CRUEL, seed=4).arrived


def make_network(
    conditions: NetworkModel,
) -> tuple[VirtualTime, DeliveryRecorder, SimulatedNetwork[Envelope]]:
    """Return a network with its time and its office."""
    time, recorder = VirtualTime(), DeliveryRecorder()
    network = SimulatedNetwork(
        time, seed="1", weather=conditions, deliver=recorder.deliver, postal=recorder
    )
    return time, recorder, network


def test_a_blocked_pair_is_blocked_one_way() -> None:
    """What A sends is lost, what B sends arrives."""
    time, recorder, network = make_network(CALM)
    network.wires.block("A", "B")

    network.send(make_envelope(1, "A", "B"))
    network.send(make_envelope(2, "B", "A"))
    time.run_until(1)

    assert recorder.arrived == [2]
    assert recorder.lost == [(1, LostBecause.PARTITION)]


def test_a_partition_drops_messages_in_flight() -> None:
    """A letter meets the partition at its arrival too."""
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
    """A and C do not reach each other; both reach B."""
    time, recorder, network = make_network(CALM)
    network.wires.cut("A", "C")
    pairs = [("A", "C"), ("C", "A"), ("A", "B"), ("B", "A"), ("B", "C"), ("C", "B")]

    for number, (sender, receiver) in enumerate(pairs):
        network.send(make_envelope(number, sender, receiver))
    time.run_until(1)

    assert sorted(recorder.arrived) == [2, 3, 4, 5]


def test_a_message_to_a_server_that_is_down_is_lost() -> None:
    """It is not kept for the server's return."""
    time, recorder, network = make_network(CALM)
    recorder.down = ("B",)
    network.send(make_envelope(1))
    time.run_until(1)
    recorder.down = ()
    time.run_until(2)

    assert recorder.arrived == []
    assert recorder.lost == [(1, LostBecause.RECEIVER_DOWN)]


def test_messages_are_delivered_dropped_and_duplicated_by_name() -> None:
    """Nothing moves by itself; of equal names the oldest is meant."""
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
    """The person at the post learns what is in flight."""
    recorder = DeliveryRecorder()
    manual = manual_network(recorder)
    manual.held.append(make_envelope(1))

    with pytest.raises(NoSuchMessageError, match=r"no Promise from B to A .*: A->B Prepare"):
        manual.find("B", "A", "Promise")


def test_manual_delivery_respects_partitions() -> None:
    """What it keeps back stays held."""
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
