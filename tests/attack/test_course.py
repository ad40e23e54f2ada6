"""``multipaxos course``: starters, and grading what learning platforms export."""

import csv
import io
import json
import re
import shutil
import sys
import zipfile
from collections.abc import Mapping
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from tests.attack.support import HASTY, PYTHON, SOLUTIONS, attacked, source_of
from tests.docs.commands import run_here
from tests.docs.documents import blocks_in

from multipaxos.cli import main
from multipaxos.instruments.course import hand_ins as reading
from multipaxos.instruments.course.hand_ins import hand_ins, one_hand_in
from multipaxos.instruments.course.milestones import MILESTONES

RIGHT = (SOLUTIONS / "one_value.py").read_bytes()
QUICKLY = "--points 1=2.5 --runs 1 --timeout 100"


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def course(line: str) -> Result:
    """Run the command line."""
    return CliRunner().invoke(main, f"course {line}", catch_exceptions=False)


def zipped(files: Mapping[str, bytes]) -> bytes:
    """Return a zip file of *files*."""
    contents = io.BytesIO()
    with zipfile.ZipFile(contents, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return contents.getvalue()


def export(files: Mapping[str, bytes], *, is_zipped: bool = True) -> Path:
    """Write *files* as a zip file or as a folder."""
    path = Path("export.zip" if is_zipped else "export")
    if is_zipped:
        path.write_bytes(zipped(files))
    else:
        zipfile.ZipFile(io.BytesIO(zipped(files))).extractall(path)
    return path


def test_the_starter_runs_solves_nothing_and_overwrites_nothing() -> None:
    """It holds the plumbing alone."""
    first, second = course("start python"), course("start python")

    assert (first.exit_code, second.exit_code) == (0, 2)
    assert "it has reported no decision" in str(attacked((*PYTHON, "server.py"), 1).last.violation)


def test_a_server_without_plumbing_gets_it_and_stays_as_it_is() -> None:
    """A teacher needs this to run a hand-in that consists of one file."""
    Path("server.py").write_bytes(RIGHT)

    result = course("start python")

    assert "Kept your server.py" in result.output
    assert Path("server.py").read_bytes() == RIGHT
    assert Path("node.py").exists()


@pytest.mark.skipif(not shutil.which("node"), reason="needs: apt-get install nodejs")
@pytest.mark.parametrize("call", ["decided(1, body.typo)", 'save("key", body.typo)'])
def test_an_undefined_value_is_traced_to_the_students_line(call: str) -> None:
    """JSON would drop the field without a word."""
    course("start javascript")
    server = Path("server.js")
    server.write_text(server.read_text().replace("body) {}", f"body) {{ this.{call}; }}"))

    violation = attacked(("node", "server.js"), 1).last.violation

    assert violation is not None
    assert re.search(r"Error: You \w+ undefined.*server\.js:\d+", " ".join(violation.log))


def test_the_first_page_shows_what_its_server_gets(monkeypatch: pytest.MonkeyPatch) -> None:
    """A student who types it in sees the same."""
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent))
    (shown,) = (each for each in blocks_in("docs/course/start.md") if each.kind == "console course")
    course("start python")

    assert run_here(shown, Path.cwd()) == shown.text


@pytest.mark.parametrize("is_zipped", [True, False])
@pytest.mark.parametrize(
    "names, students",
    [
        (
            [f"Zoë Li_7_assignsubmission_file{end}" for end in ("_/server.py", "_/a/b.py")],
            {"Zoë Li_7": ["a/b.py", "server.py"]},
        ),
        (
            ["Al_7_assignsubmission_file_server.py", "Al_8_assignsubmission_file_server.py"],
            {"Al_7": ["server.py"], "Al_8": ["server.py"]},
        ),
        (
            ["lial_LATE_7_100_server-2.py", "lial_LATE_7_101_my_log.py", "wubo_8_102_hw.zip"],
            {"lial_7": ["my_log.py", "server.py"], "wubo_8": ["hw.zip"]},
        ),
        (
            [f"HW 1_al_attempt_2026-01-0{day}-10-00-00_{day}.py" for day in "21"],
            {"al": ["2.py"]},
        ),
        (
            ["class/submission_1/server.py", "class/submission_2/server.js", "class/meta.yml"],
            {"meta": ["meta.yml"], "submission_1": ["server.py"], "submission_2": ["server.js"]},
        ),
        (
            ["al.py", "al.zip", "bo/", "__MACOSX/._al.py", ".DS_Store"],
            {"al": ["al.py", "al.zip"], "bo": ["nothing"]},
        ),
        (["al/server.py", "al/notes.txt"], {"al": ["notes.txt", "server.py"]}),
    ],
)
def test_files_are_grouped_by_student(
    names: list[str], students: dict[str, list[str]], is_zipped: bool
) -> None:
    """Moodle, Canvas, Blackboard and Gradescope each name them in their own way."""
    found = hand_ins(export(dict.fromkeys(names, b""), is_zipped=is_zipped))

    assert {each.student: sorted(map(str, each.files)) for each in found} == students


