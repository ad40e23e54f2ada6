"""Measure how soon join("localhost") returns and answers, and what a waiting replica costs."""

# join() starts a server in a background process, and returns a client of its cluster.

import os
import socket
import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click

from multipaxos.instruments.cli.server_harness import free_ports

PROGRAM = """
import os, sys, time
from multipaxos import join

began = time.monotonic()
store = join(sys.argv[1], timeout_seconds=60)
returned = time.monotonic()
store.set("key", "value")
print(returned - began, time.monotonic() - began, flush=True)
input()
"""


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--runs", default=5, help="Each run has an empty directory.")
@click.option(
    "--seconds", default=20.0, help="How long each run waits, to measure its processor time."
)
def main(runs: int, seconds: float) -> None:
    """Print the median and the maximum of each figure. Needs Linux."""
    titles = (
        "join returns after, s",
        "first answer after, s",
        "program and server wait at, % of a core",
    )
    figures = zip(*(_run(seconds) for _ in range(runs)), strict=True)
    for title, values in zip(titles, figures, strict=True):
        click.echo(f"{title}: median {median(values):.2f}, at most {max(values):.2f}")


def _run(seconds: float) -> tuple[float, float, float]:
    (port,) = free_ports(1, socket.SOCK_STREAM)
    command = [sys.executable, "-c", PROGRAM, f"localhost:{port}"]
    pipe = subprocess.PIPE
    with (
        TemporaryDirectory() as folder,
        subprocess.Popen(command, cwd=folder, stdin=pipe, stdout=pipe, text=True) as program,  # noqa: S603
    ):
        assert program.stdout is not None
        returned, answered = map(float, program.stdout.readline().split())
        (lock,) = Path(folder).glob(".multipaxos/localhost*.lock")
        server = int(lock.read_text().split()[0])
        before = _cpu_seconds(program.pid) + _cpu_seconds(server)
        time.sleep(seconds)
        used = _cpu_seconds(program.pid) + _cpu_seconds(server) - before
        program.communicate("\n")
        while Path(f"/proc/{server}/exe").exists():
            time.sleep(0.1)
    return returned, answered, 100 * used / seconds


def _cpu_seconds(pid: int) -> float:
    """Return the processor time of the process *pid*, in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    user_ticks, system_ticks = map(int, fields[11:13])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    main()
