"""Tests ``multipaxos course``, which writes starter code for students and grades their servers."""

import csv
import json
import re
import shutil
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from tests.attack.support import (
    PYTHON,
    SOLUTION_WITHOUT_QUORUM,
    SOLUTIONS,
    run_attack,
    server_source,
)
from tests.attack.test_lms_exports import write_export, zipped
from tests.docs.commands import run_in_process
from tests.docs.documents import blocks_in

from multipaxos.cli import main
from multipaxos.instruments.course.milestones import MILESTONES

CORRECT_SOLUTION = (SOLUTIONS / "one_value.py").read_bytes()
QUICK_OPTIONS = "--points 1=2.5 --runs 1 --timeout 100"


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def course(line: str) -> Result:
    return CliRunner().invoke(main, f"course {line}", catch_exceptions=False)


def test_the_starter_runs_solves_nothing_and_overwrites_nothing() -> None:
    first = course("start python")
    second = course("start python")

    assert (first.exit_code, second.exit_code) == (0, 2)
    violation = run_attack((*PYTHON, "server.py"), milestone=1).last_run.violation
    assert "it has reported no decision" in str(violation)


def test_start_adds_the_starter_library_and_keeps_an_existing_server() -> None:
    """A teacher needs this to run a submission that consists of one file."""
    Path("server.py").write_bytes(CORRECT_SOLUTION)

    result = course("start python")

    assert "Kept your server.py" in result.output
    assert Path("server.py").read_bytes() == CORRECT_SOLUTION
    assert Path("node.py").exists()


@pytest.mark.skipif(not shutil.which("node"), reason="needs: apt-get install nodejs")
@pytest.mark.parametrize("call", ["decided(1, body.typo)", 'save("key", body.typo)'])
def test_an_undefined_value_is_traced_to_the_students_line(call: str) -> None:
    """JSON.stringify would silently drop the field."""
    course("start javascript")
    server = Path("server.js")
    server.write_text(server.read_text().replace("body) {}", f"body) {{ this.{call}; }}"))

    violation = run_attack(("node", "server.js"), milestone=1, shrinks=False).last_run.violation

    assert violation is not None
    assert re.search(r"Error: You \w+ undefined.*server\.js:\d+", " ".join(violation.log))


def test_the_course_s_first_page_shows_the_real_output(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent))
    (documented,) = (
        block for block in blocks_in("docs/course/start.md") if block.kind == "console course"
    )
    course("start python")

    assert run_in_process(documented, Path.cwd()) == documented.text


def test_every_student_gets_a_row_and_a_result() -> None:
    """The name ``=hasty`` must be escaped, or a spreadsheet would evaluate it as a formula."""
    files = {
        "zoë.zip": zipped({"paxos/Server.py": CORRECT_SOLUTION, "paxos/test_it.py": b""}),
        "=hasty/mine.py": server_source(SOLUTION_WITHOUT_QUORUM).encode(),
        "=hasty/test_mine.py": b"",
        "empty/": b"",
        "essay.pdf": b"",
        "twice/a.py": b"",
        "twice/b.js": b"",
    }

    result = course(
        f"grade {write_export(files)} {QUICK_OPTIONS} --csv grades.csv --gradescope results"
    )

    header, *rows = csv.reader(Path("grades.csv").read_text(encoding="utf-8-sig").splitlines())
    assert result.exit_code == 0
    assert header == ["student", "milestone 1", "total", "notes"]
    assert [(row[0], row[2], row[3][:32]) for row in rows] == [
        ("'=hasty", "0", "Milestone 1: Agreement: n" + rows[0][3][25:32]),
        ("empty", "0", "Milestone 1: Not run: nothing wa"),
        ("essay", "0", "Milestone 1: Not run: there is n"),
        ("twice", "0", "Milestone 1: Not run: it is not "),
        ("zoë", "2.5", ""),
    ]
    assert len([*Path("results").glob("*/results.json")]) == len(rows)


def test_students_whose_server_never_ran_are_listed() -> None:
    """A score of 0 may be due to the grader or to a forgotten file, so the teacher should check."""
    files = {
        "al_LATE_1_5_server.py": CORRECT_SOLUTION,
        "bo_2_6_server.py": b"import paxos",
        "cy_3_7_essay.pdf": b"",
        "di_4_8_server.py": server_source(SOLUTION_WITHOUT_QUORUM).encode(),
    }

    result = course(f"grade {write_export(files)} {QUICK_OPTIONS}")

    graded, _, listed = result.output.partition("before they get 0:\n")
    assert "al_1: 2.5 of 2.5 points\n  Canvas marks this upload as LATE." in graded
    assert [line.split(":")[0] for line in listed.splitlines()] == ["  bo_2", "  cy_3"]
    assert "No module named 'paxos'" in listed


