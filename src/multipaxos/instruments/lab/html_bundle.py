"""
Bundle a page of the simulator's web UI into one HTML file, to serve it or export it with its data.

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
MODULE_SCRIPT = re.compile(r'<script type="module" src="([\w-]+\.js)"></script>\s*')

CSP_TEMPLATE = (
    "default-src 'none'; script-src {script}; style-src {styles}; img-src data: blob:; "
    "form-action 'none'; base-uri 'none'"
)
CSP_FOR_SERVER = "; connect-src 'self'"
CSP_FOR_PYODIDE = f" 'self' 'wasm-unsafe-eval'{CSP_FOR_SERVER}"
"""Extra permissions for a page that runs Python: files of its own site, and WebAssembly."""


class PageTemplate(NamedTuple):
    """The HTML *before* and *after* the embedded JSON."""

    before: str
    after: str


def render_page(
    payload: object, name: str = "index.html", *, element_id: str = "run", site_meta_tags: str = ""
) -> str:
    """Return the page *name* as one HTML file, with *payload* embedded as JSON."""
    before, after = page_template(name, element_id=element_id, site_meta_tags=site_meta_tags)
    # "</" could end the element and "<!--" could hide its end, so escape every "<".
    payload_json = json.dumps(payload, separators=(",", ":")).replace("<", "\\u003c")
    return before + payload_json + after


def page_template(
    name: str = "index.html", *, element_id: str = "run", site_meta_tags: str = ""
) -> PageTemplate:
    """
    Return the bundled page *name*, split inside the element *element_id*, where the JSON belongs.

    In an exported site, *site_meta_tags* point to the site's root and its Python web worker.
    """
    opening_tag = f'<script type="application/json" id="{element_id}">'
    extra_csp = CSP_FOR_PYODIDE if 'name="worker"' in site_meta_tags else ""
    payload_element = f"{opening_tag}</script>\n"
    page = _inline_assets(name, extra_csp, head=site_meta_tags, payload_element=payload_element)
    before, _, after = page.partition(opening_tag)
    return PageTemplate(before=before + opening_tag, after=after)


@cache
def render_served_page(name: str) -> str:
    """Return the page *name* as one HTML file that fetches its data from the web server."""
    return _inline_assets(name, CSP_FOR_SERVER)


def _inline_assets(name: str, extra_csp: str, *, head: str = "", payload_element: str = "") -> str:
    page = _read_static_file(name)
    styles = "\n".join(_read_static_file(name) for name in STYLESHEET.findall(page))
    script = bundle_scripts(*MODULE_SCRIPT.findall(page))
    page = MODULE_SCRIPT.sub("", STYLESHEET.sub("", page))
    policy = CSP_TEMPLATE.format(script=_csp_hash(script) + extra_csp, styles=_csp_hash(styles))
    head = f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n{head}'
    page = page.replace("</head>", f"{head}<style>{styles}</style>\n</head>")
    return page.replace("</body>", f"{payload_element}<script>{script}</script>\n</body>")


@cache
def bundle_scripts(entry: str) -> str:
    """Return the module *entry*, and all that it imports, as one script."""
    sources: dict[str, str] = {}

    def add_module(name: str) -> None:
        source = _read_static_file(name)
        for _, imported in IMPORT.findall(source):
            if imported not in sources:
                add_module(imported)
        sources[name] = EXPORT.sub("", IMPORT.sub("", source))

    add_module(entry)
    return '"use strict";\n(() => {\n' + "\n".join(sources.values()) + "\n})();\n"


def _csp_hash(text: str) -> str:
    return f"'sha256-{b64encode(sha256(text.encode()).digest()).decode()}'"


def _read_static_file(name: str) -> str:
    return files("multipaxos.instruments.lab").joinpath("static", name).read_text(encoding="utf-8")
