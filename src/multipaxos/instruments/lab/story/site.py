"""
Export the lab as a static site that works under any path, and offline.

``index.html`` holds all chapters of the story, precomputed. ``runs`` has a lab page for each of its
runs, and each scenario. ``lab.html`` opens links to other runs. With Python for the browser,
pictures and runs can be changed as in the served lab; without it, or from a disk, they cannot.
"""

from collections.abc import Iterator
from pathlib import Path

from multipaxos.instruments.lab.export import page_of
from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.play import play
from multipaxos.instruments.lab.run import run_of
from multipaxos.instruments.lab.story import reading
from multipaxos.instruments.lab.story.telling import told

LAB = "lab.html"


def write_site(directory: Path, *, worker: str = "") -> int:
    """
    Write the pages into *directory*, and return their number. Raises OSError.

    *worker* is the relative path of the Python worker, or empty if there is none.
    """
    runs = directory / "runs"
    runs.mkdir(parents=True, exist_ok=True)
    count = 0
    for name, page in _pages(worker):
        (directory / name).write_text(page, encoding="utf-8")
        count += 1
    return count


def _pages(worker: str) -> Iterator[tuple[str, str]]:
    chapters = [told(chapter.number) for chapter in reading.chapters()]
    yield "index.html", page_of(chapters, "story.html", holds="story", site=_elements(worker, ""))
    yield LAB, page_of(run_of(play(scenarios()[0].script)), site=_elements(worker, ""))
    for chapter in chapters:
        for place, script in enumerate(chapter["runs"]):
            page = page_of(run_of(play(script)), site=_elements(worker, "../"))
            yield f"runs/{chapter['number']}-{place}.html", page
    for story in scenarios():
        run = run_of(play(story.script)) | {"scenario": story.plain()}
        yield f"runs/{story.name}.html", page_of(run, site=_elements(worker, "../"))


def _elements(worker: str, root: str) -> str:
    """Return the elements that tell a page where the site and its Python are, from *root*."""
    site = f'<meta name="site" content="{root}">\n'
    return f'{site}<meta name="worker" content="{root}{worker}">\n' if worker else site
