"""Tests of the parts of ``make surroundings`` that need no servers."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from tools.surroundings.__main__ import main
from tools.surroundings.app import load
from tools.surroundings.deployment import Deployment
from tools.surroundings.replicas import start_replicas
from tools.surroundings.report import format_report
from tools.surroundings.results import Pair, Run, Tally, failures, measure_row
from tools.surroundings.rows import ROWS, ReadOnly
from tools.surroundings.server_log import ServerLog


def run_with(**acknowledged: int) -> Run:
    return Run({kind: Tally(count, 0, 0.5) for kind, count in acknowledged.items()})


def measure(*runs: Run) -> list[Pair]:
    """Measure a row whose runs, new and old in turn, give exactly these results."""
    remaining = list(runs)
    pairs = measure_row(lambda _side: remaining.pop(0))
    assert not remaining
    return pairs


# -- the verdict -----------------------------------------------------------------------------------


def test_half_of_the_old_rate_passes_without_a_second_run():
    assert failures(measure(run_with(proxy=50), run_with(proxy=100))) == []


def test_under_half_of_the_old_rate_in_two_runs_fails():
    pairs = measure(run_with(proxy=49), run_with(proxy=100), run_with(proxy=9), run_with(proxy=90))

    assert failures(pairs) == [
        "proxy got too few calls acknowledged in both runs: 49 against 100, and 9 against 90"
    ]


def test_a_kind_of_client_that_falls_short_only_once_passes():
    old = run_with(store=100, proxy=100)

    pairs = measure(run_with(store=10, proxy=100), old, run_with(store=100, proxy=10), old)

    assert failures(pairs) == []


def test_a_kind_of_client_that_the_old_release_lacks_is_not_compared():
    assert failures(measure(run_with(store=9, django=1), run_with(store=9))) == []


def test_a_kind_of_client_that_is_never_served_fails_even_without_an_old_rate():
    assert failures(measure(run_with(django=0), Run(), run_with(django=0), Run()))


def test_a_fault_of_the_new_release_fails_without_a_second_run():
    new = run_with(store=1)
    new.faults.append("halted")

    assert failures(measure(new, run_with(store=100))) == ["the new release halted"]


def test_a_fault_in_the_second_run_fails():
    old = run_with(store=100)

    pairs = measure(run_with(store=1), old, Run(faults=["halted"]), old)

    assert failures(pairs) == ["the new release halted"]


@pytest.mark.parametrize("side", ["new", "old"])
def test_a_run_that_did_not_finish_fails_on_either_side(side):
    runs = {"new": run_with(store=9), "old": run_with(store=9), side: Run(error="no answer")}

    pairs = measure(runs["new"], runs["old"])

    assert failures(pairs) == [f"the {side} release's run did not finish: no answer"]


# -- the report ------------------------------------------------------------------------------------


def test_the_report_has_one_table_and_a_verdict_for_each_row():
    slow = Pair(Run({"proxy": Tally(20, 7, 3.84)}), run_with(proxy=100))
    measured = {
        "plain": [Pair(run_with(django=30, store=90), run_with(store=100))],
        "slow-disks": [slow, slow],
        "odd-paths": [Pair(run_with(store=5), Run(faults=["did not start"]))],
    }

    report = format_report(measured, {"gvisor": "it needs the program runsc"})

    assert report.splitlines() == [
        "                     --------- new ---------   --------- old ---------",
        "row          client    acked  failed   stall     acked  failed   stall   new/old",
        "plain        store        90       0   0.5 s       100       0   0.5 s      0.90",
        "             django       30       0   0.5 s         -       -       -         -",
        "slow-disks   proxy        20       7   3.8 s       100       0   0.5 s      0.20",
        "  again      proxy        20       7   3.8 s       100       0   0.5 s      0.20",
        "odd-paths    store         5       0   0.5 s         -       -       -         -",
        "",
        "plain: passed",
        f"slow-disks: FAILED: {failures([slow, slow])[0]}",
        "odd-paths: passed, with no old rates to compare",
        "odd-paths: note: the old release did not start",
        "gvisor: NOT RUN: it needs the program runsc",
    ]


# -- halts -----------------------------------------------------------------------------------------


def log_of(events: str, kill_count: int) -> ServerLog:
    pairs = map(str.split, events.split(", "))
    lines = [json.dumps({"server": server, "event": event}) for server, event in pairs]
    text = "\n".join(["Traceback (most recent call last):", *lines])
    return ServerLog(text, name="app-0", kill_count=kill_count)


@pytest.mark.parametrize(
    "events, kill_count, halts",
    [
        ("app-0 start, proxy start", 0, []),
        ("app-0 start, app-0 start", 1, []),
        ("app-0 start, app-0 halt, app-0 start", 1, ["halted on app-0 (1 in its log)"]),
        ("app-0 start, app-0 start", 0, ["had to restart its server on app-0"]),
        ("app-0 start, proxy start, proxy start", 1, ["had to restart its proxy on app-0"]),
    ],
)
def test_a_restart_does_not_hide_a_halt(events, kill_count, halts):
    assert log_of(events, kill_count).halts() == halts


def test_a_killed_server_serves_only_after_its_restart():
    before = "app-0 start, app-0 serving"

    assert not log_of(before, kill_count=1).is_serving()
    assert not log_of(f"{before}, app-0 start", kill_count=1).is_serving()
    assert log_of(f"{before}, {before}", kill_count=1).is_serving()


# -- reading back ----------------------------------------------------------------------------------


class DictClient(dict):
    """A client that keeps its writes in memory."""

    write = dict.__setitem__

    def read(self, keys):
        return [self.get(key) for key in keys]


@pytest.fixture
def client():
    return DictClient()


@pytest.fixture
def finished_load(client, monkeypatch):
    """Return a load that has made a few writes in virtual time."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + seconds)
    monkeypatch.setattr(load, "time", clock)
    finished = load.Load("store", [client])
    finished.start(1)
    finished.tally()
    return finished


