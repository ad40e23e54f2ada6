"""
Export the lab as a static site that works under any path, and offline.

``index.html`` holds all chapters of the story, precomputed. ``runs`` has a lab page for each of its
runs, and each scenario. ``lab.html`` opens links to other runs. With Python for the browser,
pictures and runs can be changed as in the served lab; without it, or from a disk, they cannot.
"""

from collections.abc import Iterator
from pathlib import Path

from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.html_bundle import render_page
from multipaxos.instruments.lab.run_json import script_run_to_json
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.instruments.lab.story import chapter_parser
from multipaxos.instruments.lab.story.chapter_json import load_chapter_json

LAB_PAGE = "lab.html"


def write_site(directory: Path, *, worker: str = "") -> int:
    """
    Write the pages into *directory*, and return their number. Raises OSError.

    *worker* is the relative path of the Python worker, or empty if there is none.
    """
    runs = directory / "runs"
    runs.mkdir(parents=True, exist_ok=True)
    count = 0
    for name, page in _render_pages(worker):
        (directory / name).write_text(page, encoding="utf-8")
        count += 1
    return count


def _render_pages(worker: str) -> Iterator[tuple[str, str]]:
    chapters = [load_chapter_json(chapter.number) for chapter in chapter_parser.chapters()]
    yield (
        "index.html",
        render_page(
            chapters, "story.html", element_id="story", site_meta_tags=_meta_tags(worker, "")
        ),
    )
    yield (
        LAB_PAGE,
        render_page(
            script_run_to_json(run_script(scenarios()[0].script)),
            site_meta_tags=_meta_tags(worker, ""),
        ),
    )
    for chapter in chapters:
        for index, script in enumerate(chapter["runs"]):
            page = render_page(
                script_run_to_json(run_script(script)), site_meta_tags=_meta_tags(worker, "../")
            )
            yield f"runs/{chapter['number']}-{index}.html", page
    for scenario in scenarios():
        run = script_run_to_json(run_script(scenario.script)) | {"scenario": scenario.to_json()}
        yield (
            f"runs/{scenario.name}.html",
            render_page(run, site_meta_tags=_meta_tags(worker, "../")),
        )


def _meta_tags(worker: str, root: str) -> str:
    """Return the elements that tell a page where the site and its Python are, from *root*."""
    site = f'<meta name="site" content="{root}">\n'
    return f'{site}<meta name="worker" content="{root}{worker}">\n' if worker else site
