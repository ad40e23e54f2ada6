"""Save the progress and failures of a campaign, so that it can resume."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec

from multipaxos.cli.framework.entry_point import BadInputError, report_write_errors
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan, RunReport
from multipaxos.instruments.simulation.campaigns.dask_cluster import installed_version
from multipaxos.instruments.simulation.campaigns.guided_search import GuidedSearch
from multipaxos.system.files import atomic_file

PROGRESS_FILE = "campaign.json"


class Progress(msgspec.Struct):
    """The content of a campaign's file."""

    version: str
    seed: int | None
    options: str
    done: int
    """The number of runs that are finished."""
    found: int
    """How many of those runs have found a failure."""
    search: dict[str, Any]
    """The rare states that the runs have reached, which guide the choice of further runs."""


class CampaignFolder:
    """A campaign's *folder*: one file with its *progress*, and one for each failed run."""

    def __init__(self, folder: Path) -> None:
        """Load the campaign in *folder*, if there is one."""
        self.folder = folder
        path = folder / PROGRESS_FILE
        self.progress = Progress(
            version=installed_version(),
            seed=None,
            options="",
            done=0,
            found=0,
            search=GuidedSearch().to_json(),
        )
        try:
            folder.mkdir(parents=True, exist_ok=True)
            if path.exists():
                self.progress = msgspec.json.decode(path.read_bytes(), type=Progress)
            self.search = GuidedSearch.from_json(self.progress.search)
        except OSError as error:
            raise BadInputError(f"{folder} cannot be used: {error.strerror}.") from error
        except msgspec.ValidationError as error:
            raise BadInputError(f"{path} is not from a campaign: name another folder.") from error
        except (KeyError, TypeError, ValueError, msgspec.DecodeError) as error:
            raise BadInputError(f"{path} is damaged: name another folder.") from error
        if (version := self.progress.version) != installed_version():
            raise BadInputError(
                f"The campaign in {folder} was started by multipaxos {version}, but this is "
                f"{installed_version()}, where a seed may give another run. Name another folder."
            )

    def begin(self, plan: CampaignPlan) -> None:
        """Resume with *plan*; refuse one whose runs would differ from those already done."""
        options = _plan_fingerprint(plan)
        if self.progress.options not in ("", options):
            raise BadInputError(
                f"The campaign in {self.folder} has other options: repeat them, or name another "
                "folder."
            )
        self.progress.seed = plan.seed
        self.progress.options = options
        self._save_progress()

    def record_run(self, report: RunReport) -> None:
        """Record a finished run, and its failure if it failed."""
        if report.failed:
            self.progress.found += 1
            failure = report.exception_traceback
            if report.violation is not None:
                failure = str(report.violation)
            name = f"run-{report.run.number + 1}.txt"
            self._write_file(name, f"{report.run.plan.command_line()}\n\n{failure}\n")
        self.progress.done = report.run.number + 1
        self._save_progress()

    def _save_progress(self) -> None:
        self.progress.search = self.search.to_json()
        text = json.dumps(msgspec.structs.asdict(self.progress), indent=1)
        self._write_file(PROGRESS_FILE, text + "\n")

    def _write_file(self, name: str, text: str) -> None:
        # An interrupted write must leave the old file intact.
        with (
            report_write_errors(self.folder / name),
            atomic_file(self.folder / name, mode=0o666) as file,
        ):
            file.write(text.encode())


def _plan_fingerprint(plan: CampaignPlan) -> str:
    """Return everything that the runs of *plan* depend on, except their number."""
    # `settled` is the set of fields that the user has fixed. Sort it, as a set's order varies.
    normalized = replace(plan, runs=0, settled=frozenset())
    return f"{normalized} {sorted(plan.settled)}"
