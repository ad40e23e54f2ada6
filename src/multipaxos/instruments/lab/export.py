"""
Make each page one HTML file: to be served, or exported with a run in it that needs no server.

The page's modules are concatenated in dependency order. That relies on rules which :func:`bundle`
checks: imports come first, list their names and rename nothing, and top-level names are unique
across modules.
"""

import json
import re
from base64 import b64encode
from collections.abc import Iterator
from functools import cache
from hashlib import sha256
from importlib.resources import files
from typing import NamedTuple

from multipaxos.instruments.lab.run import Run

IMPORT = re.compile(r'^import\s*\{([^}]*)\}\s*from\s*"\./([\w-]+\.js)";\s*\n', re.MULTILINE)
EXPORT = re.compile(r"^export (?=(?:async )?(?:function|class|const|let)\b)", re.MULTILINE)
GIVEN = re.compile(r"^(?:export )?(?:async )?(?:function\*?|class|const|let)\s+(\w+)", re.MULTILINE)
EXPORTED = re.compile(r"^export (?:async )?(?:function\*?|class|const|let)\s+(\w+)", re.MULTILINE)
STYLESHEET = re.compile(r'<link rel="stylesheet" href="([\w-]+\.css)"\s*/?>\s*')
MODULE = re.compile(r'<script type="module" src="([\w-]+\.js)"></script>\s*')

POLICY = (
    "default-src 'none'; script-src {script}; style-src {styles}; img-src data: blob:; "
    "form-action 'none'; base-uri 'none'"
)
SERVED_MAY = "; connect-src 'self'"
PYTHON_MAY = f" 'self' 'wasm-unsafe-eval'{SERVED_MAY}"
"""Extra permissions for a page that runs Python: files of its own site, and WebAssembly."""


class PageError(Exception):
    """The page's files break a rule that bundling relies on."""


class Frame(NamedTuple):
    """The HTML *before* and *after* the run's JSON."""

    before: str
    after: str


def page_of(run: Run) -> str:
    """Return the HTML file that shows *run*."""
    before, after = frame()
    return f"{before}{data_of(run)}{after}"


def data_of(held: object) -> str:
    """Return *held* as JSON that is safe inside a script element."""
    # "</" could end the element and "<!--" could hide its end, so escape every "<".
    return json.dumps(held, separators=(",", ":")).replace("<", "\\u003c")


def frame(name: str = "index.html", *, holds: str = "run", site: str = "") -> Frame:
    """
    Return the page *name* as one file, with room for the data it *holds*. Raises PageError.

    In an exported site, *site* holds the elements that point to its root and its Python worker.
    """
    opening = f'<script type="application/json" id="{holds}">'
    may = PYTHON_MAY if 'name="worker"' in site else ""
    before, _, after = _whole(name, may, head=site, held=f"{opening}</script>\n").partition(opening)
    return Frame(before=before + opening, after=after)


@cache
def served(name: str) -> str:
    """Return the page *name* as one file that asks the lab's server. Raises PageError."""
    return _whole(name, SERVED_MAY)


def _whole(name: str, may: str, *, head: str = "", held: str = "") -> str:
    page = _read(name)
    styles = "\n".join(_read(name) for name in STYLESHEET.findall(page))
    if "</style" in styles.lower():
        raise PageError("a stylesheet holds what would end the styles in a page")
    entries: list[str] = MODULE.findall(page)
    if len(entries) != 1:
        raise PageError(f"{name} has {len(entries)} modules to begin with, and needs one")
    script = bundle(entries[0])
    page = MODULE.sub("", STYLESHEET.sub("", page))
    policy = POLICY.format(script=_hash(script) + may, styles=_hash(styles))
    head = f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n{head}'
    page = _insert(page, f"{head}<style>{styles}</style>\n", before="</head>")
    return _insert(page, f"{held}<script>{script}</script>\n", before="</body>")


def bundle(entry: str) -> str:
    """Return the module *entry*, and all that it imports, as one script. Raises PageError."""
    parts: list[str] = []
    givers: dict[str, str] = {}
    for name in _in_order(entry):
        source = _read(name)
        for given in GIVEN.findall(source):
            if given in givers:
                raise PageError(f"{given} is given by both {givers[given]} and {name}")
            givers[given] = name
        _check_imports(name, source)
        part = EXPORT.sub("", IMPORT.sub("", source))
        if re.search(r"^(import|export)\b", part, re.MULTILINE) or "import(" in part:
            raise PageError(f"{name} imports or exports in a form that cannot be put into one file")
        parts.append(part)
    script = '"use strict";\n(() => {\n' + "\n".join(parts) + "\n})();\n"
    if "</script" in script.lower() or "<!--" in script:
        raise PageError("a module holds what would end or hide the script in a page")
    return script


def _check_imports(name: str, source: str) -> None:
    """Raise PageError unless every name that *source* imports is exported."""
    for imported, module in IMPORT.findall(source):
        exported = set(EXPORTED.findall(_read(module)))
        for wanted in filter(None, map(str.strip, imported.split(","))):
            if wanted not in exported:
                raise PageError(f"{name} imports {wanted}, and {module} exports no such name")


def _in_order(entry: str) -> Iterator[str]:
    """Yield the modules that *entry* needs, each after those that it imports."""
    done: dict[str, bool] = {}

    def visit(name: str) -> Iterator[str]:
        if name in done:
            if not done[name]:
                raise PageError(f"{name} imports itself, by way of others")
            return
        done[name] = False
        for _, imported in IMPORT.findall(_read(name)):
            yield from visit(imported)
        done[name] = True
        yield name

    return visit(entry)


def _hash(text: str) -> str:
    return f"'sha256-{b64encode(sha256(text.encode()).digest()).decode()}'"


def _insert(page: str, text: str, *, before: str) -> str:
    if page.count(before) != 1:
        raise PageError(f"index.html needs one {before}")
    return page.replace(before, text + before)


def _read(name: str) -> str:
    return files("multipaxos.instruments.lab").joinpath("static", name).read_text(encoding="utf-8")
