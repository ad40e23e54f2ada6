"""Tests ``multipaxos lab``, which serves a web viewer for Paxos runs, or saves a run as HTML."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from tests.lab.pages import ParsedPage, use_fake_static_files

from multipaxos.cli import main
from multipaxos.instruments.cli import lab as command
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.trace import write_trace

SCRIPT = "# A run of two\npropose A <b>x\ndeliver all\n"


@pytest.fixture(autouse=True)
def fake_static_files(monkeypatch: pytest.MonkeyPatch) -> None:
    use_fake_static_files(monkeypatch)


def run_lab(*arguments: object) -> Result:
    return CliRunner().invoke(main, ["lab", *map(str, arguments)])


def read_saved_run(path: Path) -> Any:
    return json.loads(ParsedPage(path.read_text(encoding="utf-8")).scripts[0][1])


@pytest.fixture
def taken_port() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


def test_a_script_is_saved_as_a_page(tmp_path: Path) -> None:
    (tmp_path / "mine.txt").write_text(SCRIPT, encoding="utf-8")

    result = run_lab("--script", tmp_path / "mine.txt", "--save", tmp_path / "run.html")

    assert result.output == f"Wrote {tmp_path / 'run.html'}: open it with a browser.\n"
    run = read_saved_run(tmp_path / "run.html")
    assert run["title"] == "A run of two"
    assert run["script"] == SCRIPT
    assert run["decisions"][0]["value"] == '"<b>x"'


def test_a_scenario_file_with_its_golden_trace_is_a_script(tmp_path: Path) -> None:
    """The page's "Copy as scenario" button produces this format."""
    (tmp_path / "mine.txt").write_text(f"{SCRIPT}----\n> propose A x\n", encoding="utf-8")

    run_lab("--script", tmp_path / "mine.txt", "--save", tmp_path / "run.html")

    assert read_saved_run(tmp_path / "run.html")["decisions"]


def test_without_a_trace_and_a_script_the_first_scenario_is_saved(tmp_path: Path) -> None:
    run_lab("--save", tmp_path / "run.html")

    assert read_saved_run(tmp_path / "run.html")["scenario"]["name"] == "01_happy_path"


def test_a_trace_is_saved_as_a_page(tmp_path: Path) -> None:
    cluster = SimulatedCluster(seed=1, founded=True)
    cluster.start()
    call = cluster.submit("A", ("SET", "hello"))
    cluster.run_until(lambda: call.answered, limit_seconds=10)
    write_trace(tmp_path / "run.ndjson", cluster.trace.events)

    result = run_lab(tmp_path / "run.ndjson", "--save", tmp_path / "run.html")

    assert result.exit_code == 0, result.output
    run = read_saved_run(tmp_path / "run.html")
    assert (run["source"], run["script"]) == ("trace", "")
    assert run["decisions"][0]["value"] == '"hello"'


@pytest.mark.parametrize(
    "content, expected_error",
    [
        (b"jump\n", "mine.txt, line 1, jump: 'jump' is not a command"),
        (b"\1" * 1000, r"mine.txt, line 1, \x01\x01\x01"),
        (b"gr\xf6\n", "mine.txt is not a script: line 1: byte 0xF6 is not UTF-8: save the file as"),
        (b"seed 1\n" * 3000, "mine.txt: a script has at most 2,000 lines, and this one 3,000."),
        (b"x" * 2001, "mine.txt, line 1: a line has at most 2,000 characters."),
    ],
)
def test_an_invalid_script_gets_a_clear_error(
    tmp_path: Path, content: bytes, expected_error: str
) -> None:
    (tmp_path / "mine.txt").write_bytes(content)

    result = run_lab("--script", tmp_path / "mine.txt", "--save", tmp_path / "run.html")

    assert result.exit_code == 2
    assert expected_error in result.output
    assert not (tmp_path / "run.html").exists()


def test_a_script_is_not_overwritten_by_its_page(tmp_path: Path) -> None:
    (tmp_path / "mine.txt").write_text(SCRIPT, encoding="utf-8")

    result = run_lab("--script", tmp_path / "mine.txt", "--save", tmp_path / "mine.txt")

    assert result.exit_code == 2
    assert "--save would overwrite" in result.output
    assert (tmp_path / "mine.txt").read_text(encoding="utf-8") == SCRIPT


def test_a_script_file_that_is_too_long_is_refused(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(command, "SCRIPT_LENGTH_MAX", 1000)
    (tmp_path / "long.txt").write_text("#" * 1001, encoding="utf-8")

    result = run_lab("--script", str(tmp_path / "long.txt"))

    assert result.exit_code == 2
    assert result.output.endswith("long.txt is not a script: it has more than 1,000 bytes.\n")


def test_an_endless_script_file_is_refused() -> None:
    result = run_lab("--script", "/dev/zero")

    assert result.exit_code == 2
    assert result.output.startswith("Error: /dev/zero is not a script: line 1 has a NUL character")


@pytest.mark.parametrize("text", ["", "no trace\n", '{"kind": "trace"}\n', "[" * 100_000])
def test_an_invalid_trace_gets_a_clear_error(tmp_path: Path, text: str) -> None:
    (tmp_path / "run.ndjson").write_text(text, encoding="utf-8")

    result = run_lab(tmp_path / "run.ndjson")

    assert result.exit_code == 2
    assert result.output.startswith("Error: Cannot show this: ")
    assert not result.output.endswith("..\n")


@pytest.mark.parametrize(
    "arguments, expected_error",
    [
        (["none.ndjson"], "none.ndjson cannot be read: No such file or directory."),
        (["--script", "none.txt"], "none.txt cannot be read: No such file or directory."),
        (["none.ndjson", "--script", "none.txt"], "different runs: name only one"),
        (["--port", "70000"], "--port"),
        (["--port", "x"], "--port"),
        (["--save", ""], "is empty: name a file, or leave it out."),
        (["--save", "run.html", "--port", "7800"], "--port is for the lab's server"),
        (["--save", "run.html", "--no-browser"], "--no-browser is for the lab's server"),
    ],
)
def test_invalid_arguments_get_a_clear_error(arguments: list[str], expected_error: str) -> None:
    result = run_lab(*arguments)

    assert result.exit_code == 2
    assert expected_error in result.output
    assert "Traceback" not in result.output


def test_an_unwritable_page_gets_a_clear_error(tmp_path: Path) -> None:
    result = run_lab("--save", tmp_path / "none" / "run.html")

    assert result.exit_code == 1
    assert "none/run.html cannot be written: No such file or directory." in result.output


# Twisted 24.10 leaves the socket open when it cannot bind it.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_port_in_use_gets_a_clear_error(taken_port: int) -> None:
    result = run_lab("--no-browser", "--port", taken_port)

    assert result.exit_code == 1
    assert f"cannot listen on port {taken_port} of 127.0.0.1: Address already in use." in (
        result.output
    )
    assert "--port 0" in result.output
