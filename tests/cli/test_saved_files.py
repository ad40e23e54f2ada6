"""Tests that commands read their input in any common encoding, also compressed or from a pipe."""

import gzip
import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.lab.pages import ParsedPage, use_fake_static_files

from multipaxos.cli import main
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.trace import write_trace

SCRIPT = "# Größer\npropose A x\ndeliver all\n"

ENCODERS: dict[str, Callable[[str], bytes]] = {
    "with a byte-order mark": lambda text: text.encode("utf-8-sig"),
    "in UTF-16": lambda text: text.encode("utf-16"),
    "with the ends of Windows": lambda text: text.replace("\n", "\r\n").encode(),
    "without a last end": lambda text: text.removesuffix("\n").encode(),
    "with empty lines at the end": lambda text: f"{text}\n\n".encode(),
    "compressed": lambda text: gzip.compress(text.encode()),
}


@pytest.fixture(autouse=True)
def fake_static_files(monkeypatch: pytest.MonkeyPatch) -> None:
    use_fake_static_files(monkeypatch)


@pytest.fixture(scope="module")
def trace(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return the trace of a short run on a cluster that is already bootstrapped (founded)."""
    cluster = SimulatedCluster(seed=1, founded=True)
    cluster.start()
    call = cluster.submit("A", ("SET", "hello"))
    cluster.run_until(lambda: call.answered, limit_seconds=10)
    path = tmp_path_factory.mktemp("trace") / "run.ndjson"
    write_trace(path, cluster.trace.events)
    return path.read_text(encoding="ascii")


def command_output(command: str, name: object, tmp_path: Path, stdin: bytes | None = None) -> str:
    """Return what *command* shows of the trace *name*, with *stdin* as standard input."""
    page = tmp_path / "page.html"
    save_options = ["--save", str(page)] if command == "lab" else []
    result = CliRunner().invoke(main, [command, str(name), *save_options], input=stdin)
    assert result.exit_code == 0, result.output
    if command != "lab":
        return result.output
    run = json.loads(ParsedPage(page.read_text(encoding="utf-8")).scripts[0][1])
    return str(run["events"])


@pytest.mark.slow
@pytest.mark.parametrize("command", ["conform", "diagram", "lab"])
def test_a_trace_is_read_in_any_file_encoding(command: str, trace: str, tmp_path: Path) -> None:
    path = tmp_path / "run.ndjson"
    path.write_text(trace, encoding="ascii")
    expected = command_output(command, path, tmp_path)

    for encoding_name, encode in ENCODERS.items():
        path.write_bytes(encode(trace))
        assert command_output(command, path, tmp_path) == expected, encoding_name
        assert command_output(command, "-", tmp_path, encode(trace)) == expected, encoding_name
    read_fd, write_fd = os.pipe()
    with os.fdopen(write_fd, "wb") as file:
        file.write(gzip.compress(trace.encode()))
    assert command_output(command, f"/dev/fd/{read_fd}", tmp_path) == expected
    os.close(read_fd)


@pytest.mark.parametrize("encoding_name", ENCODERS)
def test_a_script_is_read_in_any_file_encoding(encoding_name: str, tmp_path: Path) -> None:
    path, page = tmp_path / "mine.txt", tmp_path / "page.html"
    path.write_bytes(ENCODERS[encoding_name](SCRIPT))

    for name, stdin in ((str(path), None), ("-", path.read_bytes())):
        options = ["--script", name, "--save", str(page)]
        result = CliRunner().invoke(main, ["lab", *options], input=stdin)
        assert result.exit_code == 0, result.output
        run = json.loads(ParsedPage(page.read_text(encoding="utf-8")).scripts[0][1])
        assert run["title"] == "Größer"
        assert run["script"].rstrip("\n") == SCRIPT.rstrip("\n")


@pytest.mark.parametrize("encoding_name", ENCODERS)
def test_a_configuration_is_read_in_any_file_encoding(encoding_name: str, tmp_path: Path) -> None:
    """The error for an unknown server shows that the file was parsed."""
    path = tmp_path / "cluster.toml"
    toml = '# Größer\ncluster = "main"\n[servers.X]\npeer = "127.0.0.1:1"\nclient = "127.0.0.1:2"\n'
    path.write_bytes(ENCODERS[encoding_name](toml))

    result = CliRunner().invoke(main, ["server", "B", "--config", str(path)])

    assert result.output.startswith('Error: The cluster has no server "B", only X')
