"""Runs the manual's console sessions and programs on real servers, and compares the output."""

import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import click
import pytest
from tests.docs.commands import (
    KILL,
    REDIS_CLI,
    REMOVE,
    SUBCOMMANDS,
    ConsoleCommand,
    environment,
    multipaxos_arguments,
    parse_console_block,
    run,
)
from tests.docs.documents import Block, blocks_in, documents, files_defined_before

from multipaxos.configuration.config import Config, built_in_config, load_config
from multipaxos.instruments.cli.server_harness import loopback_servers, wait_until, write_config

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

WAIT_SECONDS_MAX = 60.0
DOCUMENTS = [
    document
    for document in documents()
    if any(block.kind == "console live" for block in blocks_in(document))
]
NORMALISATIONS = (
    (re.compile(r"\b[0-9a-f]{16}\b"), "NAME"),
    (re.compile(r"\d+(,\d{3})*(\.\d+)?"), "N"),
    (re.compile(r"told by [A-C]\b"), "told by WHOEVER CAME FIRST"),
    (re.compile(r"\s+"), " "),
)
"""Masks what varies between runs: random ids, numbers, column widths, and who answers first."""

PID_PATTERN = re.compile(r", process (\d+)$", re.MULTILINE)
LINK_LINE = re.compile(r"link \d+  .*")
NOOP_LINK_LINE = re.compile(r"link \d+  nothing")
"""A no-op link in a listing of links."""