def test_intact_writes_of_all_sizes_pass(finished_load, client):
    assert finished_load.read_back(60) == []
    assert set(map(len, client.values())) == {*load.SIZES_BYTES, load.LARGE_BYTES}


def test_a_missing_write_and_a_changed_write_are_lost(finished_load, client):
    del client["store/1/5000"]
    client["store/2/100"] = "other"

    assert finished_load.read_back(60) == ["lost 2 acknowledged writes, such as store/1/5000"]


def test_writes_that_cannot_be_read_have_not_passed(finished_load, client):
    def time_out(_keys):
        raise TimeoutError

    client.read = time_out

    assert finished_load.read_back(60) == [f"did not return {len(client)} writes of store in 60 s"]


# -- the rows and the command line -----------------------------------------------------------------


@pytest.mark.parametrize("name", sorted(ROWS.keys() - {"plain"}))
def test_no_other_row_is_in_force_in_plain_surroundings(name):
    facts = {
        "kernel": os.uname().release,
        "sync_seconds": 0.002,
        "round_trip_seconds": 0.0001,
        "ipv4_mtu": 1500,
        "cpu.cfs_quota_us": -1,
        "memory.limit_in_bytes": None,
        "is_root_read_only": False,
        "has_user_name": True,
        "has_home": True,
        "locale": "C.UTF-8",
        "paths": ["/srv/venv", "/srv", "/srv/app-0"],
        "requirements": ["click>=8.1.0"],
        "versions": {"click": "8.3.0"},
    }

    assert not ROWS[name].is_in_force(facts)


def test_the_program_is_not_rewritten_while_a_replica_may_be_reading_it(tmp_path):
    program = tmp_path / "app" / "__main__.py"

    def mark_program(name, _arguments):
        with program.open("a") as file:
            file.write(f"# {name}\n")
        return [sys.executable, "-c", ""]

    hosts = SimpleNamespace(command=mark_program)
    with ExitStack() as cleanup:
        start_replicas(Deployment(tmp_path, hosts, cleanup, tmp_path, tmp_path, dict(os.environ)))

    assert program.read_text().endswith("# app-0\n# app-1\n# app-2\n")


def test_the_nameless_user_can_read_but_not_write_in_a_private_folder(tmp_path):
    """Python and the checkout often lie in root's home."""
    if skip_reason := ReadOnly().why_unavailable():
        pytest.skip(skip_reason)
    tmp_path.chmod(0o700)
    library = tmp_path / "library"
    library.write_text("original")
    command = [*ReadOnly.AS_USER, "sh", "-c", 'cat "$0"; echo changed >"$0"', library]

    result = subprocess.run(command, capture_output=True, text=True, check=False)

    assert result.stdout == "original"
    assert library.read_text() == "original"


def test_an_unknown_revision_is_refused():
    result = CliRunner().invoke(main, ["--old", "no-such-commit"])

    assert result.exit_code == 2
    assert "git knows no commit 'no-such-commit'" in result.output
