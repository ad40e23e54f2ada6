"""Tests the tables, result files and plots of ``multipaxos bench``."""

import csv
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest
from tests.bench.examples import (
    example_server_usage,
    latency_histogram_ms,
    make_load_result,
    measurement,
)

from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.instruments.bench.figures import over_time_figure, throughput_figure, write_plots
from multipaxos.instruments.bench.host import describe_host
from multipaxos.instruments.bench.measurement import build_measurement
from multipaxos.instruments.bench.plan import Load
from multipaxos.instruments.bench.result_files import write_files
from multipaxos.instruments.bench.table import client_rows, cost_rows, server_rows
from multipaxos.instruments.cli.bench_output import check_output_directory, write_output


def test_the_table_says_what_clients_saw() -> None:
    [row] = map(dict, client_rows([measurement(Load(clients=64))]))

    assert row["clients"] == "64"
    assert row["requests/s"] == "20"
    assert row["p50 ms"] == "1.00"
    assert row["max ms"] == "2.00"
    assert row["errors"] == "0"


def test_the_table_shows_the_servers_resource_use() -> None:
    [row] = map(dict, server_rows([measurement(servers=5)]))

    assert row["servers"] == "5"
    assert row["CPU %"] == "50 25 25 25 25"
    assert row["MB"] == "2 2 2 2 2"
    assert row["messages/write"] == "-"


def test_costs_are_compared_with_the_smallest_cluster() -> None:
    single_size = Load(clients=9)
    read_only = Load(reads=1.0)
    measurements = [
        measurement(servers=5),
        measurement(servers=3),
        measurement(single_size, servers=3),
        measurement(read_only, servers=3),
        measurement(read_only, servers=5),
    ]

    rows = list(cost_rows(measurements))

    assert [dict(row)["servers"] for row in rows] == ["5", "3"]
    assert [row[-1][1] for row in rows] == ["1.50", "1.00"]


def test_csv_has_a_line_for_each_load(tmp_path: Path) -> None:
    measurements = [measurement(), measurement(Load(clients=2, pipeline=16))]

    write_files(tmp_path, measurements, machine=describe_host(tmp_path), options={})

    loads, slices = (
        list(csv.DictReader((tmp_path / name).read_text(encoding="utf-8").splitlines()))
        for name in ("loads.csv", "over-time.csv")
    )
    assert [line["pipeline"] for line in loads] == ["1", "16"]
    assert float(loads[0]["requests_per_second"]) == pytest.approx(20)
    assert float(loads[0]["cpu_of_all"]) == pytest.approx(1.0)
    # The servers' own count of replies, and the time without writes during a failover.
    assert loads[0]["counted"] == loads[0]["gap_seconds"] == ""
    assert [line["second"] for line in slices] == ["0.0", "0.1"] * 2
    assert [line["clients"] for line in slices] == ["1", "1", "2", "2"]


def test_json_has_the_options_the_host_and_all_measurements(tmp_path: Path) -> None:
    check_output_directory(tmp_path / "new")

    write_files(
        tmp_path / "new",
        [measurement()],
        machine=describe_host(tmp_path),
        options={"value_bytes": 64},
    )

    document: dict[str, Any] = msgspec.json.decode((tmp_path / "new/results.json").read_bytes())
    assert document["kind"] == "multipaxos bench"
    assert document["options"] == {"value_bytes": 64}
    assert document["machine"]["processors"] >= 1
    [measured] = document["measurements"]
    assert measured["load"] == {"clients": 1, "pipeline": 1, "reads": 0.0}
    assert len(measured["slices"]) == 2
    check_output_directory(tmp_path / "new")


def test_only_earlier_results_are_replaced(tmp_path: Path) -> None:
    path = tmp_path / "results.json"
    for text in ('{"kind": "holiday"}', '{"accuracy": 0.9}', "[]", "no JSON"):
        path.write_text(text, encoding="utf-8")

        with pytest.raises(BadInputError, match="was not overwritten"):
            check_output_directory(tmp_path)

        assert path.read_text(encoding="utf-8") == text


def test_throughput_is_plotted_against_latency() -> None:
    loads = [Load(clients=64), Load(clients=1), Load(clients=64, pipeline=16)]

    figure = throughput_figure([measurement(load) for load in loads])

    [axes] = figure.axes
    assert [len(line.get_xydata()) for line in axes.lines] == [2, 2, 1, 1]  # type: ignore[arg-type]
    assert [text.get_text() for text in axes.texts] == ["1", "64", "64"]


def test_a_failover_is_marked() -> None:
    # B is killed 0.11 s into the run.
    figure = over_time_figure([measurement(observed=example_server_usage(killed=("B", 0.11)))])
    plain = over_time_figure([measurement()])

    labels = [text.get_text() for text in figure.axes[0].get_legend().get_texts()]  # type: ignore[union-attr]
    usual = [text.get_text() for text in plain.axes[0].get_legend().get_texts()]  # type: ignore[union-attr]
    assert labels[len(usual) :] == ["B is killed", "0.07 s without an acknowledged write"]


@pytest.mark.slow
def test_plots_are_written_in_all_formats(tmp_path: Path) -> None:
    slices = latency_histogram_ms(1.0), latency_histogram_ms(), latency_histogram_ms(2.0)
    result = make_load_result(*slices, writes=2, gap_seconds=0.1)
    failover = build_measurement(Load(), [result], example_server_usage(killed=("B", 0.11)))

    written = write_plots(tmp_path, [measurement(), failover])

    assert sorted(path.name for path in written) == [
        "failover.png", "failover.svg", "over-time.png", "over-time.svg",
        "throughput.png", "throughput.svg",
    ]  # fmt: skip
    assert all(path.stat().st_size > 1000 for path in written)
    assert [path.name for path in write_plots(tmp_path, [failover])] == [
        "failover.svg",
        "failover.png",
    ]


def test_without_matplotlib_the_error_says_what_to_install(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)

    check_output_directory(tmp_path)
    write_output(tmp_path, [measurement()], describe_host(tmp_path), {})

    assert "pip install matplotlib" in capsys.readouterr().err
    assert {path.suffix for path in tmp_path.iterdir()} == {".csv", ".json"}
