"""
Put the manual into the exported lab, and link them with each other: the last step of ``make docs``.

The lab is the web UI that visualizes Paxos runs, and the story is its guided introduction. Before
this step, the lab is in ``build/site``, and the manual in ``build/manual/site``.
"""

import re
import shutil
from pathlib import Path

from tools.site.paths import ROOT

BUILD = ROOT / "build"
SITE = BUILD / "site"
MANUAL = BUILD / "manual/site"

TO_THE_MANUAL = '<link rel="help" href="{root}manual/index.html">\n'
"""The lab's pages show a link to what this element names."""

TO_THE_LAB = """\
<nav class="pages" aria-label="Pages"><a href="{root}index.html">Story</a>
<a href="{root}lab.html">Lab</a> <a href="{root}lab.html#panel=practice">Exercises</a>
<a href="{root}manual/index.html" aria-current="page">Manual</a></nav>
"""

ON_THE_SITE = {"http://127.0.0.1:7800/story": "index.html", "http://127.0.0.1:7800/lab": "lab.html"}
"""Maps the manual's links to a locally running lab to the equivalent pages of the site."""
TO_A_RUN = re.compile(r'href="http://127\.0\.0\.1:7800/lab#scenario=(\w+)&(?:amp;)?')


def main() -> None:
    """Merge the two sites, and print where the result is."""
    shutil.rmtree(SITE / "manual", ignore_errors=True)
    shutil.copytree(MANUAL, SITE / "manual")
    shutil.copy(MANUAL / "404.html", SITE)  # Most hosts look for it only at the top.
    for page in [*SITE.glob("**/*.html")]:
        root = "../" * (len(page.relative_to(SITE).parts) - 1)
        if page.name == "404.html":
            continue
        if SITE / "manual" in page.parents:
            insert(page, TO_THE_LAB.format(root=root), behind="</header>")
            link_to_the_site(page, root)
        else:
            insert(page, TO_THE_MANUAL.format(root=root), behind='<meta charset="utf-8">\n')
    print(f"open {SITE / 'index.html'}, or hand out {SITE} with any web server")
    print(f"the manual begins at {SITE / 'manual/index.html'}")


def link_to_the_site(path: Path, root: str) -> None:
    """Point the links of the page at *path* to the story and the lab of the site at *root*."""
    text = path.read_text(encoding="utf-8")
    # A run's own page contains the whole lab. Unlike lab.html, it needs no web server.
    text = TO_A_RUN.sub(rf'href="{root}runs/\1.html#', text)
    for local, page in ON_THE_SITE.items():
        text = text.replace(f'href="{local}#', f'href="{root}{page}#')
    path.write_text(text, encoding="utf-8")


def insert(path: Path, text: str, *, behind: str) -> None:
    """Insert *text* into the file at *path*, after the first occurrence of *behind*."""
    before, found, after = path.read_text(encoding="utf-8").partition(behind)
    if not found:
        raise SystemExit(f"{path} has no {behind.strip()}")
    path.write_text(f"{before}{found}{text}{after}", encoding="utf-8")


if __name__ == "__main__":
    main()
