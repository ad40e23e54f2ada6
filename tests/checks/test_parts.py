"""The named parts together run every test, and none twice without a reason."""

import json
import subprocess
import sys
from itertools import chain

import pytest
from tools.checks.parts import ROOT, TIERS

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
# The other parts repeat tests with another Python or with other versions.
PARTS_IN_VENV = [part for part in ALL_PARTS if part.pytest.startswith(".venv/")]


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """Collect all tests, and return for each the names of the parts that run it in .venv."""
    path = tmp_path_factory.mktemp("collected") / "markers.json"
    command = [sys.executable, "-c", COLLECT, path]
    collection = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert collection.returncode == 0, collection.stdout + collection.stderr
    selections = [(part.name, tests) for part in PARTS_IN_VENV for tests in part.tests]
    return {
        node_id: [name for name, tests in selections if tests.selects(node_id, markers)]
        for node_id, markers in json.loads(path.read_text()).items()
    }


def test_every_collected_test_is_run_by_a_named_part(runs: dict[str, list[str]]) -> None:
    left_out = [node_id for node_id, names in runs.items() if not names]

    assert not left_out, "add them to a part in tools/checks/parts.py"


def test_only_coverage_repeats_a_test(runs: dict[str, list[str]]) -> None:
    """The quick tests of the algorithm belong to ``make test``, and their branches must count."""
    repeated = {node_id: names for node_id, names in runs.items() if len(names) > 1}

    assert {tuple(names) for names in repeated.values()} == {("units", "coverage")}


def test_the_names_of_parts_and_tiers_are_distinct() -> None:
    names = [*TIERS, *(part.name for part in ALL_PARTS)]

    assert len(set(names)) == len(names)
