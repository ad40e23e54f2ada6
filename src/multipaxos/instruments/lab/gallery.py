"""The gallery: the scenarios of the package, each a story with captions and a question."""

import re
from dataclasses import asdict, dataclass
from functools import cache
from importlib.resources import files
from itertools import takewhile

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.simulation.scenario import script_in

PARTS = {"Why": "why", "Look at": "look", "Question": "question", "Answer": "answer"}
"""The word that begins each part of a scenario's comment, and its field in a story."""
NUMBER = re.compile(r"0*(\d+\w?)_")
SHOWN_MAX = 60


class UnknownScenarioError(MultipaxosError, ValueError):
    """There is no scenario of that name; the message says which there are."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Story:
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

    def plain(self) -> dict[str, str]:
        """Return the story as JSON data, without its script."""
        return {name: text for name, text in asdict(self).items() if name != "script"}


@cache
def scenarios() -> tuple[Story, ...]:
    """Return all stories, in the order of their numbers."""
    folder = files("multipaxos.instruments").joinpath("scenarios")
    found = sorted((f for f in folder.iterdir() if f.name.endswith(".txt")), key=lambda f: f.name)
    return tuple(
        story_of(f.name.removesuffix(".txt"), f.read_text(encoding="utf-8")) for f in found
    )


def find(name: str) -> Story:
    """Return the story called *name*. Raises UnknownScenarioError."""
    for story in scenarios():
        if story.name == name:
            return story
    names = ", ".join(story.name for story in scenarios())
    raise UnknownScenarioError(f"there is no scenario {name[:SHOWN_MAX]!r}; these are: {names}")


def story_of(name: str, text: str) -> Story:
    """Return the story in the *text* of a scenario file, called *name*."""
    script = script_in(text)
    top = takewhile(lambda line: line.startswith("#"), script.splitlines())
    parts, part = dict.fromkeys(("title", *PARTS.values()), ""), "title"
    for line in top:
        said = line.lstrip("#").strip()
        word, colon, rest = said.partition(":")
        if colon and word in PARTS:
            part, said = PARTS[word], rest.strip()
        parts[part] = f"{parts[part]} {said}".strip()
    parts["title"] = parts["title"].rstrip(".")
    number = NUMBER.match(name)
    return Story(name=name, number=number[1] if number else "", script=script, **parts)
