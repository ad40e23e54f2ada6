"""
Build the manual as a static site: the first step of ``make docs``.

The documents are written for people who read them in the repository. This copies them to
``build/manual``, makes the menu from the tables in docs/README.md, adds the long lists and the API
reference, and runs the site generator Zensical. A broken link is an error.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tools.site import api
from tools.site.generated import list_pages
from tools.site.paths import ROOT

HERE = Path(__file__).parent
BUILD = ROOT / "build/manual"
STYLESHEET = ROOT / "src/multipaxos/instruments/lab/static/look.css"

OTHERS = {
    "Contributors": {"Contributing": "CONTRIBUTING.md", "Tools": "tools/README.md"},
}
"""Pages that end a group of the menu, unless docs/README.md lists them."""
LANGUAGES = {"py": "python", "yml": "yaml", "json": "json", "toml": "toml", "txt": "text"}
"""The language of each kind of source file that a page may link to, by its suffix."""
SOURCE_LINK = re.compile(rf"(?<=\]\()[\w./-]+\.(?:{'|'.join(LANGUAGES)})(?=\))")
"""The target of a link to a source file. The site shows each such file as a page."""


def main() -> int:
    """Build the site."""
    shutil.rmtree(BUILD, ignore_errors=True)
    source = BUILD / "source"
    lists = list_pages()
    reference = api.reference()
    for name, text in (documents() | lists | reference.pages).items():
        write_file(source / name, as_site(text))
        for link in SOURCE_LINK.findall(text):
            linked = ((ROOT / name).parent / link).resolve().relative_to(ROOT)
            write_file(source / f"{linked}.md", as_page(linked))
    shutil.copytree(ROOT / "docs/pictures", source / "docs/pictures")
    for name in ("iframe-worker.js", "site.css"):
        write_file(source / "assets" / name, (HERE / name).read_text("utf-8"))
    write_file(source / "assets/look.css", css_variables())
    menu = as_toml([*manual_menu(), {"Lists": list(lists)}, {"API reference": reference.menu}])
    settings = (HERE / "zensical.toml").read_text(encoding="utf-8")
    write_file(
        BUILD / "zensical.toml", settings.replace("[project]\n", f"[project]\nnav = {menu}\n", 1)
    )

    zensical = Path(sys.executable).with_name("zensical")
    built = subprocess.run([zensical, "build", "--strict"], cwd=BUILD, check=False)  # noqa: S603
    if built.returncode == 0:
        # Zensical's own page works only at the root of a host.
        shutil.copy(HERE / "404.html", BUILD / "site")
    return built.returncode


def documents() -> dict[str, str]:
    """Return the text of each checked-in page by its path."""
    folders = "example", "example/store", "spec", "benchmarks", "tools", "tools/celery"
    paths = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")]
    paths += [ROOT / folder / "README.md" for folder in folders]
    return {path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8") for path in paths}


def write_file(path: Path, text: str) -> None:
    """Write *text* to *path*, creating any missing directories."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def css_variables() -> str:
    """Return the font and colour variables of the lab (our web UI), without its other CSS."""
    css = STYLESHEET.read_text("utf-8")
    root_rule = re.search(r"^:root \{.*?^\}\n", css, flags=re.MULTILINE | re.DOTALL)
    assert root_rule is not None, "look.css defines its variables in :root"
    return root_rule[0]


def as_page(name: Path) -> str:
    """Return a page that shows the source file *name*, and that the search leaves out."""
    code = (ROOT / name).read_text(encoding="utf-8")
    language = LANGUAGES[name.suffix[1:]]
    return f"---\nsearch:\n  exclude: true\n---\n\n# `{name}`\n\n`````{language}\n{code}`````\n"


def as_site(text: str) -> str:
    """Return a document in the site's Markdown."""
    text = SOURCE_LINK.sub(r"\g<0>.md", text)
    # Whatever follows a code fence's language is only for the tests.
    text = re.sub(r"^(\s*```+\w+) .*$", r"\1", text, flags=re.MULTILINE)
    # The site's own switch chooses between light and dark, not only the system.
    text = re.sub(
        r'<picture>\s*<source [^>]*srcset="(.+?)">\s*<img alt="(.+?)" src="(.+?)">\s*</picture>',
        r"![\2](\3#only-light)![\2](\1#only-dark)",
        text,
    )
    # A nested list must be indented by four spaces.
    text = re.sub(r"^ {2,3}(?=- )", "    ", text, flags=re.MULTILINE)
    # In a table, GitHub wants a bar in code to be escaped; here the backslash would be seen.
    return re.sub(r"`[^`\n]*`", lambda code: code[0].replace(r"\|", "|"), text)


def manual_menu() -> list[dict[str, object]]:
    """Return the menu of the checked-in pages: the headings and tables of docs/README.md."""
    groups: list[dict[str, object]] = [{"multipaxos": "README.md"}, {"Contents": "docs/README.md"}]
    pages = (ROOT / "docs/README.md").read_text(encoding="utf-8")
    for group in pages.split("\n## ")[1:]:
        heading = group.partition("\n")[0]
        links = re.findall(r"^\| \[(.+?)\]\((.+?)\)", group, flags=re.MULTILINE)
        entries = [{title.replace("`", ""): within_root(page)} for title, page in links]
        others = OTHERS.get(heading, {})
        entries += [{title: page} for title, page in others.items() if f"/{page}) |" not in pages]
        groups.append({heading: entries})
    return groups


def within_root(page: str) -> str:
    """Return the path of a page that docs/README.md links to, from the root."""
    return str((ROOT / "docs" / page).resolve().relative_to(ROOT))


def as_toml(value: object) -> str:
    """Format lists, dicts and strings as inline TOML."""
    match value:
        case list():
            return f"[{', '.join(map(as_toml, value))}]"
        case dict():
            pairs = (f"{json.dumps(key)} = {as_toml(item)}" for key, item in value.items())
            return f"{{ {', '.join(pairs)} }}"
        case _:
            return json.dumps(value)


if __name__ == "__main__":
    sys.exit(main())
