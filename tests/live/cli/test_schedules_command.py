"""``multipaxos schedules`` lists schedules, and with ``--check`` fails if one needs attention."""

import json
import re
import time
from datetime import datetime

import pytest
from click.testing import CliRunner
from tests.live.cli.test_lock_command import config_path, store
from tests.live.join_harness import poll_until

from multipaxos.cli import main
from multipaxos.recipes import Schedule

__all__ = ["config_path", "store"]

pytestmark = pytest.mark.live


@pytest.fixture
def run_cli(config_path):
    return lambda *arguments: CliRunner().invoke(main, [*arguments, f"--config={config_path}"])


def row_cells(result):
    """Return the cells of the table's only row."""
    _, row = result.stdout.partition("The check has failed")[0].splitlines()
    return re.split(r"  +", row)


def test_a_failed_run_shows_the_first_line_of_its_error_as_text(store, run_cli):
    schedule = Schedule(store, key="failing[1]", every_seconds=0.05, name="host")

    def job(_due, _token):
        schedule.stop()
        raise OSError("\x1b[2J[red]né\udcff\nsecond line")

    schedule.start(job)
    poll_until(lambda: "raised" in (schedule.last_run() or ()))

    listing = run_cli("schedules", "failing[1]")
    checked = run_cli("schedules", "failing[1]", "--check", "--json")

    assert (listing.exit_code, checked.exit_code) == (0, 1)
    assert row_cells(listing)[:3] == ["failing[1]", "every 0.05 s", "UTC"]
    assert row_cells(listing)[-1] == r"raised OSError: \x1b[2J[red]né\udcff"
    (entry,) = json.loads(checked.stdout)["schedules"]
    assert (entry["last_run"]["name"], entry["last_run"]["seconds"] >= 0) == ("host", True)


def test_a_schedule_that_has_never_run_is_shown_and_can_be_removed(store, run_cli):
    """Unrelated keys that happen to end in ``#last`` must not be listed."""
    store.set_many({"new/a#last": "7", "new/b#last": b"\xff"})
    store.call("RPUSH", "new/c#last", "x")
    schedule = Schedule(store, key="new/job", cron="0 0 29 2 *", zone="Asia/Tokyo")
    schedule.start(print)
    poll_until(lambda: store.get("new/job#last"))
    schedule.stop()

    listing = run_cli("schedules", "new/", "--check")
    run_cli("delete", "new/job#last")

    _, cron, zone, next_due, last_run, *_ = row_cells(listing)
    assert datetime.fromisoformat(next_due).utctimetuple()[1:4] == (2, 28, 15)
    assert datetime.fromisoformat(next_due).tzinfo is not None
    assert (listing.exit_code, cron, zone, last_run) == (0, "0 0 29 2 *", "Asia/Tokyo", "never")
    assert run_cli("schedules", "new/").stdout == "there are no schedules with this prefix\n"


@pytest.mark.parametrize(
    "outcome, is_locked, due_in, code, expected_text",
    [
        ("done", False, None, 1, "unknown unknown unknown due"),
        ("raised", False, None, 1, "raised an unknown error"),
        ("running", False, 3600, 1, "died"),
        ("running", True, 3600, 0, "running"),
        ("running", True, -70, 1, "(overdue)"),
        ("done", False, -70, 1, "(overdue)"),
    ],
)
def test_the_check_finds_failed_and_overdue_runs(
    store, run_cli, *, outcome, is_locked, due_in, code, expected_text
):
    """Release 0.11.0 stores no next due time."""
    record = {"due": 1000, "name": "host", "attempt": 1, "outcome": outcome}
    if due_in is not None:
        record["next_due"] = int(1000 * (time.time() + due_in))
    store.delete("old#running")
    store.set("old#last", json.dumps(record))
    if is_locked:
        store.set("old#running", "held")

    listing = run_cli("schedules", "old", "--check")

    assert listing.exit_code == code
    assert expected_text in " ".join(row_cells(listing))


@pytest.mark.usefixtures("store")
def test_the_check_fails_if_no_schedule_matches(run_cli):
    checked = run_cli("schedules", "misspelt", "--check")

    assert checked.exit_code == 1
    assert "no schedule's key starts with 'misspelt'" in checked.output
