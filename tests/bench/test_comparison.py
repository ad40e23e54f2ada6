"""How the comparison with other systems reports its measurements."""

from dataclasses import replace
from pathlib import Path

import pytest
from benchmarks.rivals import report
from benchmarks.rivals.cases import CASES, ETCD, FLOOR, OURS, SHARED
from benchmarks.rivals.findings import Cost, Findings
from benchmarks.rivals.options import TABLES, read_options
from tests.bench.examples import measurement

CASE = {case.name: case for case in CASES}
ROOT = Path(__file__).parents[2]


def add(findings: Findings, system: str, name: str, *rates: float, seconds: float = 0.01) -> None:
    """Add a repetition for each of the *rates*, in which every request took *seconds*."""
    for rate in rates:
        one = measurement(CASE[name].load)
        latency = replace(one.latency, p50=seconds, p99=seconds)
        findings.add(system, CASE[name], replace(one, requests_per_second=rate, latency=latency))


def test_our_median_stands_beside_the_best_set_up_of_etcd() -> None:
    """The best has the highest rate, or the lowest latency. Each round trip has a column."""
    near, far = Findings(), Findings(40)
    add(near, OURS, "many", 3100, 1, 3300)
    add(near, ETCD, "many", 1000)
    add(near, SHARED, "many", 2000)
    add(far, OURS, "one", 20, seconds=0.05)
    add(far, ETCD, "one", 25, seconds=0.04)
    add(far, SHARED, "one", 10, seconds=0.1)

    assert report.beside_etcd([near, far], is_brief=True).splitlines() == [
        "| ours / etcd (ratio) | loopback | 40 ms |",
        "|---|---|---|",
        "| 1 client writes: p50, ms | - / - | 50.0 / 40.0 (1.25) |",
        "| 256 clients write: per second | 3,100 / 2,000 (1.55) | - / - |",
    ]


def test_the_floor_has_a_table_of_its_own() -> None:
    """It is no rival, so it never counts as etcd's best."""
    findings = Findings()
    add(findings, OURS, "one", 20, seconds=0.05)
    add(findings, FLOOR, "one", 50, seconds=0.02)

    assert report.beside_floor([findings]).endswith(
        "| 1 client writes: p50, ms | 50.0 / 20.0 (2.50) |"
    )
    assert not report.beside_etcd([findings])


def test_a_load_that_failed_shows_no_figure_and_its_errors() -> None:
    """It must not pass for a result."""
    findings = Findings(2)
    add(findings, SHARED, "wide", 100)
    failed = replace(measurement(CASE["wide"].load), requests_per_second=0, errors={"ERR full": 3})

    findings.add(OURS, CASE["wide"], failed)

    assert report.beside_etcd([findings]).endswith("| - / 100 |")
    assert report.notes([findings]).startswith("- 2 ms: multipaxos, 128 clients write 4 KiB: 3 ")


def test_failovers_memory_and_costs_share_a_table() -> None:
    """Every failover is shown, because they vary so much."""
    findings = Findings(gaps={OURS: [1.5, 0.8]}, memory={ETCD: 10**8}, costs={3: [Cost(6e-5, 0.5)]})

    assert report.other_phases(findings, 1000).splitlines()[2:] == [
        "| time without acknowledged writes | multipaxos | 0.80 s, 1.50 s |",
        "| memory of a server after 1,000 writes | etcd | 100 MB |",
        "| a write, 3 servers | multipaxos | 60 µs of processor time, 0.50 messages |",
    ]


@pytest.mark.parametrize(
    "document, table", [("README.md", "etcd"), *(("benchmarks/README.md", name) for name in TABLES)]
)
def test_only_the_marked_section_is_rewritten(document: str, table: str, tmp_path: Path) -> None:
    """The documents have the marks that the program looks for."""
    copy, before = tmp_path / "copy.md", (ROOT / document).read_text(encoding="utf-8")
    copy.write_text(before, encoding="utf-8")

    report.rewrite(copy, table, r"new \1")

    head, tail = copy.read_text(encoding="utf-8").split("\nnew \\1\n\n")
    assert head.endswith(f"<!-- measured: {table} -->\n")
    assert before.startswith(head)
    assert before.endswith(tail)


def test_options_override_those_of_a_table(monkeypatch: pytest.MonkeyPatch) -> None:
    """Server options are split as a shell would."""
    words = ["--table", "etcd", "--repeat", "2", "--server-options", "--with thrifty"]
    monkeypatch.setattr("sys.argv", ["compare.py", *words])

    options = read_options(None)

    assert (options.round_trips_ms, options.repeat) == ([0, 2, 40], 2)
    assert options.server_options == ["--with", "thrifty"]


@pytest.mark.parametrize("text", ["", "2,", "far", "-1", "nan", "5000"])
def test_invalid_round_trips_are_refused(
    text: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The message says what the option takes."""
    monkeypatch.setattr("sys.argv", ["compare.py", f"--round-trips={text}"])

    with pytest.raises(SystemExit):
        read_options(None)

    assert "takes numbers from 0 to 1000" in capsys.readouterr().err
