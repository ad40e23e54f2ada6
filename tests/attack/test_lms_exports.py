"""
Tests how the grader assigns the files in a learning platform's export to students.

Every file must be accounted for, and an ambiguity must be reported instead of guessed.
"""

import io
import zipfile
from collections.abc import Mapping
from pathlib import Path

import pytest

from multipaxos.instruments.course import submissions
from multipaxos.instruments.course.lms_exports import read_export
from multipaxos.instruments.course.starter import LANGUAGES
from multipaxos.instruments.course.submissions import ExportError, read_single_submission

UUID = "3f2b8c1e-7a44-4d0b-9c55-1b2e6f7a8d90"
AD_HOC_NAMES = ("a_3_1_al", "A_3_2_bo", "a_3_3_cy")
ATTEMPT_TIMESTAMP = "attempt_2026-01-02-10-00-00"


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def zipped(files: Mapping[str, bytes]) -> bytes:
    contents = io.BytesIO()
    with zipfile.ZipFile(contents, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
    return contents.getvalue()


def write_export(files: Mapping[str, bytes], *, is_zipped: bool = True) -> Path:
    """Write *files* as a zip file or as a folder."""
    path = Path("export.zip" if is_zipped else "export")
    if is_zipped:
        path.write_bytes(zipped(files))
    else:
        zipfile.ZipFile(io.BytesIO(zipped(files))).extractall(path)
    return path


def files_by_student(path: Path, layout: str | None = None) -> dict[str, str]:
    """Return each student's file names. Unused files are listed under the key ""."""
    parsed = read_export(path, layout)
    unused = {"": " ".join(line.split(":")[0] for line in parsed.unused)} if parsed.unused else {}
    files = {
        submission.student: sorted(str(path) for path, _ in submission.files)
        for submission in parsed.submissions
    }
    assert len(files) == len(parsed.submissions)
    return {student: " ".join(paths) for student, paths in files.items()} | unused


@pytest.mark.parametrize("is_zipped", [True, False])
@pytest.mark.parametrize(
    "names, students",
    [
        (
            [f"Zoë Li_7_assignsubmission_{end}" for end in ("file_/a.py", "file/b/c.py", "x/d")],
            {"Zoë Li_7": "a.py b/c.py d"},
        ),
        (
            [f"{who}_assignsubmission_file__a.py" for who in ("Al_7", "Al_8", "Default group")],
            {"Al_7": "_a.py", "Al_8": "_a.py", "Default group": "_a.py"},
        ),
        (
            ["lial_LATE_7_100_server-2.py", "lial_LATE_7_101_1_log.py", "wubo_8_102_hw.zip"],
            {"lial_7": "1_log.py server-2.py", "wubo_8": "hw.zip"},
        ),
        (
            [f"LATE_anon_Xk3pQ_5_server-{UUID}.py", "LATE_anon_Xk3pQ_6_Makefile", "anon_12345_7_a"],
            {"anon_Xk3pQ": f"Makefile server-{UUID}.py", "anon_12345": "a"},
        ),
        (
            ["al_7_text.html", "bo_8_link.html", "cy_9_1_server (1).py", "late.zip", "index.html"],
            {"al_7": "text.html", "bo_8": "link.html", "cy_9": "server (1).py"}
            | {"late": "late.zip", "": "index.html"},
        ),
        ([f"HW 1_al_attempt_2026-01-0{day}-10-00-00_{day}.py" for day in "21"], {"al": "2.py"}),
        (
            [
                f"HW_1_{user}_{ATTEMPT_TIMESTAMP}_my_{ATTEMPT_TIMESTAMP}_a.py"
                for user in ("ada_lee", "bob_lee")
            ],
            {"ada_lee": f"my_{ATTEMPT_TIMESTAMP}_a.py", "bob_lee": f"my_{ATTEMPT_TIMESTAMP}_a.py"},
        ),
        (
            ["lab_3_20260001_ada.zip", "lab_3_20260002_bob.zip"],
            {f"lab_3_2026000{end}": f"lab_3_2026000{end}.zip" for end in ("1_ada", "2_bob")},
        ),
        (["al_1_3_a.py", "bo_2_3_a.py"], {"al_1_3_a": "al_1_3_a.py", "bo_2_3_a": "bo_2_3_a.py"}),
        (
            ["term/class/al/server.py", "term/class/bo/server.js", "term/class/grades.csv"],
            {"al": "server.py", "bo": "server.js", "": "grades.csv"},
        ),
        (
            ["al.py", "al.zip", "bo/", "venv/a.py", "__MACOSX/._al.py", ".git/a", ".git/b"],
            {"al": "al.py al.zip", "bo": "nothing", "venv": "a.py", "": ".git"},
        ),
        (["a_3_1_al.py", "A_3_2_bo.py", "a_3_3_cy.py"], {n: f"{n}.py" for n in AD_HOC_NAMES}),
        (["al.zip", "bo.zip", "cy_3_1_a.zip"], {n: f"{n}.zip" for n in ("al", "bo", "cy_3_1_a")}),
        (
            ["team_1_1234_5678_server.py", "team_1_1234_5679_2_b.py", "team_2_LATE_1235_5690_a.py"],
            {"team_1_1234": "2_b.py server.py", "team_2_1235": "a.py"},
        ),
        (
            ["al_71_500_20260001_a.py", "bo_72_501_a.py", "lab_26_73_502_a.py"],
            {"al_71": "20260001_a.py", "bo_72": "a.py", "lab_26_73": "a.py"},
        ),
        (
            [".NET fans_7_assignsubmission_file/a.py", "Al_8_assignsubmission_file/a.py"],
            {".NET fans_7": "a.py", "Al_8": "a.py"},
        ),
        (
            [".al/a.py", ".bo.zip", ".venv/bin/activate.py"],
            {".al": "a.py", ".bo": "bo.zip", "": ".venv"},
        ),
        (
            ["al_7_1_a.py", "al_LATE_7_1_a.py", "bo_8_2_a.py", "server.py"],
            {"al_7": "a.py", "bo_8": "a.py", "server": "server.py"},
        ),
        (["all/al_7_1_server.py"], {"al_7": "server.py"}),
        (["all/al.py", "all/bo.py", "all/.a"], {"al": "al.py", "bo": "bo.py", "": ".a"}),
        (["al/server.py", "al/notes.txt"], {"al": "notes.txt server.py"}),
    ],
)
def test_files_are_grouped_by_student(
    names: list[str], students: dict[str, str], is_zipped: bool
) -> None:
    path = write_export(dict.fromkeys(names, b""), is_zipped=is_zipped)

    assert files_by_student(path) == students


@pytest.mark.parametrize(
    "names, layout, students",
    [
        ("a_3_1_al.zip a_3_2_bo.zip b_3_3_cy.zip", "*_*_*_{student}.zip", "al bo cy"),
        ("lab_3_1_server.py lab_3_2_server.py", "lab_3_{student}_{file}", "1 2"),
        ("al_1_5_a.zip al_1_6_b.zip bo_2_7_a.zip bo_2_8_b.zip", "canvas", "al_1 bo_2"),
        ("al_1_3_server.py al_1_3_log.py", "{student}_*_*_{file}", "al"),
        ("al_server.py al_log.py bo_server.py", "{student}_{file}", "al bo"),
        # In the layout "plain", each file or folder at the top belongs to one student.
        ("a/al/server.py a/bo/server.py b/cy.zip b/di.zip", "plain", "a b"),
        (
            "a/al/server.py a/bo/server.py b/cy/server.py b/di/server.py",
            "*/{student}",
            "al bo cy di",
        ),
        # "poging" is Dutch for "attempt".
        ("P_al_poging_1.txt P_al_poging_1_a.zip", "P_{student}_poging_{attempt}_{file}", "al"),
        ("server.py node.py", "plain", "node server"),
        ("al/src/server.py al/tests/test_it.py", "plain", "src tests"),
    ],
)
def test_an_ambiguous_layout_is_refused_unless_specified(
    names: str, layout: str, students: str
) -> None:
    """A wrong guess could merge two students, or split one student's files."""
    path = write_export(dict.fromkeys(names.split(), b""))

    with pytest.raises(ExportError, match=r"not clear.*--layout"):
        read_export(path)

    assert " ".join(files_by_student(path, layout)).strip() == students


def test_the_tenth_attempt_is_later_than_the_ninth() -> None:
    path = write_export({"al_9_old.py": b"pass", "al_10_new.py": b"pass"})

    assert files_by_student(path, "{student}_{attempt}_{file}")["al"] == "new.py"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("end", ["\r\n", "\n", "\r"])
def test_blackboard_s_receipt_tells_the_user_from_the_assignment(end: str, encoding: str) -> None:
    """All user names may share a prefix, so the file names alone are ambiguous."""
    receipts = {n: f"Name: Zoë (Bo) Li (s_{n}){end}Assignment: HW_1{end * 1000}" for n in "12"}
    files = {
        f"HW_1_s_{n}_{ATTEMPT_TIMESTAMP}.txt": text.encode(encoding) for n, text in receipts.items()
    }

    assert [*files_by_student(write_export(files))] == ["s_1", "s_2"]


def test_gradescope_s_index_names_the_students() -> None:
    index = """---
submission_1:
  :submitters:
  - {":name": "Zo\\xEB: Li", ":sid": '007'}
  - :name: No
    :email: no@example.edu
  :created_at: !ruby/object:ActiveSupport::TimeWithZone
    utc: &1 2026-01-02 10:00:00.000000000 Z
submission_2:
  :submitters:
  - :name: Bo
"""
    files = {f"export/submission_{n}/server.py": b"" for n in "13"}

    parsed = files_by_student(
        write_export(files | {"export/submission_metadata.yml": index.encode()})
    )

    assert parsed == {
        "Zoë: Li (007) & No (no@example.edu)": "server.py",
        "Bo": "",
        "submission_3": "server.py",
        "": "submission_metadata.yml",
    }


@pytest.mark.parametrize(
    "malformed_line",
    ["...\n", "---\n", "    output: \x1b[0m\n", "  :a: *9\n", "submission_9: [\n", "a: b\n"],
)
def test_a_malformed_line_in_gradescope_s_index_loses_no_student(malformed_line: str) -> None:
    """The index also contains arbitrary output of autograders."""
    entry = "submission_{}:\n  :score: 1\n  :submitters:\n  - :name: {}\n  :results:\n    a: b\n"
    index = entry.format(1, "Al") + malformed_line + entry.format(2, "Bo")
    files = {f"submission_{n}/server.py": b"" for n in "12"}

    parsed = files_by_student(write_export(files | {"submission_metadata.yml": index.encode()}))

    assert (parsed["Al"], parsed["Bo"]) == ("server.py", "server.py")


@pytest.mark.parametrize(
    "names, used",
    [
        ("7_10_server.py 7_11_a.py 7_12_server-1.py 7_13_a-1.py", "a-1.py server-1.py"),
        ("7_10_a.py 7_11_server.py 7_12_a-1.py 7_13_server-1.py", "a-1.py server-1.py"),
        ("7_10_server.py 7_11_old.py 7_90_new.py 7_91_server-1.py", "new.py server-1.py"),
        ("7_10_server.py 7_11_a.py 7_50_server-1.py 7_51_a-1.py 7_90_server-2.py", "server-2.py"),
        ("7_10_server.py 7_11_a.py LATE_7_12_b.py", "b.py"),
        ("7_10_a.py 7_90_a-1.py", "a-1.py"),
        ("7_10_server.py 7_90_all.zip", "all.zip"),
        ("7_10_all.zip 7_90_server.py", "server.py"),
        ("7_10_server.py LATE_7_90_report.pdf", "server.py"),
        ("7_10_server.py 7_11_a.py 7_12_a-1.py", "a-1.py a.py server.py"),
    ],
)
def test_files_of_different_canvas_uploads_are_not_mixed(names: str, used: str) -> None:
    """Two downloads into one folder mix the uploads, and file names do not identify the upload."""
    files = {f"al_{name}": zipped({"hw/server.py": b""}) for name in names.split()}

    assert files_by_student(write_export(files), "canvas") == {"al_7": used}


def test_two_versions_in_zip_files_are_not_merged() -> None:
    files = {"hw.zip": {"server.py": b"1", "old.py": b""}, "hw (1).zip": {"server.py": b"2"}}
    submission = read_single_submission(
        write_export({name: zipped(inner) for name, inner in files.items()})
    )

    assert [*map(str, submission.unpack(Path("here")))] == ["server.py"]
    assert Path("here/server.py").read_bytes() == b"2"
    assert submission.remarks == ["hw.zip was left out: it holds another version."]


@pytest.mark.parametrize(
    "student_file", ["server (1).py", "paxos.py", "1: Paxos/server.py", "server.js"]
)
def test_an_unmodified_starter_is_never_graded(student_file: str) -> None:
    starter = b"# Ada\r\n" + LANGUAGES["python"].files[0].read_bytes().replace(b"\n", b"\r\n")
    submission = read_single_submission(write_export({"server.py": starter, student_file: b"mine"}))

    (path,) = submission.unpack(Path("here"))

    assert Path("here", path).read_bytes() == b"mine"


@pytest.mark.parametrize("index", [b"", b"[", b"a: b", b"a: {':submitters': [1]}", b"\xff"])
def test_a_damaged_index_is_refused(index: bytes) -> None:
    with pytest.raises(ExportError, match="is damaged"):
        read_export(write_export({"a/server.py": b"", "submission_metadata.yml": index}))


def test_a_name_in_utf_8_is_read_without_its_flag() -> None:
    """The zip format would have it read as code page 437."""
    path = write_export({"zoXX.py": b"", "al.py": b""})
    path.write_bytes(path.read_bytes().replace(b"XX", "ë".encode()))

    assert [*files_by_student(path)] == ["al", "zoë"]


def test_unsafe_oversized_and_damaged_files_are_skipped_and_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(submissions, "SUBMISSION_BYTES_MAX", submissions.MIB)
    monkeypatch.setattr(submissions, "SUBMISSION_FILES_MAX", 2)
    inner = {"../out.py": b"", "a.mp4": bytes(2 * submissions.MIB), "z\\z\\z\\ok.py": b""}
    inner |= {f"node_modules/{n}.js": b"" for n in range(3)}
    submission = read_single_submission(
        write_export({"a.rar": b"", "b.zip": b"torn", "c.zip": zipped(inner)})
    )

    submission.unpack(Path("here"))

    reported_files = [remark.split()[0] for remark in submission.remarks]
    assert reported_files == ["a.rar", "b.zip", "../out.py", "a.mp4"]
    assert "and 2 more files were left out" in submission.remarks[-1]
    assert [path.as_posix() for path in Path().rglob("*.py")] == ["here/z/z/z/ok.py"]


def test_a_numbered_copy_gets_its_original_name_back() -> None:
    """The numbered name is kept too, because the program may import it."""
    files = {"server (1).py": b"1", "server (2).py": b"2", f"log-{UUID}.py": b"", "part-1.js": b""}
    submission = read_single_submission(write_export(files | {"a.zip": zipped({"part-1.js": b""})}))

    paths = submission.unpack(Path("here"))

    assert [*map(str, paths)] == ["log.py", "part.js", "server.py"]
    assert Path("here/server.py").read_bytes() == b"2"
    assert Path("here/part-1.js").exists()
    assert submission.remarks == [
        "There are two of part-1.js; the last in a.zip counts.",
        "server (2).py was taken for server.py, and server (1).py was not.",
    ]


def test_an_unopened_archive_is_flagged_as_ambiguous(tmp_path: Path) -> None:
    (folder := tmp_path / "ann").mkdir()
    for name in ("server.py", "server (1).py", "final.tar.gz"):
        (folder / name).write_text("print(1)\n")
    submission = read_single_submission(folder)

    submission.unpack(tmp_path / "unpacked")

    assert submission.ambiguities == [
        "final.tar.gz was left out: only zip files are unpacked.",
        "server.py was taken, and server (1).py was not.",
    ]