def test_an_archive_that_cannot_be_unpacked_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing is written outside the folder, or beyond the limit."""
    monkeypatch.setattr(reading, "HAND_IN_BYTES_MAX", reading.MIB)
    inner = zipped({"../out.py": b"", "a\\ok.py": b"", "bomb": bytes(2 * reading.MIB)})
    hand_in = one_hand_in(export({"a.rar": b"", "b.zip": b"torn", "c.zip": inner}))

    hand_in.unpack(Path("here"))

    assert [remark.split()[0] for remark in hand_in.remarks] == [
        "a.rar",
        "b.zip",
        "../out.py",
        "bomb",
    ]
    assert [path.as_posix() for path in Path().rglob("*.py")] == ["here/a/ok.py"]


def test_every_student_gets_a_row_and_a_result() -> None:
    """A missing starter's plumbing is added, and a name is never a formula."""
    files = {
        "zoë.zip": zipped({"paxos/Server.py": RIGHT, "paxos/test_it.py": b""}),
        "=hasty/mine.py": source_of(HASTY).encode(),
        "empty/": b"",
        "essay.pdf": b"",
        "twice/a.py": b"",
        "twice/b.js": b"",
    }

    result = course(f"grade {export(files)} {QUICKLY} --csv grades.csv --gradescope results")

    head, *rows = csv.reader(Path("grades.csv").read_text(encoding="utf-8-sig").splitlines())
    assert result.exit_code == 0
    assert head == ["student", "milestone 1", "total", "notes"]
    assert [(row[0], row[2], row[3][:32]) for row in rows] == [
        ("'=hasty", "0", "Milestone 1: Agreement: n" + rows[0][3][25:32]),
        ("empty", "0", "Milestone 1: Not run: nothing wa"),
        ("essay", "0", "Milestone 1: Not run: there is n"),
        ("twice", "0", "Milestone 1: Not run: it is not "),
        ("zoë", "2.5", ""),
    ]
    assert len([*Path("results").glob("*/results.json")]) == len(rows)


def test_the_topmost_server_is_graded() -> None:
    """A backup in a subfolder costs no points, but two servers side by side are unclear."""
    files = {
        "al/hw/server.py": RIGHT,
        "al/hw/old/server.py": b"",
        "bo/a/server.py": RIGHT,
        "bo/b/server.py": RIGHT,
    }

    result = course(f"grade {export(files)} --points 1=1,2=1 --runs 1 --timeout 100")

    assert "al: 2 of 2 points" in result.output
    assert "Milestones 1, 2: Not run: it is not clear" in result.output


def test_an_autograder_gets_one_result() -> None:
    """Gradescope hands over one submission at a time."""
    folder = export({"server.py": RIGHT}, is_zipped=False)

    course(f"grade {folder} --one {QUICKLY} --seed secret --gradescope results")

    results = json.loads(Path("results/results.json").read_bytes())
    assert results["score"] == 2.5
    assert [(test["name"], test["status"]) for test in results["tests"]] == [
        ("One value", "passed")
    ]


@pytest.mark.parametrize(
    "line, said",
    [
        ("start cobol", "not 'course start cobol'"),
        ("--csv x", "only for 'course grade FOLDER'"),
        ("grade missing", "missing cannot be read"),
        ("grade .", "holds no hand-ins"),
        ("grade . --points 7=1", 'cannot use "7=1"'),
        ("grade . --points 1=nan", 'cannot use "1=nan"'),
        ("grade . --points 1=1,1=2", 'cannot use "1=2"'),
    ],
)
def test_bad_input_is_refused(line: str, said: str) -> None:
    """The sentence names the cause."""
    result = course(line)

    assert result.exit_code == 2
    assert said in result.output


def test_the_teachers_page_lists_the_milestones_as_they_are() -> None:
    """Its table has their titles, points and runs."""
    page = (SOLUTIONS.parents[2] / "docs/course/teachers.md").read_text(encoding="utf-8")

    assert re.findall(r"^\| \d\. .*", page, re.MULTILINE) == [
        f"| {m.number}. {m.title} | {m.points} | {sum(m.runs.values()):,} |" for m in MILESTONES
    ]
