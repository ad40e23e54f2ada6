"""
Tests of exporting a simulator run as one self-contained HTML file.

The file must fetch nothing, and execute only its own script. Most tests bundle small fake files.
"""

import json
import re
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from tests.lab.pages import FILES, ParsedPage, use_fake_static_files

from multipaxos.instruments.lab import html_bundle
from multipaxos.instruments.lab.html_bundle import (
    IMPORT,
    MODULE_SCRIPT,
    STYLESHEET,
    bundle_scripts,
    page_template,
    render_page,
)
from multipaxos.instruments.lab.run_json import script_run_to_json
from multipaxos.instruments.lab.script_runner import run_script

DECLARATION = re.compile(
    r"^(?:export )?(?:async )?(?:function\*?|class|const|let)\s+(\w+)", re.MULTILINE
)
EXPORTED = re.compile(r"^export (?:async )?(?:function\*?|class|const|let)\s+(\w+)", re.MULTILINE)
HOSTILE_SCRIPT = (
    "# </script><script>alert(1)</script><!--\npropose A </script><!--<script>\ndeliver all\n"
)


@pytest.fixture(autouse=True)
def small_page(monkeypatch: pytest.MonkeyPatch) -> None:
    use_fake_static_files(monkeypatch)


def csp_hash(text: str) -> str:
    """Return the hash by which a Content-Security-Policy allows *text*."""
    return f"'sha256-{b64encode(sha256(text.encode()).digest()).decode()}'"


# -- the HTML file ---------------------------------------------------------------------------------


def test_the_run_is_in_the_file_and_nothing_is_fetched() -> None:
    run = script_run_to_json(run_script("propose A x\ndeliver all\n"))  # Simulator commands.

    page = ParsedPage(render_page(run))

    assert [attributes for attributes, _ in page.scripts] == [
        {"type": "application/json", "id": "run"},
        {},
    ]
    assert json.loads(page.scripts[0][1]) == json.loads(json.dumps(run))
    assert page.external_urls == []


def test_only_the_pages_own_script_and_styles_may_be_used() -> None:
    page = ParsedPage(render_page(script_run_to_json(run_script("propose A x\n"))))
    directives = dict(rule.split(" ", 1) for rule in page.policy.split("; "))

    assert directives["default-src"] == "'none'"
    assert directives["script-src"] == csp_hash(page.scripts[1][1])
    assert directives["style-src"] == csp_hash("".join(page.styles))
    assert "connect-src" not in directives
    assert "unsafe" not in page.policy


def test_markup_in_a_run_stays_text() -> None:
    """Values, titles and comments come from whoever wrote the script."""
    page = ParsedPage(render_page(script_run_to_json(run_script(HOSTILE_SCRIPT))))

    assert len(page.scripts) == 2
    run: Any = json.loads(page.scripts[0][1])
    assert run["script"] == HOSTILE_SCRIPT
    assert run["decisions"][0]["value"] == '"</script><!--<script>"'


def test_any_run_can_be_inserted_into_the_page_template() -> None:
    before, after = page_template()

    assert before.endswith('<script type="application/json" id="run">')
    assert after.startswith("</script>")
    assert ParsedPage(f"{before}[7]{after}").scripts[0][1] == "[7]"


# -- the JavaScript modules ------------------------------------------------------------------------


def test_modules_are_bundled_after_their_imports() -> None:
    script = bundle_scripts("main.js")

    assert script.count("const b = 1;") == 1
    assert script.index("const b") < script.index("const a") < script.index("mainShow")
    assert not re.search(r"^(import|export)", script, re.MULTILINE)


