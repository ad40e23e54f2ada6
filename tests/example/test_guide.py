"""
Tests of the example's README, and of ``multipaxos example``, which writes or checks a copy.

tests/live runs the README's shell sessions.
"""

import ast
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.example.guide import GUIDE, STORE_GUIDE, blocks, solution
from tests.example.loading import Edit, load_example, load_with_mixin

from multipaxos.cli import main
from multipaxos.instruments.example import FILES, PAXOS_FILE, example_folder
from multipaxos.instruments.example.checking import generate_runs

ROOT = Path(__file__).parents[2]
SOURCES = [example_folder() / name for name in FILES if name.endswith(".py")]


def test_the_folder_holds_the_listed_files_only() -> None:
    file_names = {path.name for path in example_folder().iterdir() if path.suffix in (".py", ".md")}

    assert file_names == set(FILES)


@pytest.mark.parametrize("program", ["server.py", "client.py"])
def test_missing_packages_are_named_in_the_error(program: str) -> None:
    """The option -S hides all installed packages."""
    command = (sys.executable, "-S", "-E", "-B", example_folder() / program, "--help")

    output = subprocess.run(command, capture_output=True, text=True, check=False).stderr

    assert output.startswith("This Python lacks composable_paxos, msgspec, twisted. In a checkout")


def test_the_example_imports_only_composable_paxos_twisted_and_msgspec() -> None:
    imported = set()
    for node in (n for path in SOURCES for n in ast.walk(ast.parse(path.read_bytes()))):
        if isinstance(node, ast.Import):
            imported |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            imported.add(str(node.module))

    external = {name.partition(".")[0] for name in imported} - {path.stem for path in SOURCES}
    assert external - sys.stdlib_module_names == {"composable_paxos", "msgspec", "twisted"}


@pytest.mark.parametrize("quote", blocks("python", "Why it is safe"))
def test_quoted_lines_are_in_the_source(quote: str) -> None:
    paths = [*SOURCES, ROOT / "src/composable_paxos/paxos.py"]
    source = " ".join(word for path in paths for word in path.read_text("utf-8").split())

    assert " ".join(quote.split()) in source


def test_named_paths_exist() -> None:
    paths = re.findall(r"`((?:src|docs|tests)/[\w./-]+)`", GUIDE + STORE_GUIDE)

    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_the_mixins_print_21(capsys: pytest.CaptureFixture[str]) -> None:
    """A comment in that block of the README promises this output."""
    (block,) = blocks("python", "Read it")

    exec(block, {})  # noqa: S102

    assert capsys.readouterr().out == "21\n"


@pytest.mark.parametrize(
    "file_name, mixin",
    [("take_turns.py", "TakeTurns"), ("greeting.py", "Greeting"), ("answering.py", "Answering")],
)
def test_a_solution_survives_random_runs(file_name: str, mixin: str) -> None:
    """Each mixin solves one of the README's exercises."""
    seeds = range(500, 508)
    runs = generate_runs(load_with_mixin(solution(file_name), mixin), seeds)

    assert [run.error for run in runs if run.error] == []


def test_the_first_mixin_precedes_the_master_strategy_in_the_mro() -> None:
    """The mixin MasterStrategy does not always call super(), so a later mixin would miss calls."""
    # SyncStrategy is the example's mixin for catching up.
    example = load_example(
        Edit("class Server(", "class Mine(SyncStrategy): pass\nclass Server(Mine, "),
    )

    mro = example.MasterServer.mro()

    assert mro.index(example.Mine) < mro.index(example.MasterStrategy)


def check_copy(copy: Path, seconds_max: float = 300) -> tuple[int, str]:
    """Check *copy* in a process of its own, which imports it; return the exit code and output."""
    program = (
        "from multipaxos.instruments.example import checking, watchdog\n"
        f"checking.RUNS, watchdog.CALL_SECONDS_MAX = 4, {seconds_max}\n"
        "from multipaxos.cli import main; main()"
    )
    command = [sys.executable, "-c", program, "example", "--check", str(copy)]
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    return process.returncode, process.stdout + process.stderr


