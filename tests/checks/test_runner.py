"""The runner of the checks gives every part a true result."""

import fcntl
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from tools.checks import __main__ as command_line
from tools.checks import parts as definitions
from tools.checks import runner
from tools.checks.parts import MANUAL, NO_MARKDOWN, Part
from tools.checks.results import NAME_WIDTH
from tools.surroundings.report import format_report

pytestmark = pytest.mark.slow

PYTEST = shlex.join([sys.executable, "-m", "pytest", "-ra", "-p", "no:cacheprovider"])
PASSES = Part("passes", command="echo fine")
FAILS = Part("fails", command="echo broken; false")
Check = Callable[..., Result]


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a repository with a staged file and some Markdown. Parts do not run in it."""
    root = tmp_path / "checkout"
    for name in ("code.py", "CHANGELOG.md", "docs/page.md", "src/chapter.md"):
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text("first")
    (root / ".gitignore").write_text("ignored")
    subprocess.run(["/bin/sh", "-c", "git init --quiet && git add ."], cwd=root, check=True)
    return root


@pytest.fixture
def check(tmp_path: Path, checkout: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Check]:
    """Yield a function that runs parts in *tmp_path*, as if they were all of a tier."""

    def run(*parts: Part, tier: str = "release-check", only: Part | None = None) -> Result:
        for names in (command_line.TIERS, command_line.PARTS_BY_NAME):
            monkeypatch.setitem(names, tier, [*parts])
        if only:
            monkeypatch.setitem(command_line.PARTS_BY_NAME, only.name, [only])
            monkeypatch.setattr(command_line.main.params[0].type, "choices", [only.name, tier])
        name = only.name if only else tier
        return CliRunner().invoke(command_line.main, [name], catch_exceptions=False)

    monkeypatch.setattr(runner, "ROOT", tmp_path)
    monkeypatch.setattr(command_line, "ROOT", checkout)
    monkeypatch.setattr(runner, "CLEANUP_SECONDS_MAX", 0.1)
    monkeypatch.setattr(command_line, "LOGS", tmp_path)
    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = {number: signal.getsignal(number) for number in numbers}
    yield run
    for number, handler in handlers.items():
        signal.signal(number, handler)


def table(result: Result) -> dict[str, tuple[str, str]]:
    """Return the outcome and the note of each row in the final table."""
    *rows, _total = result.output.rpartition("min:s\n")[2].splitlines()
    rests = {row[:NAME_WIDTH].strip(): row[NAME_WIDTH:] for row in rows}
    return {name: (rest[:14].strip(), rest[23:]) for name, rest in rests.items()}


def outcomes(result: Result) -> list[str]:
    return [outcome for outcome, _note in table(result).values()]


def test_the_exit_code_is_zero_if_all_parts_pass(check: Check) -> None:
    result = check(PASSES)

    assert (result.exit_code, table(result)) == (0, {"passes": ("passed", "")})


def test_the_run_goes_on_after_a_failure_and_keeps_each_log(check: Check, tmp_path: Path) -> None:
    result = check(FAILS, Part("later", command="echo done", runs_alone=True))

    assert result.exit_code == 1
    assert table(result) == {"fails": ("failed", "broken"), "later": ("passed", "")}
    assert (tmp_path / "fails.log").read_text().endswith("\nbroken\n")
    assert (tmp_path / "later.log").read_text().endswith("\ndone\n")


def test_a_failed_make_shows_its_cause(check: Check, tmp_path: Path) -> None:
    (tmp_path / "Makefile").write_text("outer:\n\t@$(MAKE) inner\ninner:\n\t@echo broken; false\n")

    result = check(Part("make", command="make --print-directory outer"))

    assert table(result) == {"make": ("failed", "broken")}


def test_a_command_does_not_hide_that_the_tests_before_it_failed(check: Check) -> None:
    part = Part("both", (definitions.Tests(("tests",)),), command="true", pytest="false")

    assert table(check(part))["both"][0] == "failed"


def test_a_part_without_its_tool_could_not_run(check: Check, tmp_path: Path) -> None:
    result = check(Part("lacks", command="touch ran", needs="echo no engine; false"))

    assert (result.exit_code, table(result)) == (1, {"lacks": ("could not run", "no engine")})
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    "tier, exit_code, outcome", [("release-check", 1, "could not run"), ("test", 0, "passed")]
)
def test_a_skipped_test_is_reported_and_fails_the_release_check(
    check: Check, tmp_path: Path, tier: str, exit_code: int, outcome: str
) -> None:
    (tmp_path / "test_it.py").write_text(
        "import pytest\n"
        "def test_a(): pass\n"
        "def test_b(): pytest.skip('needs: apt-get install wine')\n"
        "def test_c(): pytest.skip('needs root')\n"
    )

    result = check(Part("skips", (definitions.Tests(("test_it.py",)),), pytest=PYTEST), tier=tier)

    note = "1 passed; 2 skipped: needs root; apt-get install wine"
    assert (result.exit_code, table(result)) == (exit_code, {"skips": (outcome, note)})


def test_surroundings_with_a_missing_row_could_not_run(check: Check, tmp_path: Path) -> None:
    (tmp_path / "report").write_text(format_report({}, {"gvisor": "no runsc"}))

    result = check(Part("rows", command="cat report"))

    assert table(result) == {"rows": ("could not run", "gvisor: NOT RUN: no runsc")}


def test_a_part_that_hangs_fails_even_if_it_ignores_the_interruption(check: Check) -> None:
    hangs = Part("hangs", command="trap '' INT; sleep 600", minutes_max=0.005)

    result = check(hangs, PASSES)

    assert table(result) == {
        "hangs": ("failed", "did not end within 0.005 minutes"),
        "passes": ("passed", ""),
    }


@pytest.mark.parametrize("name", ["INT", "TERM"])
def test_an_interrupted_run_prints_its_table(check: Check, name: str) -> None:
    running = Part("running", command=f"kill -{name} $PPID; sleep 600", runs_alone=True)

    result = check(PASSES, running, FAILS)

    assert result.exit_code == 1
    assert table(result) == {
        "passes": ("passed", ""),
        "running": ("could not run", "interrupted"),
        "fails": ("could not run", "interrupted"),
    }


def test_a_part_that_runs_alone_overlaps_with_no_other(check: Check, tmp_path: Path) -> None:
    parts = [
        Part(name, command=f"echo {name} >>order; sleep 0.2; echo {name} >>order", runs_alone=alone)
        for name, alone in (("a", False), ("b", True), ("c", False))
    ]

    check(*parts)

    assert (tmp_path / "order").read_text().split() == [*"aabbcc"]


def test_a_part_that_mostly_waits_starts_beside_two_others(check: Check) -> None:
    """It also overtakes a third, which has no room yet."""
    command = "until test -e started; do sleep 0.1; done"
    busy = [Part(name, command=command, minutes_max=1) for name in "abc"]

    result = check(*busy, Part("waits", command="touch started", mostly_waits=True))

    assert re.findall(r"(\w+) +started", result.output) == ["a", "b", "waits", "c"]


def test_a_second_run_goes_on_with_the_parts_that_have_not_passed(
    check: Check, tmp_path: Path
) -> None:
    parts = [
        Part("once", command="echo ran >>runs", runs_alone=True),
        Part("failed", command="test -e mended", runs_alone=True),
        Part("lacked", needs="test -e mended", runs_alone=True),
        Part("stopped", command="test -e mended || { kill $PPID; sleep 600; }", runs_alone=True),
        PASSES,
    ]
    check(*parts)
    (tmp_path / "mended").touch()

    second, third = check(*parts), check(*parts)

    assert (second.exit_code, outcomes(second)) == (0, ["passed before", *4 * ["passed"]])
    assert (third.exit_code, outcomes(third)) == (0, 5 * ["passed before"])
    assert (tmp_path / "runs").read_text() == "ran\n"
    assert (tmp_path / "once.log").exists()


@pytest.mark.parametrize(
    "change, repeated",
    [
        ("echo second >code.py", "all manual none"),
        ("touch untracked.py", "all manual none"),
        ("rm code.py", "all manual none"),
        ("mv code.py moved.py", "all manual none"),
        ("chmod +x code.py", "all manual none"),
        ("echo second >src/chapter.md", "all manual none"),
        ("echo second >docs/page.md", "all manual"),
        ("touch docs/untracked.md", "all manual"),
        ("echo second >CHANGELOG.md", "all"),
        ("touch code.py ignored", ""),
        ("git rm --quiet --cached code.py", ""),
    ],
)
def test_a_change_repeats_the_parts_whose_result_it_could_change(
    check: Check, checkout: Path, change: str, repeated: str
) -> None:
    parts = [Part("all"), Part("manual", markdown=MANUAL), Part("none", markdown=NO_MARKDOWN)]
    check(*parts)

    subprocess.run(["/bin/sh", "-c", change], cwd=checkout, check=True)

    rows = table(check(*parts))
    assert [name for name in rows if rows[name][0] == "passed"] == repeated.split()


@pytest.mark.parametrize("change", ["echo second >", "touch -t 200001010000"])
def test_a_part_stays_due_if_a_file_changes_while_it_runs(check: Check, change: str) -> None:
    """A file with a new time and its old content may have had another content in between."""
    result = check(Part("edited", command=f"{change} checkout/code.py"))

    note = "passed, but code.py has changed"
    assert (result.exit_code, table(result)) == (1, {"edited": ("due", note)})


def test_a_change_voids_the_earlier_parts_but_not_the_later_ones(check: Check) -> None:
    editing = Part("editing", command="echo second >checkout/code.py", runs_alone=True)

    result = check(Part("earlier"), editing, Part("later"))

    assert outcomes(result) == ["due", "due", "passed"]


def test_a_part_that_has_not_started_keeps_its_pass_for_another_tree(
    check: Check, checkout: Path
) -> None:
    command = "test ! -e checkout/notes.txt || { kill $PPID; sleep 600; }"
    parts = [Part("stopped", command=command, runs_alone=True), PASSES]
    check(*parts)
    (checkout / "notes.txt").touch()
    check(*parts)

    (checkout / "notes.txt").unlink()

    assert outcomes(check(*parts)) == ["passed", "passed before"]


def test_a_second_run_in_one_checkout_is_refused(check: Check, tmp_path: Path) -> None:
    with (tmp_path / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)

        assert "Another release check is running" in check(PASSES).output


def test_a_copy_without_git_is_refused(check: Check, checkout: Path) -> None:
    (checkout / ".git").rename(checkout / "moved")

    assert "clone it with git" in check(PASSES).output


def test_a_pass_with_other_options_of_pytest_does_not_count(
    check: Check, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("PYTEST_ADDOPTS", "-k few")
        check(PASSES)

    assert outcomes(check(PASSES)) == ["passed"]


def test_the_table_of_one_part_says_which_others_are_due(check: Check) -> None:
    parts = [Part("earlier"), Part("now"), Part("later")]
    check(*parts, only=parts[0])

    result = check(*parts, only=parts[1])

    assert (result.exit_code, outcomes(result)) == (0, ["passed before", "passed", "due"])


def test_a_named_part_runs_again_and_is_due_if_it_fails(check: Check, tmp_path: Path) -> None:
    flaky = Part("flaky", command="test ! -e broken")
    check(flaky, PASSES)
    (tmp_path / "broken").touch()

    again = check(flaky, PASSES, only=flaky)

    assert outcomes(again) == ["failed", "passed before"]
    assert outcomes(check(flaky, PASSES, only=PASSES)) == ["due", "passed"]


def test_a_damaged_record_makes_its_part_due(check: Check, tmp_path: Path) -> None:
    check(PASSES)

    (tmp_path / "passes.passed").write_text('{"finger')

    assert outcomes(check(PASSES)) == ["passed"]


def test_the_tiers_of_ci_remember_nothing(check: Check) -> None:
    check(PASSES, tier="test")

    assert outcomes(check(PASSES, tier="test")) == ["passed"]


def test_an_unknown_name_is_refused_with_the_list_of_names() -> None:
    result = CliRunner().invoke(command_line.main, ["wine"])

    assert result.exit_code == 2
    assert all(repr(name) in result.output for name in ("wine", "windows", "release-check"))


@pytest.mark.parametrize(
    "tests, expected",
    [
        (definitions.Tests(("a",)), "a/test_x.py::test_fast a/test_x.py::test_slow[1]"),
        (definitions.Tests(("a",), marked=("slow",)), "a/test_x.py::test_slow[1]"),
        (definitions.Tests(("a",), ("a/test_x.py::test_slow",)), "a/test_x.py::test_fast"),
        (definitions.Tests(("a", "ab"), ("a/test_x.py",)), "ab/test_y.py::test_other"),
        (
            definitions.Tests(("a/test_x.py", "ab")).leaving_out("a/test_x.py"),
            "ab/test_y.py::test_other",
        ),
    ],
)
def test_a_selection_means_the_same_to_pytest(
    check: Check, tmp_path: Path, tests: definitions.Tests, expected: str
) -> None:
    """test_parts.py relies on this, because collecting each part would take a minute."""
    files = {
        "pytest.ini": "[pytest]\nmarkers = slow\n  release\n",
        "a/test_x.py": "from pytest import mark\n"
        "def test_fast(): pass\n"
        "@mark.slow\n@mark.parametrize('n', [1])\ndef test_slow(n): pass\n"
        "@mark.release\ndef test_long(): pass\n",
        "ab/test_y.py": "def test_other(): pass\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    markers = {
        "a/test_x.py::test_fast": [],
        "a/test_x.py::test_slow[1]": ["slow"],
        "a/test_x.py::test_long": ["release"],
        "ab/test_y.py::test_other": [],
    }

    check(Part("list", (tests,), pytest=f"{PYTEST} --collect-only --quiet"))

    by_pytest = [
        line for line in (tmp_path / "list.log").read_text().split("\n") if line in markers
    ]
    by_us = [node_id for node_id in markers if tests.selects(node_id, markers[node_id])]
    assert by_pytest == by_us == expected.split()
