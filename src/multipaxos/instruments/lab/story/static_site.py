"""
Export the lab as a static site that works under any path, and offline.

``index.html`` holds all chapters of the story, precomputed. ``runs`` has a page for each of its
simulation runs, and for each example scenario. ``lab.html`` opens URLs of other runs. Readers can
change a run only if the site has the Pyodide worker and is served over HTTP.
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
    root_tags = _meta_tags(worker, "")
    subfolder_tags = _meta_tags(worker, "../")
    story_page = render_page(chapters, "story.html", element_id="story", site_meta_tags=root_tags)
    yield "index.html", story_page
    first_run = script_run_to_json(run_script(scenarios()[0].script))
    yield LAB_PAGE, render_page(first_run, site_meta_tags=root_tags)
    for chapter in chapters:
        for index, script in enumerate(chapter["runs"]):
            run = script_run_to_json(run_script(script))
            page = render_page(run, site_meta_tags=subfolder_tags)
            yield f"runs/{chapter['number']}-{index}.html", page
    for scenario in scenarios():
        run = script_run_to_json(run_script(scenario.script)) | {"scenario": scenario.to_json()}
        yield f"runs/{scenario.name}.html", render_page(run, site_meta_tags=subfolder_tags)


def _meta_tags(worker: str, root: str) -> str:
    """Return the tags that locate the site's *root* and its *worker*, relative to a page."""
    tags = f'<meta name="site" content="{root}">\n'
    if worker:
        tags += f'<meta name="worker" content="{root}{worker}">\n'
    return tags