@pytest.mark.parametrize(
    "edit, code, expected_output",
    [
        (Edit("", ""), 0, "4 random runs"),
        (Edit("Hello(self", "Hello(slef"), 1, 'greeting.py", line 15, in start'),
        (Edit("message: Hello", "message"), 1, "no 'receive_hello' takes a message of the class"),
        (Edit("self.host.save(state)", "pass"), 1, '\nThe rule "save-first" is broken: '),
        (Edit("self.waiting.append(message.value)", "raise SystemExit"), 1, "in receive_propose"),
        (Edit('if __name__ == "__main__":', "if True:"), 1, "It cannot be imported."),
        (Edit("self.host.save(state)", "raise KeyboardInterrupt"), 130, 'replicated_value.py", '),
    ],
)
def test_one_command_checks_a_copy(
    tmp_path: Path, edit: Edit, code: int, expected_output: str
) -> None:
    CliRunner().invoke(main, ["example", str(tmp_path)])
    (tmp_path / "greeting.py").write_text(solution("greeting.py"))
    first = Edit("class Server(", "from greeting import Greeting\nclass Server(Greeting, ")
    for path in tmp_path.glob("*.py"):
        path.write_text(path.read_text("utf-8").replace(*first).replace(*edit), "utf-8")

    exit_code, output = check_copy(tmp_path)

    assert (exit_code, expected_output in output) == (code, True), output
    assert "Warning" not in output


@pytest.mark.slow
@pytest.mark.parametrize(
    "method, body, meant",
    [
        ("recieve_accept", "pass", "receive_accept"),
        ("receive_acept", "pass", "receive_accept"),
        ("round_lots", "pass", "round_lost"),
        ("received_accept", "self.received_accept", None),
        ("describe", "pass", None),
    ],
)
def test_a_misspelt_hook_gets_a_warning_and_still_passes(
    tmp_path: Path, method: str, body: str, meant: str | None
) -> None:
    CliRunner().invoke(main, ["example", str(tmp_path)])
    server = tmp_path / "server.py"
    mixin = (
        "from composable_paxos import Accept\n"
        f"class Mine:\n    def {method}(self, sender, message: Accept): {body}\n"
        "class Server(Mine, "
    )
    server.write_text(server.read_text("utf-8").replace("class Server(", mixin), "utf-8")

    code, output = check_copy(tmp_path)

    warnings = [line for line in output.splitlines() if line.startswith("Warning")]
    expected = f"Warning: nothing calls Mine.{method}. Did you mean {meant}?"
    assert (code, warnings) == (0, [expected] if meant else [])


@pytest.mark.slow
@pytest.mark.parametrize(
    "parent, bases, warning",
    [
        ("BaseReplicatedValue", "Mine, ResolutionStrategy, SyncStrategy", None),
        ("BaseReplicatedValue", "ResolutionStrategy, SyncStrategy, Mine", "ResolutionStrategy is"),
        ("object", "ResolutionStrategy, SyncStrategy, Mine", "ResolutionStrategy is before it"),
        ("BaseReplicatedValue", "ResolutionStrategy, SyncStrategy", "Add it to the bases"),
    ],
)
def test_a_mixin_that_a_strategy_hides_or_no_server_has_gets_a_warning(
    tmp_path: Path, parent: str, bases: str, warning: str | None
) -> None:
    CliRunner().invoke(main, ["example", str(tmp_path)])
    server = tmp_path / "server.py"
    mixin = (
        "from replicated_value import BaseReplicatedValue\n"
        f"class Mine({parent}):\n"
        "    def backoff_seconds(self): return 0.1 * self.peers.index(self.uid)\n"
        f"class Server({bases})"
    )
    source = server.read_text("utf-8")
    server.write_text(source.replace("class Server(ResolutionStrategy, SyncStrategy)", mixin))

    code, output = check_copy(tmp_path)

    assert (code, "nothing calls Mine" in output) == (0, warning is not None)
    assert (warning or "") in " ".join(output.split())


@pytest.mark.parametrize(
    "endless",
    [
        "while True:\n        try: sum(range(99))\n        except: pass",
        "__import__('time').sleep(1e6)",
    ],
)
def test_a_method_that_never_returns_fails_the_check(tmp_path: Path, endless: str) -> None:
    CliRunner().invoke(main, ["example", str(tmp_path)])
    with (tmp_path / "server.py").open("a") as file:
        file.write(f"def spin(self):\n    {endless}\nServer.start = MasterServer.start = spin\n")

    code, output = check_copy(tmp_path, seconds_max=0.5)

    assert code == 1
    assert output.startswith("Your code has not returned for 0.5 seconds.")
    assert ", in spin\n" in output


def test_a_folder_without_the_example_is_not_checked(tmp_path: Path) -> None:
    refused = CliRunner().invoke(main, ["example", "--check", str(tmp_path)])

    assert (refused.exit_code, "is no copy of the example" in refused.output) == (2, True)


