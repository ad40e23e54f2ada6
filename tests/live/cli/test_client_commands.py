"""Tests of the CLI's client commands (get, set, watch, shell and others) on three real servers."""

import json
import os
import pty
import select
import signal
import stat
import subprocess
import sys
import termios
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Self

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, running_quiet_cluster

from multipaxos import connect
from multipaxos.instruments.cli.server_harness import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.fixture(scope="module")
def dictionary(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with running_quiet_cluster(tmp_path_factory.mktemp("dictionary"), "dictionary") as cluster:
        yield cluster


def cli_command(cluster: LiveCluster, name: str, *arguments: str) -> list[str]:
    """Return the argv that runs the subcommand *name* against *cluster*."""
    options = ["--config", str(cluster.config_path), "--timeout", str(WAIT_SECONDS_MAX)]
    return [sys.executable, "-m", "multipaxos", name, *options, *arguments]


def run_cli(
    cluster: LiveCluster, *arguments: str, stdin: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run a command on *cluster* to its end."""
    return subprocess.run(
        cli_command(cluster, *arguments),
        input=stdin,
        capture_output=True,
        text=True,
        timeout=2 * WAIT_SECONDS_MAX,
        check=False,
    )


def output_and_exit_code(cluster: LiveCluster, *arguments: str) -> tuple[str, int]:
    """Return what a command prints, without the numbers of links, and its exit code."""
    result = run_cli(cluster, *arguments)
    output = (result.stdout + result.stderr).rstrip("\n")
    return output.partition(", as of link")[0].partition(": link")[0], result.returncode


def test_the_commands_work_on_a_register(tmp_path: Path) -> None:
    with running_quiet_cluster(tmp_path, "register") as cluster:
        assert output_and_exit_code(cluster, "get") == ("no value has been set yet", 0)
        assert output_and_exit_code(cluster, "cas", "--absent", "", "one") == ("done", 0)
        assert output_and_exit_code(cluster, "cas", "--absent", "", "two") == (
            "not done: there is a value",
            3,
        )
        assert output_and_exit_code(cluster, "cas", "", "one", "two") == ("done", 0)
        assert output_and_exit_code(cluster, "set", "", "three", "--via", "B,C") == ("done", 0)
        for incomplete in (("set", "greeting"), ("cas", "three", "four")):
            refusal = run_cli(cluster, *incomplete)
            assert (refusal.returncode, 'give "" as its key' in refusal.stderr) == (2, True)
        assert output_and_exit_code(cluster, "get", "--via", "C") == ("three", 0)
        assert output_and_exit_code(cluster, "execute", "get") == ('"three"', 0)
        assert output_and_exit_code(cluster, "set", "greeting", "hello") == ("done", 0)
        assert output_and_exit_code(cluster, "get", "greeting") == ("hello", 0)
        assert output_and_exit_code(cluster, "get") == ("three", 0)
        assert output_and_exit_code(cluster, "delete", "greeting") == ("deleted 1 of 1 key", 0)
        stale = run_cli(cluster, "get", "--stale", "--via", "A", "--json")
        assert json.loads(stale.stdout)["server"] == "A"
        assert "  three" not in run_cli(cluster, "status").stdout
        assert '"three"' in run_cli(cluster, "status").stdout
        assert [*json.loads(run_cli(cluster, "status", "B", "--json").stdout)] == ["B"]
        cluster.kill("B")
        assert run_cli(cluster, "status", "B").returncode == 1


def test_the_commands_work_on_a_dictionary(dictionary: LiveCluster) -> None:
    assert output_and_exit_code(dictionary, "set", "k", "v", "--nx") == ("done", 0)
    assert output_and_exit_code(dictionary, "set", "k", "w", "--nx") == (
        "not done: the key exists",
        3,
    )
    assert output_and_exit_code(dictionary, "set", "k", "w", "--xx") == ("done", 0)
    assert output_and_exit_code(dictionary, "cas", "k", "w", "x") == ("done", 0)
    assert output_and_exit_code(dictionary, "cas", "k", "w", "y") == (
        "not done: the value is not as expected",
        3,
    )
    assert output_and_exit_code(dictionary, "get", "k") == ("x", 0)
    assert output_and_exit_code(dictionary, "execute", "incr", "n") == ("(integer) 1", 0)
    assert output_and_exit_code(dictionary, "execute", "--", "incrby", "n", "-3") == (
        "(integer) -2",
        0,
    )
    usage = "APPEND key value [bytes_max]"
    assert output_and_exit_code(dictionary, "execute", "append", "k") == (
        f"Wrong number of arguments for 'append' command. Usage: {usage}",
        2,
    )
    assert output_and_exit_code(dictionary, "delete", "k", "n", "no") == ("deleted 2 of 3 keys", 0)
    assert "0 keys" in run_cli(dictionary, "status").stdout
    history = run_cli(dictionary, "history").stdout
    assert '  CAS "k" "w" "x"\n' in history
    assert '  DEL "k" "n" "no"\n' in history


def test_the_shell_reads_from_a_pipe(dictionary: LiveCluster) -> None:
    stdin = "set p 1\nincr p\nincr q r\nstatus\nhelp incr\ndel p\n"

    result = run_cli(dictionary, "shell", stdin=stdin)

    lines = result.stdout.splitlines()
    assert lines[0].startswith("OK  link ")
    assert lines[1].startswith("(integer) 2  link ")
    assert lines[2].split()[:4] == ["server", "state", "link", "dictionary"]
    assert lines[6].startswith("Size: database 0 has ")
    assert lines[7] == "INCR key"
    assert result.stderr.startswith("line 3: Wrong number of arguments for 'incr' command.")
    assert result.returncode == 2


# -- a server is killed meanwhile ------------------------------------------------------------------


class BackgroundCommand:
    """A background process whose output a thread collects in ``lines``."""

    def __init__(self, argv: list[str]) -> None:
        self.lines: list[str] = []
        self.process = subprocess.Popen(
            argv,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def type(self, line: str) -> None:
        """Write a line to its standard input."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()

    def wait_for(self, text: str) -> None:
        """Wait until it has printed *text*."""
        is_printed = wait_until(lambda: text in "\n".join(self.lines), seconds=WAIT_SECONDS_MAX)
        assert is_printed, self.lines

    def wait_for_exit(self) -> int:
        """Wait for its end, and return its exit code."""
        code = self.process.wait(WAIT_SECONDS_MAX)
        self._reader.join()
        assert self.process.stdin is not None
        self.process.stdin.close()
        return code

    def kill(self) -> None:
        self.process.kill()
        self.wait_for_exit()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.lines.append(line.rstrip("\n"))
        self.process.stdout.close()


def test_a_watch_and_a_shell_outlive_their_server(tmp_path: Path) -> None:
    with running_quiet_cluster(tmp_path, "register") as cluster:
        cluster.propose("A", "before")
        watch = BackgroundCommand(cli_command(cluster, "watch", "--count", "4"))
        shell = BackgroundCommand(cli_command(cluster, "shell"))
        try:
            watch.wait_for("watching all changes, at most 4")
            shell.type('set "" one')
            watch.wait_for('"one"')

            cluster.kill("A")
            shell.type('set "" two')
            shell.type('set "" three')
            watch.wait_for('"three"')
            cluster.start("A", options=["--state-machine", "register"])
            shell.type('set "" four')
            shell.type("quit")

            assert watch.wait_for_exit() == 0
            assert [line.split()[-1] for line in watch.lines[1:]] == [
                '"one"',
                '"two"',
                '"three"',
                '"four"',
            ]
            assert shell.wait_for_exit() == 0
            assert [line.split()[0] for line in shell.lines] == ["OK"] * 4
        finally:
            watch.kill()
            shell.kill()


def test_an_interrupted_watch_ends_quietly(dictionary: LiveCluster) -> None:
    watch = BackgroundCommand(cli_command(dictionary, "watch"))
    try:
        watch.wait_for("until Ctrl+C")

        watch.process.send_signal(signal.SIGINT)

        assert watch.wait_for_exit() == 130
        assert [line for line in watch.lines if line] == ["watching all changes, until Ctrl+C"]
    finally:
        watch.kill()


# -- at a terminal ---------------------------------------------------------------------------------


class Terminal:
    """The shell on a pseudo-terminal, and what is on its screen so far."""

    def __init__(self, cluster: LiveCluster, home: Path, *, columns: int = 100) -> None:
        self.screen = ""
        self._controller_fd, terminal_fd = pty.openpty()
        termios.tcsetwinsize(terminal_fd, (30, columns))
        # Disable cursor position requests (CPR), which only a real terminal would answer.
        variables = {"TERM": "xterm", "XDG_STATE_HOME": str(home), "PROMPT_TOOLKIT_NO_CPR": "1"}
        self.process = subprocess.Popen(
            cli_command(cluster, "shell"),
            env={**os.environ, **variables},
            # Ctrl+C sends SIGINT only if this is the process's controlling terminal.
            preexec_fn=lambda: os.login_tty(terminal_fd),  # noqa: PLW1509
        )
        os.close(terminal_fd)

    def type(self, text: str) -> None:
        """Clear the recorded screen, and type *text*."""
        self.screen = ""
        os.write(self._controller_fd, text.encode())

    def wait_for(self, text: str) -> None:
        """Wait until *text* is on the screen."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while text not in self.screen:
            assert time.monotonic() < deadline, self.screen
            if select.select([self._controller_fd], [], [], 0.1)[0]:
                self.screen += os.read(self._controller_fd, 65_536).decode(errors="replace")

    def wait_for_exit(self) -> int:
        """Wait for the end, and return the exit code."""
        # Drain the output, or the shell could block before it exits.
        with suppress(OSError):
            while os.read(self._controller_fd, 65_536):
                pass
        return self.process.wait(WAIT_SECONDS_MAX)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._controller_fd)


def test_the_prompt_has_completion_hints_and_history(
    dictionary: LiveCluster, tmp_path: Path
) -> None:
    with Terminal(dictionary, tmp_path) as terminal:
        terminal.wait_for("cluster live: dictionary")
        terminal.wait_for("live>")

        terminal.type("sc")
        terminal.wait_for("SCAN cursor [MATCH pattern] [COUNT count]")
        terminal.type("\t ")
        terminal.wait_for("cursor [MATCH pattern] [COUNT count]")
        terminal.type("\x03")
        terminal.wait_for("live>")

        terminal.type('set shown "red \\x1b[31m"\r')
        terminal.wait_for("OK")
        terminal.type("get shown\r")
        terminal.wait_for('"red \\x1b[31m"')
        terminal.type("get 'shown\r")
        terminal.wait_for("is not closed")

        terminal.type("watch shown\r")
        terminal.wait_for("until Ctrl+C")
        assert run_cli(dictionary, "set", "shown", "again").returncode == 0
        terminal.wait_for('"shown" = "again"')
        terminal.type("\x03")
        terminal.wait_for("live>")

        terminal.type("\x04")
        assert terminal.wait_for_exit() == 0

    history = tmp_path / "multipaxos-shell" / "history"
    assert stat.S_IMODE(history.stat().st_mode) == 0o600
    assert "+get shown\n" in history.read_text()


def test_the_shell_works_if_its_history_cannot_be_saved(
    dictionary: LiveCluster, tmp_path: Path
) -> None:
    home = tmp_path / "file"
    home.write_text("no directory")
    with Terminal(dictionary, home, columns=40) as terminal:
        terminal.wait_for("the history is not saved")
        terminal.wait_for("live>")
        terminal.type("quit\r")
        assert terminal.wait_for_exit() == 0


@pytest.mark.parametrize("options", [(), ("--stale",)])
def test_get_raw_prints_the_exact_bytes(dictionary: LiveCluster, options: tuple[str, ...]) -> None:
    value = bytes(range(256)) + "é\n".encode()
    with connect(dictionary.config_path, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set("raw", value)
    argv = cli_command(dictionary, "get", "raw", "--raw", *options)

    assert wait_until(
        lambda: subprocess.run(argv, capture_output=True, check=True).stdout == value,
        seconds=WAIT_SECONDS_MAX,
    )


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_the_locks_command_tolerates_malformed_lock_values(
    dictionary: LiveCluster, options: tuple[str, ...]
) -> None:
    # A lock's value: its holder, the id of the acquisition ("hold"), and when it was acquired.
    lock_template = '{"holder": "ann\\ud800", "hold": "1", "since": %s}'
    malformed_values: list[str | bytes] = [
        "[" * 100_000,
        b"\xff",
        lock_template % "NaN",
        lock_template % ("9" * 400),
        lock_template % "[]",
        lock_template % "1e18",
    ]
    with connect(dictionary.config_path, timeout_seconds=WAIT_SECONDS_MAX) as store:
        for number, value in enumerate(malformed_values):
            store.set(b"odd/\xff%d" % number, value)

    result = run_cli(dictionary, "locks", "odd/", *options)

    assert (result.returncode, result.stderr, result.stdout.count("ann")) == (0, "", 4)
    assert "NaN" not in result.stdout
