"""``multipaxos simulate --keep``: a campaign that goes on where it stopped."""

import json
import shlex
from pathlib import Path

from click.testing import CliRunner, Result

from multipaxos.cli import main

SHORT = ("--seconds", "2", "--faults", "calm", "--jobs", "1")


def campaign(folder: Path, runs: int, *more: str) -> Result:
    """Play a campaign of short runs that is kept in *folder*."""
    arguments = ["simulate", "--keep", str(folder), "--runs", str(runs), *SHORT, *more]
    return CliRunner().invoke(main, arguments)


def test_a_campaign_resumes_where_it_stopped(tmp_path: Path) -> None:
    """With the seed that it had, and only the runs that are left."""
    first = campaign(tmp_path / "night", 2)
    second = campaign(tmp_path / "night", 5)

    assert (first.exit_code, second.exit_code) == (0, 0)
    assert first.output.split(":")[0] == second.output.split(":")[0]
    assert "2 of them are already done" in second.output
    assert "No invariant broke in 5 of 5 runs." in second.output
    kept = json.loads((tmp_path / "night" / "campaign.json").read_text())
    assert (kept["done"], kept["found"]) == (5, 0)


def test_each_finding_is_kept_with_the_command_that_repeats_it(tmp_path: Path) -> None:
    """And the campaign goes on past it."""
    result = campaign(tmp_path, 3, "--bug", "saved-after-sent", "--seed", "1")

    assert result.exit_code == 1
    assert "3 of 3 runs failed." in result.output
    command, _, said = (tmp_path / "run-2.txt").read_text().partition("\n\n")
    assert said.startswith("I8 SavedBeforeSent")
    again = CliRunner().invoke(main, shlex.split(command)[1:])
    assert "I8 SavedBeforeSent was broken" in again.output


def test_a_folder_of_another_campaign_is_refused(tmp_path: Path) -> None:
    """Its runs would be others than those that are done."""
    campaign(tmp_path, 1)
    kept = tmp_path / "campaign.json"
    good = kept.read_text()

    assert "has other options" in campaign(tmp_path, 2, "--master").output

    kept.write_text(kept.read_text().replace('"version": "', '"version": "0.'))
    assert "a seed may give another run" in campaign(tmp_path, 2).output
    kept.write_text(json.dumps(json.loads(good) | {"search": {}}))
    assert "is damaged" in campaign(tmp_path, 2).output
    kept.write_text("[]")
    assert "is not from a campaign" in campaign(tmp_path, 2).output
    kept.write_text("{")
    assert "is damaged" in campaign(tmp_path, 2).output


def test_keep_requires_runs(tmp_path: Path) -> None:
    """A single run has nothing to resume."""
    result = CliRunner().invoke(main, ["simulate", "--keep", str(tmp_path)])

    assert result.exit_code == 2
    assert "give --runs, too" in result.output