@pytest.mark.slow
def test_quorums_that_do_not_meet_are_named(tmp_path: Path) -> None:
    CliRunner().invoke(main, ["example", str(tmp_path)])
    with (tmp_path / "composable_paxos.py").open("a") as file:
        file.write("Quorums.have_accepted = lambda self, uids: len(set(uids)) >= 1\n")

    code, output = check_copy(tmp_path)

    assert (code, "also count as a quorum" in " ".join(output.split())) == (1, True), output


IGNORED_PROMISE = Edit(
    "P1a.)\n        if message.proposal_id < self.state.promised_id:", "P1a.)\n        if False:"
)
# The copy's own comparisons would then find nothing wrong with a broken promise.
NOTHING_IS_LOWER = Edit(
    "    def __str__", "    def __lt__(self, other): return False\n    def __str__"
)


def write_copy(folder: Path, paxos_edit: Edit) -> None:
    CliRunner().invoke(main, ["example", str(folder)])
    source = (folder / "composable_paxos.py").read_text("utf-8")
    assert source.count(paxos_edit.old) == 1
    (folder / "composable_paxos.py").write_text(source.replace(*paxos_edit), "utf-8")


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.parametrize("edit", [IGNORED_PROMISE, NOTHING_IS_LOWER])
def test_the_check_judges_the_copys_paxos_by_its_own(tmp_path: Path, edit: Edit) -> None:
    write_copy(tmp_path, edit)
    command = [sys.executable, "-m", "multipaxos", "example", "--check", "."]

    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert process.returncode == 1
    assert "against the rule" in process.stderr, process.stderr


@pytest.mark.slow
@pytest.mark.parametrize("edit, code", [(Edit("# Requests are", "#"), 0), (IGNORED_PROMISE, 1)])
def test_the_copys_test_needs_only_the_standard_library(tmp_path: Path, edit: Edit, code) -> None:
    write_copy(tmp_path, edit)
    command = [sys.executable, "-S", "-E", "test_agreement.py"]

    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert "Ran 1 test" in process.stderr
    assert (process.returncode, "has two values" in process.stderr) == (code, bool(code))


def test_a_copy_of_an_earlier_release_is_checked_with_the_installed_paxos(tmp_path: Path) -> None:
    CliRunner().invoke(main, ["example", str(tmp_path)])
    (tmp_path / "composable_paxos.py").unlink()
    (tmp_path / "test_agreement.py").unlink()

    assert check_copy(tmp_path)[0] == 0


@pytest.mark.parametrize(
    "bases, is_hidden",
    [
        ("ResolutionStrategy, SyncStrategy, Mine", True),
        ("Mine, ResolutionStrategy, SyncStrategy", False),
    ],
)
def test_a_mixin_behind_the_base_class_gets_a_warning(tmp_path: Path, bases, is_hidden) -> None:
    CliRunner().invoke(main, ["example", str(tmp_path)])
    server = tmp_path / "server.py"
    mixin = f"class Mine:\n    def start(self): super().start()\nclass Server({bases})"
    source = server.read_text("utf-8")
    server.write_text(source.replace("class Server(ResolutionStrategy, SyncStrategy)", mixin))

    _, output = check_copy(tmp_path)

    assert ("Write 'class Mine(BaseReplicatedValue)'" in output) == is_hidden


def test_a_copy_never_overwrites_a_change(tmp_path: Path) -> None:
    copy = tmp_path / "my paxos"
    assert CliRunner().invoke(main, ["example", str(copy)]).exit_code == 0
    assert {path.name for path in copy.iterdir()} == {*FILES, PAXOS_FILE, "store"}
    (copy / "server.py").write_text("mine")

    again = CliRunner().invoke(main, ["example", str(copy)])

    assert (again.exit_code, (copy / "server.py").read_text()) == (2, "mine")
    assert "already, so nothing was written" in again.output


def test_a_copy_into_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").touch()

    refused = CliRunner().invoke(main, ["example", str(tmp_path / "file")])

    assert refused.exit_code == 1
    assert "cannot be written" in refused.output


def test_a_wheel_writes_a_copy_too(tmp_path: Path) -> None:
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    with zipfile.ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        wheel.extractall(tmp_path / "site")
    (tmp_path / "site/multipaxos/instruments/example-files/config.py").write_text("from the wheel")

    copy = [sys.executable, "-m", "multipaxos", "example", "../copy"]
    subprocess.run(copy, cwd=tmp_path / "site", check=True, capture_output=True)

    assert {path.name for path in (tmp_path / "copy").iterdir()} == {*FILES, PAXOS_FILE, "store"}
    assert (tmp_path / "copy/config.py").read_text() == "from the wheel"
    assert (tmp_path / "copy/store/step3_reads.py").is_file()
