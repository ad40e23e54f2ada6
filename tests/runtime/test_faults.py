"""Network fault injection in a real server: partitions, message loss and delay."""

import json
import os
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from composable_paxos import Prepare, ProposalID
from multipaxos.chain.messages import Envelope
from multipaxos.runtime.operations.standard_input import watch_stdin
from multipaxos.runtime.peers.faults import (
    INJECTED_LOSS,
    INJECTED_PARTITION,
    LINE_BYTES_MAX,
    FaultLineError,
    FaultyMessenger,
    NetworkFaults,
    parse_faults,
)

SERVERS = ("A", "B", "C")


def envelope(number: int, receiver: str = "B") -> Envelope:
    """Return a Prepare from A with the proposal *number*, addressed to *receiver*."""
    return Envelope(
        cluster="main",
        chain_id="chain",
        sender="A",
        receiver=receiver,
        instance=1,
        message=Prepare(proposal_id=ProposalID(number, "A")),
    )


class FakeNetwork:
    """The fault-injecting sender, with a record of what it passes on, delays and drops."""

    def __init__(self) -> None:
        self.arrived: list[Envelope] = []
        self.delayed: list[tuple[float, Callable[[], None]]] = []
        self.lost: list[tuple[Envelope, str]] = []
        self.messenger = FaultyMessenger(
            self,
            call_later=lambda seconds, action: self.delayed.append((seconds, action)),
            rng=Random(1),
            on_lost=lambda envelope, reason: self.lost.append((envelope, reason)),
        )

    def send(self, envelope: Envelope) -> None:
        self.arrived.append(envelope)


def test_without_faults_all_messages_pass_at_once() -> None:
    network = FakeNetwork()
    sent = [envelope(number) for number in range(2, 9)]

    for message in sent:
        network.messenger.send(message)

    assert network.arrived == sent
    assert not network.lost
    assert not network.delayed


def test_a_blocked_pair_is_cut_off_one_way() -> None:
    network = FakeNetwork()
    network.messenger.faults = NetworkFaults(blocked=frozenset({("A", "B"), ("C", "A")}))

    network.messenger.send(envelope(2, "B"))
    network.messenger.send(envelope(2, "C"))

    assert network.lost == [(envelope(2, "B"), INJECTED_PARTITION)]
    assert network.arrived == [envelope(2, "C")]


def test_messages_are_lost_at_the_given_rate() -> None:
    network = FakeNetwork()
    network.messenger.faults = NetworkFaults(loss=0.3)

    for number in range(2, 1002):
        network.messenger.send(envelope(number))

    assert 250 < len(network.lost) < 350
    assert len(network.arrived) == 1000 - len(network.lost)
    assert {reason for _, reason in network.lost} == {INJECTED_LOSS}


def test_messages_are_delayed_by_the_given_time() -> None:
    network = FakeNetwork()
    network.messenger.faults = NetworkFaults(delay_seconds=0.25)

    network.messenger.send(envelope(2))
    before = list(network.arrived)
    ((seconds, action),) = network.delayed
    action()

    assert (before, seconds) == ([], 0.25)
    assert network.arrived == [envelope(2)]


def test_faults_survive_the_json_round_trip() -> None:
    faults = NetworkFaults(blocked=frozenset({("A", "C")}), loss=0.5, delay_seconds=2.0)

    assert parse_faults(json.dumps(faults.to_dict()), SERVERS) == faults
    assert parse_faults("{}", SERVERS) == NetworkFaults()


@pytest.mark.parametrize(
    "line, expected_error",
    [
        ("lose all", "each line must be a JSON object"),
        ("[" * 100_000, "each line must be a JSON object"),
        ("[]", "the object may only have blocked, delay_seconds, loss"),
        ('{"crash": "A"}', "the object may only have"),
        ('{"blocked": "A"}', "blocked must be a list of pairs of the servers A, B, C"),
        ('{"blocked": [["A", "Z"]]}', "blocked must be a list of pairs"),
        ('{"blocked": [["A", "A"]]}', "blocked must be a list of pairs"),
        ('{"blocked": [["A", "B", "C"]]}', "blocked must be a list of pairs"),
        ('{"blocked": [["A", ["B"]]]}', "blocked must be a list of pairs"),
        ('{"loss": 1.5}', "loss must be a number from 0 to 1"),
        ('{"loss": true}', "loss must be a number from 0 to 1"),
        ('{"loss": NaN}', "loss must be a number from 0 to 1"),
        ('{"delay_seconds": -1}', "delay_seconds must be a number from 0 to 60"),
        ('{"delay_seconds": 1e9}', "delay_seconds must be a number from 0 to 60"),
    ],
)
def test_an_invalid_line_gets_a_clear_error(line: str, expected_error: str) -> None:
    with pytest.raises(FaultLineError) as error:
        parse_faults(line, SERVERS)

    assert expected_error in str(error.value)


@given(st.text(st.characters(exclude_categories=["Cs"]), max_size=200))
def test_parsing_raises_only_the_fault_line_error(line: str) -> None:
    with suppress(FaultLineError):
        parse_faults(line, SERVERS)


def feed_stdin(*chunks: bytes) -> list[object]:
    """Write *chunks* to stdin, close it, and return the parsed faults and error messages."""
    events: SimpleQueue[object] = SimpleQueue()
    reactor: Any = SimpleNamespace(callFromThread=lambda call: call())
    read_fd, write_fd = os.pipe()
    with open(read_fd) as stdin, pytest.MonkeyPatch.context() as patch:  # noqa: PTH123
        patch.setattr("sys.stdin", stdin)
        watch_stdin(
            reactor,
            lambda line: events.put(parse_faults(line, SERVERS)),
            events.put,
            lambda: events.put(None),
        )
        with open(write_fd, "wb", buffering=0) as pipe:  # noqa: PTH123
            pipe.writelines(chunks)
        return list(iter(events.get, None))


def test_each_input_line_replaces_the_faults() -> None:
    assert feed_stdin(b'{"loss"', b": 0.5}\nnonsense\n{}", b"\n") == [
        NetworkFaults(loss=0.5),
        "the faults were not changed: each line must be a JSON object",
        NetworkFaults(),
    ]


def test_an_overlong_line_is_dropped() -> None:
    assert feed_stdin(b" " * (3 * LINE_BYTES_MAX), b"{}\n{}\n") == [
        f"the faults were not changed: a line may have at most {LINE_BYTES_MAX} bytes",
        NetworkFaults(),
    ]


def test_the_end_of_input_is_reported() -> None:
    """The end of stdin means that the parent process has exited."""
    assert feed_stdin(b"{}") == []
