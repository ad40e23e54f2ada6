"""
Browser tests of how the lab shows servers' trace files.

The key "2" opens the panel that starts another run.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from harness.browser.launchers import running_lab
from harness.browser.page import Page
from selenium import webdriver
from tests.lab.traces import write_per_server_traces

from multipaxos.instruments.simulation.cluster import SimulatedCluster


@pytest.fixture
def trace_paths(tmp_path: Path) -> list[Path]:
    """Return the traces of three servers that decided two links."""
    cluster = SimulatedCluster(seed=3)
    cluster.start()
    cluster.run_for(2.0)
    for value in ("v0", "v1"):
        cluster.submit("A", ("SET", value))
        cluster.run_for(0.3)
    return write_per_server_traces(cluster.trace.events, tmp_path)


@contextmanager
def open_traces(chromium: webdriver.Chrome, *paths: Path) -> Iterator[Page]:
    """Start a lab with the traces at *paths*, and open its page."""
    with running_lab(*map(str, paths)) as url:
        page = Page(chromium, url)
        page.open()
        yield page


def status(page: Page, server: str) -> str:
    """Return the status label of *server* in the ring."""
    page.wait_for_render()
    query = f"document.querySelector('#ring [data-server={server}] .ring-status')"
    return str(page.run_js(f"return {query}.textContent"))


def trace_end_labels(page: Page) -> list[str]:
    """Zoom out to the whole run, and return the labels that mark where a trace ends."""
    # The key "f" fits the run into the window.
    page.press_on_page("f")
    page.wait_for_render()
    ends = "[...document.querySelectorAll('[data-trace-end]')]"
    return list(page.run_js(f"return {ends}.map((end) => end.getAttribute('aria-label'))"))


def test_servers_without_a_trace_are_not_shown_as_down(
    chromium: webdriver.Chrome, trace_paths: list[Path]
) -> None:
    with open_traces(chromium, trace_paths[0]) as page:
        assert [status(page, server) for server in "ABC"] == ["", *2 * ["not in this trace"]]
        assert page.find_all("#ring .is-down, #spacetime .st-column.is-down") == []
        assert page.text(".lamps-evidence") == "by the evidence of A alone"
        lamp = page.find("[data-lamp=I1][data-state=holds]")
        assert "B and C are not in this trace" in str(lamp.get_attribute("aria-label"))
        assert "There is no trace of B and C" in page.text("#notice")
        page.press_on_page("2")
        assert "There is no trace of B and C" in page.text("[data-run=remarks]")


def test_the_diagram_marks_where_a_killed_server_s_trace_ends(
    chromium: webdriver.Chrome, trace_paths: list[Path]
) -> None:
    lines = trace_paths[0].read_text(encoding="ascii").splitlines(keepends=True)
    truncated = "".join(lines[: len(lines) // 2]) + lines[len(lines) // 2][:20]
    trace_paths[0].write_text(truncated, encoding="ascii")

    with open_traces(chromium, *trace_paths) as page:
        assert "A.ndjson is cut off" in page.text("#notice")
        assert status(page, "A") == "trace ended"
        assert page.find_all(".lamps-evidence:empty")
        assert any("The trace of A ends here" in label for label in trace_end_labels(page))
        page.press_on_page(page.keys.HOME)
        assert status(page, "A") != "trace ended"


def test_a_killed_and_restarted_server_shows_both_process_runs(
    chromium: webdriver.Chrome, trace_paths: list[Path]
) -> None:
    lines = trace_paths[0].read_text(encoding="ascii").splitlines(keepends=True)
    half = lines[: len(lines) // 2]
    header = json.loads(lines[0])
    started = json.loads(next(line for line in lines if "started" in line))
    later = json.loads(lines[-1])["time"] + 100
    # "memory" says that the process started with saved state.
    restart_events = [header | {"time": later}, started | {"time": later, "memory": True}]
    restart_lines = "".join(json.dumps(event) + "\n" for event in restart_events)
    trace_paths[0].write_text("".join(half) + restart_lines, encoding="ascii")

    with open_traces(chromium, *trace_paths) as page:
        assert any("The trace of A ends here" in label for label in trace_end_labels(page))
        page.press_on_page(page.keys.END)
        assert status(page, "A") == ""


def test_a_trace_stays_open_when_another_run_starts(
    chromium: webdriver.Chrome, trace_paths: list[Path]
) -> None:
    """A trace has no script from which the lab could recreate it."""
    with open_traces(chromium, *trace_paths) as page:
        title = page.title
        page.press_on_page("2")
        page.click("[data-run=play]")
        page.wait(lambda: "no script to play" in page.text("#notice") or None, "a sentence")
        assert page.title == title

        # This button starts a new simulated cluster. Branch 0 is the run that was opened first.
        page.click("[data-run=sandbox]")
        page.wait(lambda: page.title == "A cluster of your own" or None, "a cluster of one's own")
        page.click("#branches [data-branch='0']")

        page.wait(lambda: page.title == title or None, "the trace again")
