"""
Tests the tables that compare this server with etcd and others, and how pages are updated.

Each benchmark program rewrites its own marked section of a Markdown page. If it has a headline
result, it also rewrites a section of the README. The case ``many`` reports the throughput of many
clients, and ``one`` the latency of a single client.
"""

import re
from dataclasses import replace
from pathlib import Path

import pytest
from benchmarks.compare import cell, errors_in
from benchmarks.rivals import report
from benchmarks.rivals.cases import CASES
from tests.bench.examples import measurement

from multipaxos.instruments.bench.measurement import Measurement

SECTION_MARKER = re.compile(r"<!-- measured: (\w+) -->")


def runs(*rates: float, seconds: float | None = 0.01) -> list[Measurement]:
    """Return a run for each of the *rates*, whose median latency is *seconds*."""
    base = measurement(CASES["many"].load)
    latency = replace(base.latency, p50=seconds)
    return [replace(base, requests_per_second=rate, latency=latency) for rate in rates]


def test_a_cell_shows_our_median_next_to_etcds() -> None:
    assert cell(CASES["many"], runs(3100, 1, 3300), runs(2000)) == "3,100 / 2,000 (1.55)"
    assert cell(CASES["one"], runs(20, seconds=0.05), runs(25, seconds=0.04)) == (
        "50.0 / 40.0 (1.25)"
    )


def test_a_load_that_failed_shows_no_figure_but_its_errors() -> None:
    failed = [replace(run, errors={"ERR full": 3}) for run in runs(0, seconds=None)]

    assert cell(CASES["many"], failed, runs(100)) == "- / 100"
    assert cell(CASES["one"], failed, runs(100)) == "- / 10.0"
    assert errors_in(failed) == ["3 times ERR full."]


def test_each_marked_section_has_a_program_that_rewrites_it() -> None:
    sources = "".join(path.read_text("utf-8") for path in report.PAGE.parent.glob("*.py"))
    calls = dict(re.findall(r'report\.publish\("(\w+)"(.*)', sources))
    with_headline = {name for name, arguments in calls.items() if "headline=" in arguments}

    assert {*SECTION_MARKER.findall(report.PAGE.read_text("utf-8"))} == calls.keys()
    assert {*SECTION_MARKER.findall(report.FRONT_PAGE.read_text("utf-8"))} == with_headline


# Two of the page's sections: the comparison with etcd, and the effect of the store's size.
@pytest.mark.parametrize("name", ["etcd", "size"])
def test_only_the_marked_section_is_rewritten(name: str, tmp_path: Path) -> None:
    copy = tmp_path / "copy.md"
    before = report.PAGE.read_text(encoding="utf-8")
    copy.write_text(before, encoding="utf-8")

    report.rewrite(copy, name, r"new \1")

    head, tail = copy.read_text(encoding="utf-8").split("\nnew \\1\n\n")
    assert head.endswith(f"<!-- measured: {name} -->\n")
    assert before.startswith(head)
    assert before.endswith(tail)
    assert SECTION_MARKER.findall(head + tail) == SECTION_MARKER.findall(before)
