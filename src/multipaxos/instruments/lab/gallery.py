"""Load the web UI's example scenarios: simulation scripts with captions and a quiz question."""

import re
from dataclasses import asdict, dataclass
from functools import cache
from importlib.resources import files
from itertools import takewhile

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.simulation.scenario import extract_script

FIELD_BY_HEADING = {"Why": "why", "Look at": "look", "Question": "question", "Answer": "answer"}
"""Maps each heading in a scenario's opening comment to a field of :class:`GalleryScenario`."""
NUMBER_PREFIX = re.compile(r"0*(\d+\w?)_")
QUOTED_NAME_LENGTH_MAX = 60


class UnknownScenarioError(MultipaxosError, ValueError):
    """There is no scenario of that name; the message says which there are."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GalleryScenario:
    """
    A scenario with its narration.

    *name* is its file name, which starts with *number*. *title*, *why*, *look* (what to look at),
    *question* and *answer* come from the comment at the top. *script* includes the captions.
    """

    name: str
    number: str
    title: str
    why: str
    look: str
    question: str
    answer: str
    script: str

    def to_json(self) -> dict[str, str]:
        """Return the scenario as JSON data, without its script."""
        return {name: text for name, text in asdict(self).items() if name != "script"}


@cache
def scenarios() -> tuple[GalleryScenario, ...]:
    """Return all scenarios, in the order of their numbers."""
    folder = files("multipaxos.instruments").joinpath("scenarios")
    paths = sorted(
        (path for path in folder.iterdir() if path.name.endswith(".txt")),
        key=lambda path: path.name,
    )
    return tuple(
        parse_scenario(path.name.removesuffix(".txt"), path.read_text(encoding="utf-8"))
        for path in paths
    )


def find_scenario(name: str) -> GalleryScenario:
    """Return the scenario called *name*. Raises UnknownScenarioError."""
    for scenario in scenarios():
        if scenario.name == name:
            return scenario
    names = ", ".join(scenario.name for scenario in scenarios())
    raise UnknownScenarioError(
        f"there is no scenario {name[:QUOTED_NAME_LENGTH_MAX]!r}; these are: {names}"
    )


def parse_scenario(name: str, text: str) -> GalleryScenario:
    """Parse the *text* of the scenario file *name*."""
    script = extract_script(text)
    header_lines = takewhile(lambda line: line.startswith("#"), script.splitlines())
    sections = dict.fromkeys(("title", *FIELD_BY_HEADING.values()), "")
    section = "title"
    for line in header_lines:
        content = line.lstrip("#").strip()
        heading, colon, rest = content.partition(":")
        if colon and heading in FIELD_BY_HEADING:
            section = FIELD_BY_HEADING[heading]
            content = rest.strip()
        sections[section] = f"{sections[section]} {content}".strip()
    sections["title"] = sections["title"].rstrip(".")
    prefix = NUMBER_PREFIX.match(name)
    number = prefix[1] if prefix else ""
    return GalleryScenario(name=name, number=number, script=script, **sections)
