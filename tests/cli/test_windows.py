"""Learners have Windows: all that needs no server works without POSIX modules and names."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from multipaxos.cli.entry import FOR_SERVERS

EMULATOR = Path(__file__).with_name("without_posix.py")

RUN_COMMANDS = """
import json
from click.testing import CliRunner
from multipaxos.cli import main
lines = [f"{name} --help" for name in main.list_commands(None)] + sys.argv[1:]
runs = {line: CliRunner().invoke(main, line, catch_exceptions=False) for line in lines}
print(json.dumps({line: [run.exit_code, run.output] for line, run in runs.items()}))
"""
IMPORT_PACKAGES = """
import importlib, pkgutil, multipaxos
for module in pkgutil.walk_packages(multipaxos.__path__, "multipaxos.", onerror=lambda _: None):
    if not any(part in module.name for part in sys.argv[1:]):
        importlib.import_module(module.name)
"""
ONLY_FOR_SERVERS = (
    *("__main__", ".runtime.", ".proxy.", ".embedding", ".bench", ".cli.server", ".cli.restore"),
    *(".cli.cluster", ".cli.demo", ".cli.lock", ".cli.watchdog", ".testing", ".patroni.multipaxos"),
    *(".simulation.redis.", ".workloads.redis.", ".front_end.port.", ".valkey."),
    *(".cli.valkey_files", ".cli.ready", ".joining"),
)
"""Parts of the names of modules that nobody has to import on Windows."""

EXIT_CODES = {
    "--version": 0,
    "--help": 0,
    "simulate --seed 1 --seconds 2 --trace run.jsonl": 0,
    "simulate --seed 1 --seconds 1 --storage log": 0,
    "simulate --runs 2 --jobs 2 --seconds 1": 0,
    "simulate --runs 3 --jobs 1 --seed 1": 0,
    "diagram run.jsonl": 0,
    "conform run.jsonl": 0,
    "explore --bug forgetful-acceptor": 1,
    "lab --save run.html run.jsonl": 0,
    "practice start quorum": 0,
    "practice check quorum": 1,
    "example my-paxos": 0,
    "keygen key": 0,
    "keygen key --next --force": 0,
}


def without_posix(folder: Path, code: str, *arguments: str) -> str:
    """Run *code* in *folder*, and return its output."""
    done = subprocess.run(
        [sys.executable, "-P", EMULATOR, code, *arguments],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
def test_commands_work_or_say_which_systems_they_need(tmp_path: Path) -> None:
    """Every command has a help text or a refusal, and the learners' commands do their work."""
    runs = json.loads(without_posix(tmp_path, RUN_COMMANDS, *EXIT_CODES))

    for line, (code, output) in runs.items():
        if line.split()[0] in FOR_SERVERS:
            assert code == 2, output
            assert "needs Linux or macOS" in output
        else:
            assert code == EXIT_CODES.get(line, 0), (line, output)


@pytest.mark.slow
def test_every_module_that_is_not_for_servers_can_be_imported(tmp_path: Path) -> None:
    """Commands import much of their code only when they need it."""
    without_posix(tmp_path, IMPORT_PACKAGES, *ONLY_FOR_SERVERS)


@pytest.mark.slow
def test_an_endless_solution_is_stopped(tmp_path: Path) -> None:
    """Windows has neither resource limits nor a timer for processor time."""
    (tmp_path / "quorum.py").write_text("while True: pass\n")
    check = "from multipaxos.instruments.practice.confined import main; main()"

    without_posix(tmp_path, check, "quorum")

    assert "does not terminate" in (tmp_path / "verdict.json").read_text()


@pytest.mark.slow
def test_a_client_notices_a_closed_connection(tmp_path: Path) -> None:
    """It looks with select where there is no poll."""
    code = """
import socket
from multipaxos.client.blocking import _is_readable
ours, theirs = socket.socketpair()
before = _is_readable(ours)
theirs.close()
print(before, _is_readable(ours))
"""
    assert without_posix(tmp_path, code) == "False True\n"


@pytest.mark.slow
def test_join_says_which_systems_it_needs(tmp_path: Path) -> None:
    """It runs a server."""
    code = "try: from multipaxos import join\nexcept ImportError as error: print(error)"

    assert "needs Linux or macOS" in without_posix(tmp_path, code)
