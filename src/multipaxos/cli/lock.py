"""``multipaxos lock``: run a command while holding a lock."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
from typing_extensions import override

from multipaxos.cli import watchdog
from multipaxos.cli.entry import EXIT_NOT_DONE, BadInputError, FailedError, refusing
from multipaxos.cli.failures import NoResultError
from multipaxos.cli.parameters import (
    Parsed,
    must_be,
    number_option,
    option,
    seconds_option,
    shortened,
    timeout_option,
)
from multipaxos.cli.requests import asking
from multipaxos.cli.targets import Targets, cluster_options
from multipaxos.recipes import Lock, LockLostError
from multipaxos.system.clock import boot_seconds, choose_clock

STOP_SHARE, KILL_SHARE = 1 / 4, 1 / 8
"""The command gets SIGTERM when only this share of the lease is left, and SIGKILL at this one."""
LEASE_SECONDS_MIN = 1.0
TELLING_SECONDS = 0.05
USAGE = "multipaxos lock KEY -- COMMAND"
UNITS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400}


@Parsed
def duration(text: str, name: str) -> float:
    """Parse a number of seconds, minutes, hours or days."""
    found = re.fullmatch(r"([0-9]{1,9}(?:\.[0-9]+)?)([smhd]?)", text)
    if found is None or not float(found[1]):
        raise must_be(name, "a time above 0, such as 90s, 15m, 1h or 7d", text)
    return float(found[1]) * UNITS[found[2]]


class _LockCommand(click.Command):
    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Otherwise an option that is meant for the command could be taken for one of ours.
        if "--" not in args and not set(args) & set(ctx.help_option_names):
            raise BadInputError(f"Put -- before the command: {USAGE}")
        command = tuple(args[[*args, "--"].index("--") + 1 :])
        rest = super().parse_args(ctx, args)
        if ctx.params["command"] != command:
            raise BadInputError(f"Put one KEY before --: {USAGE}")
        return rest


@click.command(cls=_LockCommand, short_help="Run a command while holding a lock.")
@click.argument("key")
@click.argument("command", metavar="-- COMMAND...", nargs=-1, required=True)
@click.option("--no-wait", is_flag=True, help="Try once: do nothing if somebody holds the lock.")
@option("--wait", metavar="TIME", type=duration, help="Give up after this long, such as 90s or 1h.")
@option(
    "--period",
    metavar="TIME",
    type=duration,
    help="Run at most once in each such period, such as 1h or 1d, counted from midnight UTC. "
    "Tries once, unless --wait is given.",
)
@seconds_option(
    "--lease", default=10.0, help="For how many seconds the lock outlasts a holder that dies."
)
@option("--name", metavar="NAME", help="What others see. Default: this host and process.")
@number_option(
    "--busy-code",
    within=(0, 255),
    default=EXIT_NOT_DONE,
    help="The exit code if somebody else has the lock or the period.",
)
@cluster_options(timeout=timeout_option(default=30.0), has_json=False)
def lock(
    targets: Targets,
    *,
    key: str,
    command: tuple[str, ...],
    no_wait: bool,
    wait: float | None,
    period: float | None,
    lease: float,
    name: str | None,
    busy_code: int,
) -> None:
    """
    Wait for the lock KEY, run COMMAND while holding it, and release it.

    COMMAND finds the fencing token in MULTIPAXOS_TOKEN, and gets the signals that this process
    gets. If the lock cannot be renewed, or this process is killed or paused, COMMAND and all that
    it has started get SIGTERM, and then SIGKILL, before anybody else can have the lock.

    The exit code is that of COMMAND. Exit code 3: somebody else has the lock or the period; only a
    terminal gets a message. Exit code 1, with a message: no server answered, or the lock was lost.
    """
    if no_wait and wait:
        raise BadInputError("--no-wait and --wait exclude each other: use one of them.")
    if lease < LEASE_SECONDS_MIN:
        raise must_be("--lease", "at least 1 second, to end the command in time", f"{lease:g}")
    if not key:
        raise BadInputError("KEY is empty: name the lock.")
    _check_program(command[0])
    job = _Job(command, lease)
    watchdog.handle_signals(job.pass_on)
    began_at = time.time()
    try:
        with (
            asking(targets, key, name or "", key=key, is_read=True) as value,
            refusing(ValueError),
        ):
            if period and time.time() // period > began_at // period:
                click.echo("A period may be skipped: it ended before a server answered.", err=True)
            held = Lock(value, key=key, name=name, lease_seconds=lease)
            has_run = held.run_once(
                partial(job.run, held),
                period_seconds=period,
                timeout_seconds=wait or (0 if no_wait or period else None),
            )
    except LockLostError:
        has_run, job.is_lost = True, True
    except NoResultError as error:
        if job.signals is None:
            error.message = f"The command was not run. {error.message}"  # type: ignore[misc]
        raise
    if job.is_lost or (has_run and job.code is None):
        fate = "was ended" if job.code is None else f"has exited with code {job.code}"
        raise FailedError(f"The lock {shortened(key)} was lost, and the command {fate}.")
    if not has_run and sys.stderr.isatty():
        what = "the lock or this period" if period else "the lock"
        click.echo(f"not done: somebody else has {what}", err=True)
    sys.exit(job.code if has_run else busy_code)


def _check_program(name: str) -> None:
    """Fail early: otherwise this host would use up a period that another could have run."""
    if shutil.which(name) is not None:
        return
    if os.sep in name and Path(name).exists():
        raise FailedError(f"{shortened(name)} cannot be executed.", watchdog.EXIT_NOT_EXECUTABLE)
    raise FailedError(f"{shortened(name)} is not found.", watchdog.EXIT_NOT_FOUND)


class _Job:
    """
    Runs *command* under a :mod:`.watchdog`.

    State: the *signals* to pass on, once it runs; its exit *code*, if it has ended by itself.
    """

    def __init__(self, command: tuple[str, ...], lease_seconds: float) -> None:
        self.command = command
        self.lease_seconds = lease_seconds
        self.signals: list[int] | None = None
        self.code: int | None = None
        self.is_lost = False

    def pass_on(self, number: int, _frame: object) -> None:
        if self.signals is None:
            sys.exit(watchdog.EXIT_SIGNAL + number)
        self.signals.append(number)

    def run(self, held: Lock, token: int) -> None:
        signals = self.signals = []
        watchdog.adopt_orphans()
        line, its_end = socket.socketpair()
        with line, its_end:
            os.set_inheritable(its_end.fileno(), True)  # noqa: FBT003
            # In a group of its own, so that what kills or pauses this one does not reach it.
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", watchdog.__file__, str(its_end.fileno())],
                env={**os.environ, "MULTIPAXOS_TOKEN": str(token)},
                close_fds=False,
                process_group=0,
            )
            its_end.close()
            grace_seconds = self.lease_seconds * (STOP_SHARE - KILL_SHARE)
            clock, group = choose_clock(sys.platform), os.getpgrp()
            _send(line, command=self.command, group=group, clock=clock, grace_seconds=grace_seconds)
            stop_at = 0.0
            while process.returncode is None:
                process.send_signal(signal.SIGCONT)  # In case somebody has paused it.
                # The clock is read first, so a pause here can only make the time earlier.
                now, left = boot_seconds(), held.seconds_left
                stop_at = (
                    now + left - self.lease_seconds * STOP_SHARE if left else min(now, stop_at)
                )
                _send(line, stop_at=stop_at, signal=signals.pop(0) if signals else 0)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(TELLING_SECONDS)
            self._conclude(line)

    def _conclude(self, line: socket.socket) -> None:
        said: dict[str, Any] = {}
        with suppress(OSError), line.makefile("rb") as answers:
            for answer in answers:
                said |= json.loads(answer)
        if "code" not in said:
            while watchdog.signal_all(said.get("pid"), signal.SIGKILL):
                with suppress(ChildProcessError):
                    os.wait()
            raise FailedError("The command was killed, because its watchdog process has died.")
        self.code = said["code"]
        if "error" in said:
            raise FailedError(f"The command cannot be executed: {said['error']}.", said["code"])


def _send(line: socket.socket, **order: object) -> None:
    with suppress(OSError):
        line.sendall(json.dumps(order).encode() + b"\n")
