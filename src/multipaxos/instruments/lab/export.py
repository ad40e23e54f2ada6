"""
Make each page one HTML file: to be served, or exported with a run in it that needs no server.

The page's modules are concatenated in dependency order. That relies on rules which the tests
check: imports come first, list their names and rename nothing, and top-level names are unique
across modules.
"""

import json
import re
from base64 import b64encode
from functools import cache
from hashlib import sha256
from importlib.resources import files
from typing import NamedTuple

IMPORT = re.compile(r'^import\s*\{([^}]*)\}\s*from\s*"\./([\w-]+\.js)";\s*\n', re.MULTILINE)
EXPORT = re.compile(r"^export (?=(?:async )?(?:function|class|const|let)\b)", re.MULTILINE)
STYLESHEET = re.compile(r'<link rel="stylesheet" href="([\w-]+\.css)"\s*/?>\s*')
MODULE = re.compile(r'<script type="module" src="([\w-]+\.js)"></script>\s*')

POLICY = (
    "default-src 'none'; script-src {script}; style-src {styles}; img-src data: blob:; "
    "form-action 'none'; base-uri 'none'"
)
SERVED_MAY = "; connect-src 'self'"
PYTHON_MAY = f" 'self' 'wasm-unsafe-eval'{SERVED_MAY}"
"""Extra permissions for a page that runs Python: files of its own site, and WebAssembly."""


class Frame(NamedTuple):
    """The HTML *before* and *after* the run's JSON."""

    before: str
    after: str


def page_of(held: object, name: str = "index.html", *, holds: str = "run", site: str = "") -> str:
    """Return the page in :func:`frame` as one HTML file, with the data *held* in it."""
    before, after = frame(name, holds=holds, site=site)
    # "</" could end the element and "<!--" could hide its end, so escape every "<".
    return before + json.dumps(held, separators=(",", ":")).replace("<", "\\u003c") + after


def frame(name: str = "index.html", *, holds: str = "run", site: str = "") -> Frame:
    """
    Return the page *name* as one file, with room for the data it *holds*.

    In an exported site, *site* holds the elements that point to its root and its Python worker.
    """
    opening = f'<script type="application/json" id="{holds}">'
    may = PYTHON_MAY if 'name="worker"' in site else ""
    before, _, after = _whole(name, may, head=site, held=f"{opening}</script>\n").partition(opening)
    return Frame(before=before + opening, after=after)


@cache
def served(name: str) -> str:
    """Return the page *name* as one file that asks the lab's server."""
    return _whole(name, SERVED_MAY)


def _whole(name: str, may: str, *, head: str = "", held: str = "") -> str:
    page = _read(name)
    styles = "\n".join(_read(name) for name in STYLESHEET.findall(page))
    script = bundle(*MODULE.findall(page))
    page = MODULE.sub("", STYLESHEET.sub("", page))
    policy = POLICY.format(script=_hash(script) + may, styles=_hash(styles))
    head = f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n{head}'
    page = page.replace("</head>", f"{head}<style>{styles}</style>\n</head>")
    return page.replace("</body>", f"{held}<script>{script}</script>\n</body>")


@cache
def bundle(entry: str) -> str:
    """Return the module *entry*, and all that it imports, as one script."""
    parts: dict[str, str] = {}

    def add(name: str) -> None:
        source = _read(name)
        for _, imported in IMPORT.findall(source):
            if imported not in parts:
                add(imported)
        parts[name] = EXPORT.sub("", IMPORT.sub("", source))

    add(entry)
    return '"use strict";\n(() => {\n' + "\n".join(parts.values()) + "\n})();\n"


def _hash(text: str) -> str:
    return f"'sha256-{b64encode(sha256(text.encode()).digest()).decode()}'"


def _read(name: str) -> str:
    return files("multipaxos.instruments.lab").joinpath("static", name).read_text(encoding="utf-8")
