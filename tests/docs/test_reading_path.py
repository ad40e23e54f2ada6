"""docs/reading-the-code.md lists the functions that one write really calls."""

import cProfile
import inspect
import re
from pathlib import Path

import pytest
from tests.docs.documents import read
from tests.docs.tables import table_rows

from multipaxos.composition import NON_TEXTBOOK_STRATEGIES
from multipaxos.instruments.simulation.nemesis.slow_apply import SimulatedApplyThread
from multipaxos.instruments.simulation.stage import Stage


def test_a_write_calls_each_function_and_they_have_about_500_lines() -> None:
    stage = Stage()
    stage.perform(f"without {' '.join(NON_TEXTBOOK_STRATEGIES)}")
    stage.begin()
    for server in stage.cluster.live():
        # A real server has an apply thread, and therefore applies a link before it learns it.
        server.replica.background = SimulatedApplyThread(server, lambda _: 0.0)

    with cProfile.Profile() as profile:
        stage.perform("propose A x")
        stage.perform("deliver all")

    codes = [entry.code for entry in profile.getstats() if not isinstance(entry.code, str)]
    called = {("/".join(Path(c.co_filename).parts[-2:]), c.co_name): c for c in codes}
    steps = table_rows(
        read("docs/reading-the-code.md"), ("step", "file", "functions", "what happens")
    )
    path = [
        called[file.strip("`"), name]
        for _, file, names, _ in steps
        for name in re.findall(r"\w+", names)
    ]
    assert sum(len(inspect.getsourcelines(code)[0]) for code in path) == pytest.approx(500, rel=0.2)


def test_each_function_of_the_other_walks_is_in_a_file_of_its_row() -> None:
    rows = re.findall(r"(?m)^\| \d+ \| (.*?) \| (`\w+/.*?) \|", read("docs/reading-the-code.md"))

    assert len(rows) > 20
    for functions, files in rows:
        source = "".join(read(f"src/multipaxos/{file}") for file in re.findall(r"`(.*?)`", files))
        for name in re.findall(r"\w+", functions):
            assert re.search(rf"(def|class) {name}\b", source), (name, files)
