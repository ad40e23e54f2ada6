"""
Export the lab as a static site that works under any path, and offline.

``index.html`` holds all chapters of the story, precomputed. ``runs`` has a lab page for each run,
which "Take the wheel" opens. ``lab.html`` opens links to other runs. With Python for the browser,
runs can be changed as in the served lab; without it, or from a disk, they are read-only.
"""

from collections.abc import Iterator
from pathlib import Path

from multipaxos.instruments.lab.export import data_of, frame
from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.play import play
from multipaxos.instruments.lab.run import run_of
from multipaxos.instruments.lab.story.telling import titles, told

LAB = "lab.html"


def write_site(directory: Path, *, wheel: str = "") -> int:
    """
    Write the pages into *directory*, and return their number. Raises OSError.

    *wheel* is the relative path of the Python worker, or empty if there is none.
    """
    runs = directory / "runs"
    runs.mkdir(parents=True, exist_ok=True)
    count = 0
    for name, page in _pages(wheel):
        (directory / name).write_text(page, encoding="utf-8")
        count += 1
    return count


def _pages(wheel: str) -> Iterator[tuple[str, str]]:
    chapters = [told(number) for number in range(1, len(titles()) + 1)]
    before, after = frame("story.html", holds="story", wheel=_element(wheel, ""))
    before = before.replace('data-lab="lab"', f'data-lab="{LAB}"')
    yield "index.html", f"{before}{data_of(chapters)}{after}"
    before, after = frame(wheel=_element(wheel, ""))
    yield LAB, f"{before}{data_of(run_of(play(scenarios()[0].script)))}{after}"
    before, after = frame(wheel=_element(wheel, "../"))
    for chapter in chapters:
        for place, script in enumerate(chapter["runs"]):
            run = data_of(run_of(play(script)))
            yield f"runs/{chapter['number']}-{place}.html", f"{before}{run}{after}"


def _element(wheel: str, root: str) -> str:
    """Return the element that tells a page where Python and the lab are; *root* leads there."""
    if not wheel:
        return ""
    return f'<meta name="wheel" content="{root}{wheel}" data-lab="{root}{LAB}">\n'
