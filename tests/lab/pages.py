"""A small fake of the lab's web page, and an HTML parser for tests."""

from html.parser import HTMLParser

import pytest
from typing_extensions import override

from multipaxos.instruments.lab import html_bundle

PAGE = """\
<!doctype html>
<html lang="en">
<head>
<title>small</title>
<link rel="stylesheet" href="one.css">
<link rel="stylesheet" href="two.css">
<script type="module" src="main.js"></script>
</head>
<body><h1>A run</h1></body>
</html>
"""
FILES = {
    "index.html": PAGE,
    "one.css": "h1 { color: red }",
    "two.css": "h1 { margin: 0 }",
    "main.js": 'import { a } from "./a.js";\nimport {\n  b,\n} from "./b.js";\nmainShow(a + b);\n'
    "function mainShow(n) { document.title = n; }\n",
    "a.js": 'import { b } from "./b.js";\nexport const a = b + 1;\n',
    "b.js": "export const b = 1;\nexport async function c() {}\nexport class D {}\n",
}


def use_fake_static_files(monkeypatch: pytest.MonkeyPatch, **changed: str | None) -> None:
    """Build exported pages from ``FILES``. A keyword such as ``a_js`` replaces ``a.js``."""
    pages = FILES | {
        name.replace("_", "."): text for name, text in changed.items() if text is not None
    }
    monkeypatch.setattr(html_bundle, "_read_static_file", pages.__getitem__)


class ParsedPage(HTMLParser):
    """A page's scripts, styles, frames, external URLs and Content-Security-Policy."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.scripts: list[tuple[dict[str, str | None], str]] = []
        self.styles: list[str] = []
        self.external_urls: list[str] = []
        self.policy = ""
        self.frames: list[dict[str, str | None]] = []
        self._current_tag = ""
        self.feed(page)
        self.close()

    @override
    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = dict(attrs)
        self._current_tag = tag
        if tag == "script":
            self.scripts.append((values, ""))
        elif tag == "style":
            self.styles.append("")
        elif tag == "iframe":
            self.frames.append(values)
        elif values.get("http-equiv") == "Content-Security-Policy":
            self.policy = values["content"] or ""
        for name in ("src", "href"):
            address = values.get(name) or ""
            if not address.startswith(("#", "data:")) and address:
                self.external_urls.append(address)

    @override
    def handle_endtag(self, tag: str) -> None:
        self._current_tag = ""

    @override
    def handle_data(self, data: str) -> None:
        if self._current_tag == "script":
            attributes, text = self.scripts.pop()
            self.scripts.append((attributes, text + data))
        elif self._current_tag == "style":
            self.styles[-1] += data
