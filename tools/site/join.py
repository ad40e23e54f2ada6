"""
Put the manual into the exported lab, and link them with each other: the last step of ``make site``.

Both are sites of their own before that: ``build/site``, and ``build/manual/site``.
"""

import shutil
from pathlib import Path

BUILD = Path(__file__).resolve().parents[2] / "build"
SITE, MANUAL = BUILD / "site", BUILD / "manual/site"

TO_THE_MANUAL = '<link rel="help" href="manual/index.html">\n'
"""The lab's pages show a link to what this element names."""

TO_THE_LAB = """\
<p><a href="../index.html"><strong>The secret life of Paxos</strong></a>: a story that anybody can
follow, and <a href="../lab.html">the lab</a>, in your browser.</p>
"""


def main() -> None:
    """Join them, and say where the site is."""
    shutil.rmtree(SITE / "manual", ignore_errors=True)
    shutil.copytree(MANUAL, SITE / "manual")
    shutil.copy(MANUAL / "404.html", SITE)  # Most hosts look for it only at the top.
    insert(SITE / "manual/index.html", TO_THE_LAB, behind="</h1>")
    for name in ("index.html", "lab.html"):
        insert(SITE / name, TO_THE_MANUAL, behind='<meta charset="utf-8">\n')
    print(f"open {SITE / 'index.html'}, or hand out {SITE} with any web server")


def insert(path: Path, text: str, *, behind: str) -> None:
    """Write *text* into the file at *path*, *behind* the first such words."""
    before, found, after = path.read_text(encoding="utf-8").partition(behind)
    if not found:
        raise SystemExit(f"{path} has no {behind.strip()}")
    path.write_text(f"{before}{found}{text}{after}", encoding="utf-8")


if __name__ == "__main__":
    main()
