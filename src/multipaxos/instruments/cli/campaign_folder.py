"""Save the progress and the findings of a long campaign in a folder."""

import json
from dataclasses import replace
from pathlib import Path

from multipaxos.cli.entry import BadInputError, writing
from multipaxos.instruments.simulation.campaigns.campaign import CampaignPlan, RunReport
from multipaxos.instruments.simulation.campaigns.dask_cluster import installed_version
from multipaxos.instruments.simulation.campaigns.search import Search

PROGRESS = "campaign.json"


class CampaignFolder:
    """
    A campaign's *folder*: one file with its progress, and one for each failed run.

    State: the campaign's *seed*, None
    until it has one; the number of runs *done*; how many of them *failed*; the *search*, with the
    situations they reached.
    """

    def __init__(self, folder: Path) -> None:
        """Load the campaign in *folder*, if there is one."""
        self.folder = folder
        self.seed: int | None = None
        self.done = 0
        self.found = 0
        self.search = Search()
        self._options = ""
        path = folder / PROGRESS
        try:
            folder.mkdir(parents=True, exist_ok=True)
            content = json.loads(path.read_text(encoding="utf-8")) if path.exists() else None
        except OSError as error:
            raise BadInputError(f"{folder} cannot be used: {error.strerror}.") from error
        except ValueError as error:
            raise BadInputError(f"{path} is damaged: name another folder.") from error
        if content is not None:
            self._take(content, path)

    def begin(self, plan: CampaignPlan) -> None:
        """Resume with *plan*; refuse one whose runs would differ from those already done."""
        options = _options_of(plan)
        if self._options not in ("", options):
            raise BadInputError(
                f"The campaign in {self.folder} has other options: repeat them, or name another "
                "folder."
            )
        self.seed, self._options = plan.seed, options
        self._write()

    def note(self, report: RunReport) -> None:
        """Save that one more run is done, and what it found."""
        if report.failed:
            self.found += 1
            said = str(report.violation) if report.violation is not None else report.fault
            name = f"run-{report.run.number + 1}.txt"
            self._save(name, f"{report.run.plan.command_line()}\n\n{said}\n")
        self.done = report.run.number + 1
        self._write()

    def _take(self, content: object, path: Path) -> None:
        match content:
            case {
                "version": str(version),
                "seed": int(seed),
                "options": str(options),
                "done": int(done),
                "found": int(found),
                "search": dict(search),
            }:
                self.seed, self._options, self.done, self.found = seed, options, done, found
                try:
                    self.search = Search.from_json(search)
                except (KeyError, TypeError, ValueError) as error:
                    raise BadInputError(f"{path} is damaged: name another folder.") from error
            case _:
                raise BadInputError(f"{path} is not from a campaign: name another folder.")
        if version != installed_version():
            raise BadInputError(
                f"The campaign in {self.folder} was started by multipaxos {version}, but this is "
                f"{installed_version()}, where a seed may give another run. Name another folder."
            )

    def _write(self) -> None:
        content = {
            "version": installed_version(),
            "seed": self.seed,
            "options": self._options,
            "done": self.done,
            "found": self.found,
            "search": self.search.to_json(),
        }
        self._save(PROGRESS, json.dumps(content, indent=1) + "\n")

    def _save(self, name: str, text: str) -> None:
        # An interrupted write must leave the old file intact.
        new = self.folder / f"{name}.new"
        with writing(self.folder / name):
            new.write_text(text, encoding="utf-8")
            new.replace(self.folder / name)


def _options_of(plan: CampaignPlan) -> str:
    """Return everything that the runs of *plan* depend on, except their number."""
    same = replace(plan, runs=0, settled=frozenset())
    return f"{same} {sorted(plan.settled)}"
