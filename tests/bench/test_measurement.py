"""Tests how ``multipaxos bench`` combines its clients' results with the servers' metrics."""

from dataclasses import replace

import pytest
from tests.bench.examples import (
    example_server_usage,
    latency_histogram_ms,
    make_load_result,
    measurement,
)

from multipaxos.instruments.bench.measurement import build_measurement
from multipaxos.instruments.bench.metrics import Counts
from multipaxos.instruments.bench.plan import DataSet, Load, LoadPlan
from multipaxos.instruments.bench.runner import split_plan


def test_the_results_of_several_processes_are_summed() -> None:
    first = make_load_result(
        latency_histogram_ms(1), latency_histogram_ms(1, 1), writes=3, errors={"busy": 1}
    )
    second = make_load_result(
        latency_histogram_ms(9), latency_histogram_ms(1), writes=1, reads=2, errors={"busy": 2}
    )

    measured = build_measurement(Load(), [first, second], example_server_usage())

    assert measured.requests_per_second == pytest.approx(5 / 0.2)
    slice_rates = [time_slice.requests_per_second for time_slice in measured.slices]
    assert slice_rates == pytest.approx([20, 30])
    assert measured.slices[0].latency.longest == pytest.approx(0.009)
    assert measured.latency.longest == pytest.approx(0.009)
    assert measured.latency.p50 == pytest.approx(0.001, rel=0.01)
    assert measured.seen == 6
    assert measured.errors == {"busy": 3}


def test_each_servers_resource_use_is_reported() -> None:
    measured = measurement()

    cpu_by_server = {use.name: use.cpu for use in measured.uses}
    assert cpu_by_server == pytest.approx({"A": 0.5, "B": 0.25, "C": 0.25})
    assert [use.name for use in measured.uses if use.is_master] == ["A"]
    assert {use.memory_bytes for use in measured.uses} == {2_000_000}
    # One processor for 4 answers in two tenths of a second.
    assert measured.cpu_seconds_per_request == pytest.approx(0.05)


def test_costs_are_reported_per_write() -> None:
    """Each of the three servers counts every link, so a count of 9 means 3 links."""
    counts = Counts(answers=12, saves=24, messages=48, links=9)  # Saves are writes to disk.
    result = make_load_result(latency_histogram_ms(1), writes=12)

    measured = build_measurement(Load(), [result], replace(example_server_usage(), counts=counts))

    assert measured.saves_per_write == 2
    assert measured.messages_per_write == 4
    assert measured.writes_per_link == 4
    assert measured.faults == []


@pytest.mark.parametrize(
    "counted, unknown, is_fault",
    [(10, 0, False), (9, 0, True), (11, 0, True), (11, 1, False), (12, 1, True), (9, 1, True)],
)
def test_clients_and_servers_must_agree_on_the_answer_count(
    counted: int, unknown: int, *, is_fault: bool
) -> None:
    """The servers' count may be higher only by requests whose outcome the clients do not know."""
    result = make_load_result(latency_histogram_ms(1), writes=7, reads=3, unknown=unknown)
    observed = replace(example_server_usage(), counts=Counts(answers=counted))

    measured = build_measurement(Load(), [result], observed, ["2 acknowledged writes are lost."])

    assert measured.faults[0] == "2 acknowledged writes are lost."
    message = f"The clients saw 10 answers, but the servers counted {counted}."
    assert (message in measured.faults) == is_fault


def test_costs_are_unknown_without_metrics() -> None:
    without_usage = replace(example_server_usage(), before={}, after={})
    result = make_load_result(latency_histogram_ms(), reads=1)

    measured = build_measurement(Load(reads=1.0), [result], without_usage)
    idle = build_measurement(
        Load(reads=1.0),
        [result],
        replace(example_server_usage(), counts=Counts(answers=1, saves=3)),
    )

    assert measured.uses == []
    assert measured.counted is measured.saves_per_write is measured.cpu_seconds_per_request is None
    assert measured.latency.p50 is measured.latency.longest is None
    assert idle.saves_per_write is idle.writes_per_link is None


def test_a_failover_is_the_longest_time_without_an_answer() -> None:
    measured = measurement(observed=example_server_usage(killed=("B", 0.11)))

    assert measured.failover is not None
    assert (measured.failover.killed, measured.failover.killed_seconds) == ("B", 0.11)
    assert measured.failover.gap_seconds == 0.07
    assert measurement().failover is None


def test_clients_are_divided_among_processes() -> None:
    plan = LoadPlan(
        addresses=(("127.0.0.1", 1),),
        load=Load(clients=8, pipeline=4),
        content=DataSet(),
        warm_up_seconds=1,
        seconds=1,
        requests_max=800,
    )

    parts = split_plan(plan, 3)

    clients = [
        number
        for part in parts
        for number in range(part.first_client, part.first_client + part.load.clients)
    ]
    assert clients == list(range(8))
    assert sum(part.requests_max or 0 for part in parts) == 800
    assert len({part.seed for part in parts}) == 3
    assert {part.load.pipeline for part in parts} == {4}
    assert len(split_plan(plan, 20)) == 8
    assert split_plan(plan, 1) == [plan]