def bundling_problems(name: str) -> Iterator[str]:
    """Yield the rules of bundling that the page *name*, or one of its files, breaks."""
    read = html_bundle._read_static_file  # noqa: SLF001 - the tests replace it
    page = read(name)
    yield from (f"{name} needs one {end}" for end in ("</head>", "</body>") if page.count(end) != 1)
    if any("</style" in read(sheet).lower() for sheet in STYLESHEET.findall(page)):
        yield "a stylesheet holds what would end the styles"
    modules: list[str] = MODULE_SCRIPT.findall(page)
    if len(modules) != 1:
        yield f"{name} has {len(modules)} modules to begin with"
    order = TopologicalSorter[str]()
    for module in modules:
        for names, other in IMPORT.findall(read(module)):
            order.add(module, other)
            if other not in modules:
                modules.append(other)  # The outer loop will visit it.
            imported = {identifier.strip() for identifier in names.split(",")} - {""}
            for missing in imported.difference(EXPORTED.findall(read(other))):
                yield f"{module} imports {missing}, and {other} exports no such name"
        body = html_bundle.EXPORT.sub("", IMPORT.sub("", read(module)))
        if re.search(r"^(import|export)\b|import\(", body, re.MULTILINE):
            yield f"{module} imports or exports in a form that cannot be put into one file"
        if re.search("</script|<!--", body, re.IGNORECASE):
            yield f"{module} holds what would end or hide the script"
    declared = Counter(
        identifier for module in modules for identifier in DECLARATION.findall(read(module))
    )
    yield from (
        f"{identifier} is given twice" for identifier, count in declared.items() if count > 1
    )
    try:
        order.prepare()
    except CycleError:
        yield "a module imports itself, by way of others"


@pytest.mark.parametrize(
    "changed, error_text",
    [
        ({"a_js": "export const b = 2;\n"}, "b is given twice"),
        (
            {"a_js": 'import { b as c } from "./b.js";\nexport const a = c;\n'},
            "b as c, and b.js exports no",
        ),
        ({"a_js": "export default 7;\n"}, "a.js imports or exports in a form"),
        ({"a_js": 'export const a = import("./b.js");\n'}, "a.js imports or exports in a form"),
        ({"a_js": 'import b from "./b.js";\nexport const a = b;\n'}, "a.js imports or exports"),
        ({"a_js": 'import { b } from "https://x.example/b.js";\nexport const a = b;\n'}, "a.js"),
        ({"b_js": 'import { a } from "./a.js";\nexport const b = a;\n'}, "imports itself"),
        ({"b_js": 'export const b = "</SCRIPT>";\n'}, "would end or hide the script"),
        ({"b_js": 'export const b = "<!--";\n'}, "would end or hide the script"),
        ({"one_css": "/* </style> */"}, "would end the styles"),
        ({"index_html": "<html></html>"}, "has 0 modules"),
        ({"index_html": FILES["index.html"].replace("</body>", "")}, "needs one </body>"),
    ],
)
def test_files_that_cannot_be_bundled_are_noticed(
    monkeypatch: pytest.MonkeyPatch, changed: dict[str, str], error_text: str
) -> None:
    use_fake_static_files(monkeypatch, **changed)

    assert error_text in "; ".join(bundling_problems("index.html"))


# -- the real static files -------------------------------------------------------------------------


STATIC = Path(html_bundle.__file__).with_name("static")
STATIC_FILE_NAMES = [path.name for path in STATIC.iterdir()]


def read_real_file(name: str) -> str:
    return (STATIC / name).read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "name", sorted(name for name in STATIC_FILE_NAMES if name.endswith(".html"))
)
def test_the_lab_s_static_files_follow_the_bundling_rules(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """The bundler relies on these rules without checking them."""
    monkeypatch.setattr(html_bundle, "_read_static_file", read_real_file)

    assert [*bundling_problems(name)] == []


def test_the_labs_own_files_can_be_bundled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(html_bundle, "_read_static_file", read_real_file)

    before, after = page_template()

    page = ParsedPage(f"{before}{{}}{after}")
    assert page.external_urls == []
    assert "function labStart" in page.scripts[1][1]


def test_every_module_of_the_lab_is_one_that_the_page_imports() -> None:
    """The exceptions are the entry points of the three pages."""
    used = set(re.findall(r'"\./([\w-]+\.js)"', "".join(map(read_real_file, STATIC_FILE_NAMES))))

    assert {name for name in STATIC_FILE_NAMES if name.endswith(".js")} - used == {
        "attack.js",
        "lab.js",
        "story.js",
    }


def test_the_page_never_parses_text_as_html_or_code() -> None:
    risky = re.compile(
        r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\(|new Function|DOMParser"
        r"|srcdoc|setTimeout\(\s*[\"'`]|javascript:|\bstyle=\"|https?://(?!127\.0\.0\.1|www\.w3\.org)"
    )
    for name in STATIC_FILE_NAMES:
        assert risky.findall(read_real_file(name)) == [], name
