"""The named parts together run every test, and none twice without a reason."""

import ast
import json
import re
import subprocess
import sys
from dataclasses import replace
from itertools import chain
from pathlib import Path

import pytest
import yaml
from tools.checks import parts
from tools.checks.__main__ import GROUPS, PARTS_BY_NAME
from tools.checks.parts import ROOT, TIERS, Part
from tools.containers.suites import SUITES
from tools.hosts.steps import PLAYS
from tools.surroundings.rows import ROWS

pytestmark = pytest.mark.slow

COLLECT = """
import json, sys, pytest

class Recorder:
    def pytest_collection_finish(self, session):
        markers = {item.nodeid: [m.name for m in item.iter_markers()] for item in session.items}
        with open(sys.argv[1], "w") as file:
            json.dump(markers, file)

sys.exit(pytest.main(["--collect-only", "-qq"], plugins=[Recorder()]))
"""
ALL_PARTS = [*chain(*TIERS.values())]
CI_PARTS = [part.name for part in (*TIERS["test"], *TIERS["test-slow"])]
# The other parts repeat tests with another Python or with other versions.
PARTS_IN_VENV = [part for part in ALL_PARTS if part.pytest.startswith(".venv/")]


@pytest.fixture(scope="module")
def collected(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """Collect all tests, and return the markers of each."""
    path = tmp_path_factory.mktemp("collected") / "markers.json"
    command = [sys.executable, "-c", COLLECT, path]
    collection = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert collection.returncode == 0, collection.stdout + collection.stderr
    return json.loads(path.read_text())


@pytest.fixture(scope="module")
def runs(collected: dict[str, list[str]]) -> dict[str, list[str]]:
    """Return for each test the names of the parts that run it, without the repeats."""
    selections = [(part.name, tests) for part in PARTS_IN_VENV for tests in part.tests]
    (django,) = PARTS_BY_NAME["newest-django"][0].tests
    selections.append(("newest-django", replace(django, marked=("release",))))
    return {
        node_id: [name for name, tests in selections if tests.selects(node_id, markers)]
        for node_id, markers in collected.items()
    }


def test_every_collected_test_is_run_by_a_named_part(runs: dict[str, list[str]]) -> None:
    left_out = [node_id for node_id, names in runs.items() if not names]

    assert not left_out, "add them to a part in tools/checks/parts.py"


def test_only_coverage_repeats_a_test(runs: dict[str, list[str]]) -> None:
    """The quick tests of the algorithm belong to ``make test``, and their branches must count."""
    repeated = {node_id: names for node_id, names in runs.items() if len(names) > 1}

    assert {tuple(names) for names in repeated.values()} == {("units", "coverage")}


def test_the_names_of_parts_groups_and_tiers_are_distinct() -> None:
    names = [*TIERS, *GROUPS, *(part.name for part in ALL_PARTS)]

    assert len(set(names)) == len(names)


def test_each_path_of_a_part_has_a_test(collected: dict[str, list[str]]) -> None:
    """A path that is left out by its old name would let the tests in again."""
    selections = [tests for part in ALL_PARTS for tests in part.tests]
    paths = {path for tests in selections for path in (*tests.paths, *tests.without)}

    def has_test(path: str) -> bool:
        return any(parts.Tests((path,)).selects(node_id, ()) for node_id in collected)

    assert [path for path in paths if not has_test(path)] == []


def test_the_whole_suite_has_each_test_of_ci_once(
    collected: dict[str, list[str]], runs: dict[str, list[str]]
) -> None:
    in_ci = [node_id for node_id, names in runs.items() if names and names[0] in CI_PARTS]
    pieces = [*parts.WHOLE_SUITE.values(), parts.Tests(parts.ONLY_IN_VENV)]

    counts = {test: sum(piece.selects(test, collected[test]) for piece in pieces) for test in in_ci}

    assert {test: count for test, count in counts.items() if count != 1} == {}


@pytest.mark.parametrize(
    "group, before, expected",
    [
        ("hosts", " play ", [*PLAYS]),
        ("containers", "tools.containers ", [suite.name for suite in SUITES]),
        ("surroundings", "tools.surroundings ", [*ROWS]),
    ],
)
def test_the_parts_of_a_long_play_have_each_of_its_pieces_once(
    group: str, before: str, expected: list[str]
) -> None:
    played = [name for part in GROUPS[group] for name in part.command.split(before)[1].split()]

    assert sorted(played) == sorted(expected)


def test_the_upgrade_and_its_way_back_are_one_play() -> None:
    assert [*PLAYS["upgrade"]][:3] == ["last-release", "upgrade", "go-back"]


def test_the_workflow_runs_each_part_of_ci(tmp_path: Path) -> None:
    jobs = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]
    output = tmp_path / "output"
    # Nothing is installed when the workflow lists the parts.
    script = f'python3() {{ "$0" -S "$@"; }}\n{jobs["list"]["steps"][-1]["run"]}'

    subprocess.run(
        ["/bin/sh", "-ec", script, sys.executable],
        cwd=ROOT,
        env={"GITHUB_OUTPUT": str(output)},
        check=True,
    )

    assert json.loads(output.read_text().removeprefix("parts=")) == CI_PARTS


@pytest.mark.parametrize(
    "part",
    [part for part in ALL_PARTS if part.markdown in (parts.NO_MARKDOWN, parts.README)],
    ids=lambda part: part.name,
)
def test_a_part_that_is_not_repeated_for_the_manual_names_no_markdown_file(part: Part) -> None:
    sources = _sources_of(part)

    readers = [path for path in sources if re.search(r"\.md[\"'#]", path.read_text())]

    assert sources
    assert readers == [], "give the part its markdown in tools/checks/parts.py"


def _sources_of(part: Part) -> set[Path]:
    """Return the files of the part's tests or tool, and all that they import outside src."""
    paths = [ROOT / path for tests in part.tests for path in tests.paths]
    tools = re.findall(r"tools[./][\w.]+", part.command)
    paths += [ROOT / tool.removesuffix(".py").replace(".", "/") for tool in tools]
    unread = [file for path in paths for file in (path.with_suffix(".py"), *path.rglob("*.py"))]
    found: set[Path] = set()
    while unread:
        file = unread.pop()
        if file.is_file() and file not in found:
            found.add(file)
            unread += [folder / "conftest.py" for folder in file.parents if ROOT in folder.parents]
            for module in _imports_of(file):
                path = ROOT / module.replace(".", "/")
                unread += [path.with_suffix(".py"), path / "__init__.py"]
    return found


def _imports_of(file: Path) -> list[str]:
    """Return each name that *file* imports, and that may be a module."""
    names = []
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
    return names
