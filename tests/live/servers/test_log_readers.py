"""Servers keep serving when their standard output is blocked, closed, or on a full disk."""

import fcntl
import json
import os
import pty
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, UIDS, WAIT_SECONDS_MAX

from multipaxos.client import Chosen, Client, ClientError
from multipaxos.configuration.config import Config
from multipaxos.configuration.server_defaults import ServerDefaults
from multipaxos.instruments.cli.server_harness import loopback_servers, wait_until, write_config

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

WRITES = 40
"""Each write logs about 400 bytes, so together they exceed PIPE_BYTES."""
PIPE_BYTES = 4096


@contextmanager
def running_with_stdout(
    stdout: int, directory: Path, *command: str, uids: Sequence[str] = ("A",)
) -> Iterator[tuple[subprocess.Popen[str], Client]]:
    """Run *command* for a cluster of the servers *uids*, and yield its process and a client."""
    config = Config(
        cluster="live", servers=loopback_servers(uids), options=ServerDefaults(quiet=False)
    )
    write_config(directory / "cluster.toml", config, SHORT_TIMEOUT_SETTINGS)
    options = ["--config", str(directory / "cluster.toml"), "--state-dir", str(directory / "state")]
    process = subprocess.Popen(
        [sys.executable, "-m", "multipaxos", *command, *options],
        stdin=subprocess.DEVNULL,
        stdout=stdout,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        with Client(
            [(server.client.host, server.client.port) for server in config.servers.values()]
        ) as client:
            assert wait_until(lambda: is_serving(client), seconds=WAIT_SECONDS_MAX)
            yield process, client
    finally:
        process.kill()
        process.wait()
        assert process.stderr is not None
        process.stderr.close()


def is_serving(client: Client) -> bool:
    try:
        # The status has a chain id once the cluster is bootstrapped.
        return bool(client.status()["chain"])
    except ClientError:
        return False


def overflow_output(client: Client) -> None:
    """Make the servers log more than PIPE_BYTES."""
    for number in range(WRITES):
        outcome = client.propose(f"visit {number}", timeout_seconds=WAIT_SECONDS_MAX)
        assert isinstance(outcome, Chosen), (number, outcome)


def terminate(process: subprocess.Popen[str]) -> int:
    process.send_signal(signal.SIGTERM)
    return process.wait(WAIT_SECONDS_MAX)


@contextmanager
def small_pipe() -> Iterator[tuple[int, int]]:
    reader, writer = os.pipe()
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    try:
        yield reader, writer
    finally:
        for descriptor in (reader, writer):
            with suppress(OSError):
                os.close(descriptor)


def read_all(reader: int) -> list[str]:
    with open(reader, encoding="utf-8", closefd=False) as lines:
        return lines.read().splitlines()


@pytest.mark.parametrize("command, uids", [(["server", "A"], "A"), (["cluster"], UIDS)])
def test_servers_continue_while_their_output_is_not_read(
    command: list[str], uids: Sequence[str], tmp_path: Path
) -> None:
    with (
        small_pipe() as (_, writer),
        running_with_stdout(writer, tmp_path, *command, uids=uids) as started,
    ):
        process, client = started

        overflow_output(client)

        assert terminate(process) == 0


def test_a_returning_reader_gets_all_output(tmp_path: Path) -> None:
    with (
        small_pipe() as (reader, writer),
        running_with_stdout(writer, tmp_path, "server", "A") as started,
    ):
        process, client = started
        overflow_output(client)
        os.close(writer)

        process.send_signal(signal.SIGTERM)
        lines = read_all(reader)

        assert lines[0].startswith("server A of cluster live")
        chosen = [line for line in lines if "= " in line and "visit" in line]
        assert [line.split('"')[1] for line in chosen] == [f"visit {n}" for n in range(WRITES)]
        assert not any("missing" in line for line in lines)


def test_every_line_of_a_json_log_is_an_object(tmp_path: Path) -> None:
    command = ("server", "A", "--log-format", "json")
    with (
        small_pipe() as (reader, writer),
        running_with_stdout(writer, tmp_path, *command) as started,
    ):
        process, client = started
        overflow_output(client)
        os.close(writer)

        process.send_signal(signal.SIGTERM)
        records = [json.loads(line) for line in read_all(reader)]

        texts = [record["text"] for record in records]
        assert texts[0].startswith("server A of cluster live")
        assert "ready" in texts
        # A "resolved" event reports a decided link, whose "updates" are the clients' requests.
        chosen = [
            record["link"].get("updates") for record in records if record["event"] == "resolved"
        ]
        commands = [updates[0]["command"] for updates in chosen if updates]
        assert commands == [["SET", "", f"visit {number}"] for number in range(WRITES)]
        assert process.communicate()[1] == ""


def test_a_server_continues_after_its_output_pipe_is_closed(tmp_path: Path) -> None:
    with (
        small_pipe() as (reader, writer),
        running_with_stdout(writer, tmp_path, "server", "A") as started,
    ):
        process, client = started
        os.close(reader)

        overflow_output(client)

        assert terminate(process) == 0
        assert process.communicate()[1] == (
            "Standard output cannot be written, but the server continues: the reader closed the "
            "pipe.\n"
        )


@pytest.mark.parametrize("command, uids", [(["server", "A"], "A"), (["cluster"], UIDS)])
def test_servers_continue_when_their_log_disk_is_full(
    command: list[str], uids: Sequence[str], tmp_path: Path
) -> None:
    """The state may be on another disk, which still has free space."""
    full = os.open("/dev/full", os.O_WRONLY)
    with running_with_stdout(full, tmp_path, *command, uids=uids) as (process, client):
        os.close(full)

        overflow_output(client)

        assert terminate(process) == 0
        assert process.communicate()[1] == (
            "Standard output cannot be written, but the server continues: No space left on "
            "device.\n"
        )


def test_a_server_continues_while_its_terminal_is_stopped(tmp_path: Path) -> None:
    terminal, output = pty.openpty()
    with running_with_stdout(output, tmp_path, "server", "A") as (process, client):
        termios.tcflow(output, termios.TCOOFF)

        overflow_output(client)

        termios.tcflow(output, termios.TCOON)
        process.send_signal(signal.SIGTERM)
        screen = b""
        while f'"visit {WRITES - 1}"'.encode() not in screen:
            screen += os.read(terminal, 4096)
        assert process.wait(WAIT_SECONDS_MAX) == 0
    os.close(output)
    os.close(terminal)


# "unforked" bypasses that, so that the servers are real children of the killed process.
@pytest.mark.usefixtures("unforked")
def test_a_killed_cluster_leaves_no_server_behind(tmp_path: Path) -> None:
    """A closed pipe does not stop a server, so each watches for its parent's exit."""
    with (
        small_pipe() as (_, writer),
        running_with_stdout(writer, tmp_path, "cluster", uids=UIDS) as started,
    ):
        process, _ = started
        pids = [int(lock.read_text().split()[0]) for lock in tmp_path.glob("state/*.lock")]
        assert len(pids) == len(UIDS)

        process.kill()

        assert wait_until(lambda: not any(map(is_running, pids)), seconds=WAIT_SECONDS_MAX)


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False