def test_the_least_nested_server_file_is_graded() -> None:
    files = {
        "al/hw/server.py": CORRECT_SOLUTION,
        "al/hw/old/server.py": b"",
        "bo/a/server.py": CORRECT_SOLUTION,
        "bo/b/server.py": CORRECT_SOLUTION,
    }

    result = course(f"grade {write_export(files)} --points 1=1,2=1 --runs 1 --timeout 100")

    assert "al: 2 of 2 points" in result.output
    assert "Milestones 1, 2: Not run: it is not clear" in result.output


def test_the_teacher_is_told_of_a_second_version() -> None:
    files = {
        "al/server.py": server_source(SOLUTION_WITHOUT_QUORUM).encode(),
        "al/server_final.py": CORRECT_SOLUTION,
    }
    warning = "server.py is graded, but the student may have meant server_final.py."

    result = course(f"grade {write_export(files)} {QUICK_OPTIONS} --layout plain --csv grades.csv")

    assert result.output.endswith(f"so check which one counts:\n  al: {warning}\n")
    assert warning in Path("grades.csv").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "name, contents, is_ambiguous",
    [
        ("Copy of Server.PY", b"own plumbing", True),
        ("latest.py", b"run( paxos.Server )", True),
        ("mine.py", "run(Server)".encode("utf-16"), True),
        ("final/server.py", b"newer", True),
        ("server.py.txt", b"newer", True),
        ("paxos_v2.py", b"newer", True),
        ("paxos (1).py", b"newer", True),
        ("final/paxos.py", b"newer", True),
        ("server_backup.py", b"import paxos \r\n\r\nrun(Server)\r\n", False),
        ("server_log.py", b"imported by paxos.py", False),
        ("test_server.py", b"run(Server)", False),
        ("plot.py", b"subprocess.run(command)", False),
        ("server.log", b"started", False),
    ],
)
def test_only_another_version_of_a_graded_file_is_flagged_as_ambiguous(
    name: str, contents: bytes, is_ambiguous: bool
) -> None:
    files = {"server.py": b"import paxos\nrun(Server)", "paxos.py": b"from server_log import Log"}

    result = course(f"grade {write_export(files | {name: contents})} --one --dry-run")

    assert (name in result.output.partition("\n")[2]) == is_ambiguous


def test_student_names_cannot_escape_or_collide_in_the_results_folder() -> None:
    files = dict.fromkeys(["x_.._a", "x_Al_a", "x_al_a", "../x_b_a", "other"], b"")

    result = course(
        f"grade {write_export(files)} --layout x_{{student}}_a --gradescope out/results"
    )

    folders = [path.parent.as_posix() for path in sorted(Path().rglob("results.json"))]
    assert folders == ["out/results/Al", "out/results/__", "out/results/al_2"]
    assert "Not graded:\n  ../x_b_a: its path leads out" in result.output
    assert "other: its name does not fit" in result.output


def test_a_dry_run_shows_whose_each_file_is() -> None:
    path = write_export({"al_1_5_server.py": b"", "al_1_6_log.py": b""})

    result = course(f"grade {path} --dry-run --csv grades.csv")

    assert result.output == (
        "Found 1 hand-in, in the layout canvas.\nal_1: al_1_5_server.py, al_1_6_log.py\n"
    )
    assert not Path("grades.csv").exists()


def test_an_autograder_gets_one_result() -> None:
    folder = write_export({"server.py": CORRECT_SOLUTION}, is_zipped=False)

    course(f"grade {folder} --one {QUICK_OPTIONS} --seed secret --gradescope results")

    results = json.loads(Path("results/results.json").read_bytes())
    assert results["score"] == 2.5
    assert [(test["name"], test["status"]) for test in results["tests"]] == [
        ("One value", "passed")
    ]


@pytest.mark.parametrize(
    "line, expected_text",
    [
        ("start cobol", "not 'course start cobol'"),
        ("--csv x", "only for 'course grade FOLDER'"),
        ("grade missing", "missing cannot be read"),
        ("grade .", "holds no hand-ins"),
        ("grade . --layout {name}", "There is no layout {name}"),
        ("grade . --layout moodle", "fits the layout moodle"),
        ("grade . --layout gradescope", "has no submission_metadata.yml"),
        ("grade . --layout plain --one", "does not go with --one"),
        ("grade . --points 7=1", 'cannot use "7=1"'),
        ("grade . --points 1=nan", 'cannot use "1=nan"'),
        ("grade . --points 1=1,1=2", 'cannot use "1=2"'),
    ],
)
def test_bad_input_is_refused(line: str, expected_text: str) -> None:
    result = course(line)

    assert result.exit_code == 2
    assert expected_text in result.output


def test_the_teachers_page_lists_the_milestones_as_they_are() -> None:
    page = (SOLUTIONS.parents[2] / "docs/course/teachers.md").read_text(encoding="utf-8")

    assert re.findall(r"^\| \d\. .*", page, re.MULTILINE) == [
        f"| {m.number}. {m.title} | {m.points} | {sum(m.runs.values()):,} |" for m in MILESTONES
    ]