class Terminal:
    """A server, or a cluster, in a terminal of its own: its process, and what it printed."""

    def __init__(self, arguments: Sequence[str], directory: Path) -> None:
        self.lines: list[str] = []
        self.process = subprocess.Popen(
            [sys.executable, "-m", "multipaxos", *arguments],
            cwd=directory,
            env=environment(directory),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
            text=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def shows(self, expected: Sequence[str]) -> bool:
        """Return whether the *expected* lines were printed in order, possibly among others."""
        printed = iter([normalise(line) for line in self.lines])
        return all(normalise(line) in printed for line in expected)

    def stop(self, signal_number: signal.Signals) -> int:
        """Send the signal, and return the exit code."""
        with suppress(ProcessLookupError):
            self.process.send_signal(signal_number)
        code = self.process.wait(WAIT_SECONDS_MAX)
        self._reader.join(WAIT_SECONDS_MAX)
        return code

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.lines.append(line.rstrip("\n"))
        self.process.stdout.close()


class ConsoleSession:
    """Runs the commands and programs of one document in *directory*."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.config = directory / "cluster.toml"
        # Use free ports, because the documented ports may be taken.
        write_config(self.config, replace(built_in_config(), servers=loopback_servers("ABC")))
        self.terminals: dict[str, Terminal] = {}
        self._uid_by_documented_pid: dict[str, str] = {}

    def type(self, step: ConsoleCommand) -> None:
        """Type the command, and compare what it prints with what the document shows."""
        kill_match = KILL.fullmatch(step.command)
        remove_match = REMOVE.fullmatch(step.command)
        redis = REDIS_CLI.fullmatch(step.command)
        if redis:
            self._run_redis_cli(redis["port"], redis["rest"], step)
        elif kill_match:
            signal_number = signal.SIGKILL if kill_match["signal"] == "9" else signal.SIGINT
            uid = self._uid_by_documented_pid.pop(kill_match["process"])
            code = self.terminals.pop(uid).stop(signal_number)
            assert code == (0 if signal_number is signal.SIGINT else -signal_number)
        elif remove_match:
            paths = list(self.directory.glob(remove_match["pattern"]))
            assert paths, step.command
            for path in paths:
                path.unlink()
        else:
            self._run(step)

    def execute(self, block: Block) -> list[str]:
        """Run a program of a document, on this session's ports, and return what it prints."""
        program = block.text
        for built_in, port in self._port_mapping().items():
            program = re.sub(rf"(?<=[ :]){built_in}\b", port, program)
        result = subprocess.run(
            [sys.executable, "-c", program],
            cwd=self.directory,
            env=environment(self.directory),
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )
        assert result.returncode == 0, (block.location, result.stderr, self._recent_output())
        return result.stdout.splitlines()

    def _port_mapping(self) -> dict[str, str]:
        """Map the documented client ports to this session's ports."""
        actual_ports = map(str, client_ports(load_config(self.config)))
        return dict(zip(map(str, client_ports(built_in_config())), actual_ports, strict=True))

    def _run_redis_cli(self, port: str, rest: str, step: ConsoleCommand) -> None:
        if shutil.which("redis-cli") is None:
            pytest.skip("needs Debian's redis-tools: apt-get install redis-tools")
        # --no-raw selects the format that redis-cli uses on a terminal.
        command = ["redis-cli", "--no-raw", "-p", self._port_mapping()[port], *shlex.split(rest)]
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        printed = result.stdout.splitlines()
        assert output_matches(printed, step.output), (
            step,
            result.stdout,
            result.stderr,
            self._recent_output(),
        )

    def close(self) -> None:
        """Stop the remaining processes, and check that none printed a traceback."""
        for terminal in self.terminals.values():
            terminal.stop(signal.SIGTERM)
            assert not any("Traceback" in line for line in terminal.lines), terminal.lines

    def _run(self, step: ConsoleCommand) -> None:
        arguments = multipaxos_arguments(step.command)
        assert arguments, step.command
        if arguments[0] == "server":
            terminal = self._start(arguments[1], arguments, servers=1)
            shown = wait_until(lambda: terminal.shows(step.output), seconds=WAIT_SECONDS_MAX)
            assert shown, (step, terminal.lines)
            self._record_pid(arguments[1], step)
        elif arguments[0] == "cluster":
            self._start("cluster", arguments, servers=len(load_config(self.config).servers))
        else:
            result = run(step.command, self.directory, self._extra_options(arguments[0]))
            assert result.returncode == 0, (step, result.stdout, self._recent_output())
            if step.output:
                assert output_matches(result.stdout.splitlines(), step.output), (
                    step,
                    result.stdout,
                )

    def _start(self, name: str, arguments: Sequence[str], *, servers: int) -> Terminal:
        """Start a long-running command, and wait until *servers* servers are ready."""
        terminal = Terminal([*arguments, *self._extra_options(arguments[0])], self.directory)
        self.terminals[name] = terminal

        def is_ready() -> bool:
            # A cluster puts the server's name before each of its lines.
            return sum(line.split()[-1:] == ["ready"] for line in terminal.lines) == servers

        assert wait_until(is_ready, seconds=WAIT_SECONDS_MAX), terminal.lines
        return terminal

    def _record_pid(self, uid: str, step: ConsoleCommand) -> None:
        """Map the documented pid to *uid*, and check that the server prints its real pid."""
        for documented_pid in PID_PATTERN.findall("\n".join(step.output)):
            terminal = self.terminals[uid]
            self._uid_by_documented_pid[documented_pid] = uid
            assert PID_PATTERN.findall(terminal.lines[0]) == [str(terminal.process.pid)]

    def _extra_options(self, command: str) -> tuple[str, ...]:
        options = {
            option.opts[-1]
            for option in SUBCOMMANDS[command].params
            if isinstance(option, click.Option)
        }
        extra: tuple[str, ...] = ()
        if "--config" in options:
            extra += ("--config", str(self.config))
        if "--timeout" in options:
            extra += ("--timeout", str(WAIT_SECONDS_MAX))
        return extra

    def _recent_output(self) -> dict[str, list[str]]:
        return {uid: terminal.lines[-20:] for uid, terminal in self.terminals.items()}


def client_ports(config: Config) -> list[int]:
    """Return the ports for clients, in the order of the servers."""
    return [server.client.port for server in config.servers.values()]


def normalise(line: str) -> str:
    """Return *line* without what differs from run to run."""
    for pattern, replacement in NORMALISATIONS:
        line = pattern.sub(replacement, line)
    return line.strip()


def output_matches(printed: Sequence[str], expected: Sequence[str]) -> bool:
    """
    Return whether *printed* matches *expected*, in which a line ``...`` matches any lines.

    A listing of links may have extra no-op lines (``link N  nothing``). On a busy machine, a server
    may time out, take over, and fill an unfinished link with a no-op, so their number varies. The
    no-op lines in *expected* are still required.
    """
    allows_extra_noops = any(LINK_LINE.fullmatch(line) for line in expected)
    return _lines_match(printed, expected, allows_extra_noops=allows_extra_noops)


def _lines_match(
    printed: Sequence[str], expected: Sequence[str], *, allows_extra_noops: bool
) -> bool:
    def rest_matches(skip: int, rest: Sequence[str]) -> bool:
        return _lines_match(printed[skip:], rest, allows_extra_noops=allows_extra_noops)

    if expected and expected[0] == "...":
        return any(rest_matches(skip, expected[1:]) for skip in range(len(printed) + 1))
    if printed and expected and normalise(printed[0]) == normalise(expected[0]):
        return rest_matches(1, expected[1:])
    if printed and allows_extra_noops and NOOP_LINK_LINE.fullmatch(printed[0]):
        return rest_matches(1, expected)
    return not printed and not expected


@pytest.fixture
def session(tmp_path: Path) -> Iterator[ConsoleSession]:
    console = ConsoleSession(tmp_path)
    yield console
    console.close()


@pytest.mark.parametrize("document", DOCUMENTS)
def test_console_sessions_match_the_documents(document: str, session: ConsoleSession) -> None:
    for block in blocks_in(document):
        if block.kind == "console live":
            for name, text in files_defined_before(block).items():
                (session.directory / name).write_text(text, encoding="utf-8")
            for step in parse_console_block(block):
                session.type(step)


def documents_with(kind: str) -> list[str]:
    """Return the documents that have blocks of this *kind*."""
    return [
        document
        for document in documents()
        if any(block.kind == kind for block in blocks_in(document))
    ]


def run_python_blocks(document: str, session: ConsoleSession, kind: str) -> None:
    """Run the programs of one *kind* in *document*, and compare what they print."""
    printed: list[str] = []
    for block in blocks_in(document):
        if block.kind == f"python {kind}":
            printed = session.execute(block)
        elif block.kind == f"text output {kind}":
            assert output_matches(printed, block.text.splitlines()), (block.location, printed)


@pytest.mark.parametrize("document", documents_with("python live"))
def test_a_program_prints_what_the_document_shows(document: str, session: ConsoleSession) -> None:
    text = "\n".join(block.text for block in blocks_in(document))
    # --state-machine selects the state machine: a key-value store, or a single value.
    kind = "dictionary" if "--state-machine dictionary" in text else "register"
    for uid in "ABC":
        session.type(
            ConsoleCommand(
                command=f"multipaxos server {uid} --state-dir state --state-machine {kind}"
            )
        )

    run_python_blocks(document, session, "live")


@pytest.mark.parametrize("document", documents_with("python embedded"))
def test_a_program_with_servers_inside_prints_what_the_document_shows(
    document: str, session: ConsoleSession
) -> None:
    run_python_blocks(document, session, "embedded")


def test_output_matching_ignores_numbers_but_not_words_or_missing_lines() -> None:
    assert output_matches(["link 7  nothing"], ["link 4  nothing"])
    assert output_matches(["a", "b", "c"], ["a", "...", "c"])
    assert not output_matches(["a", "b"], ["a"])
    assert not output_matches(["a"], ["a", "b"])
    assert not output_matches(["chosen: link 1 = x"], ["chosen: link 1 = y"])


def test_the_comparison_ignores_noop_links_only_in_a_list_of_links() -> None:
    shown = ['link 3  "x"', "link 4  nothing", "link 5  a read"]

    assert output_matches(shown, shown)
    assert output_matches(
        ["link 1  nothing", 'link 2  "x"', "link 3  nothing", "link 4  nothing", "link 5  a read"],
        shown,
    )
    assert output_matches([*shown, "link 6  nothing"], shown)
    assert output_matches(
        ["link 0  a", "link 1  b", "link 2  nothing", *shown], ["link 0  a", "...", *shown]
    )
    assert not output_matches(['link 3  "x"', "link 4  a read"], shown)
    assert not output_matches([*shown, "link 6  a read"], shown)
    assert not output_matches(['link 3  "x"', 'link 4  "nothing"', *shown[1:]], shown)
    assert not output_matches(['link 3  "y"', "link 4  nothing", "link 5  a read"], shown)
    assert not output_matches(["link 7  nothing", "chosen"], ["chosen"])
    assert not output_matches(["link 7  nothing"], [])
