"""``multipaxos lock``: run a command while holding a lock."""

import os
import re
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from pathlib import Path

import click
from typing_extensions import override

from multipaxos.cli.entry import EXIT_FAILED, EXIT_NOT_DONE, BadInputError, FailedError, refusing
from multipaxos.cli.failures import NOTHING_CHANGED, NoResultError
from multipaxos.cli.lock_job import EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, EXIT_SIGNAL, Job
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
from multipaxos.cli.watchdog import FIRST_LINE_BYTES
from multipaxos.recipes import Lock, LockLostError
from multipaxos.recipes.periods import NotBegunError, Period, bounds

LEASE_SECONDS_MIN = 1.0
USAGE = "multipaxos lock KEY -- COMMAND"
UNITS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400}

_ENV_LINE = re.compile(rb"#![ \t]*(?:/usr)?/bin/env[ \t]+(?:-S[ \t]*)?(\w[\w.+-]*\r?)[ \t\n]")


def _time_type(*, may_be_zero: bool) -> Parsed[float]:
    """Return the type of a number of seconds, minutes, hours or days."""
    wanted = "a time" if may_be_zero else "a time above 0"

    def seconds(text: str, name: str) -> float:
        found = re.fullmatch(r"([0-9]{1,9}(?:\.[0-9]+)?)([smhd]?)", text)
        if found is None or not (may_be_zero or float(found[1])):
            raise must_be(name, f"{wanted}, such as 90s, 15m, 1h or 7d", text)
        return float(found[1]) * UNITS[found[2]]

    return Parsed(seconds)


duration, patience = _time_type(may_be_zero=False), _time_type(may_be_zero=True)


class _LockCommand(click.Command):
    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Otherwise an option that is meant for the command could be taken for one of ours.
        end = [*args, "--"].index("--")
        ours, command = args[:end], tuple(args[end + 1 :])
        has_help = bool(set(ours) & set(ctx.help_option_names))
        is_commands_help = has_help and self._names_a_command(ctx, ours)  # As in: KEY df -h
        if "--" not in args and (is_commands_help or not has_help):
            raise BadInputError(f"Put -- before the command: {USAGE}")
        if not is_commands_help:
            rest = super().parse_args(ctx, args)
            if ctx.params["command"] == command:
                return rest
        raise BadInputError(f"Put one KEY before --: {USAGE}")

    def _names_a_command(self, ctx: click.Context, words: list[str]) -> bool:
        trial = click.Context(self, ctx.parent, resilient_parsing=True)
        super().parse_args(trial, list(words))
        return bool(trial.params["command"])


@click.command(cls=_LockCommand)
@click.argument("key")
@click.argument("command", metavar="-- COMMAND...", nargs=-1, required=True)
@click.option("--no-wait", is_flag=True, help="Try once: do nothing if somebody holds the lock.")
@option("--wait", metavar="TIME", type=patience, help="Give up after this long, such as 90s or 1h.")
@option(
    "--period",
    metavar="TIME",
    type=duration,
    help="Run at most once in each such period of this host's clock, such as 1h or 1d, "
    "counted from midnight. All hosts need the same --zone. Tries once, unless --wait is given.",
)
@option("--zone", metavar="ZONE", help="The period's time zone, such as Asia/Tokyo. Default: UTC.")
@click.option(
    "--leave-running", is_flag=True, help="Do not end what COMMAND leaves behind, such as a daemon."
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
    zone: str | None,
    leave_running: bool,
    lease: float,
    name: str | None,
    busy_code: int,
) -> None:
    """
    Wait for the lock KEY, run COMMAND while holding it, and release it.

    COMMAND finds the fencing token in MULTIPAXOS_TOKEN, and gets the signals that this process
    gets. If the lock cannot be renewed, or this process is killed or paused, COMMAND and all that
    it has started get SIGTERM, and then SIGKILL, before anybody else can have the lock, unless the
    host is frozen or they belong to another user. Without --leave-running, so does what COMMAND
    leaves in the background. A message names what was ended.

    The exit code is that of COMMAND. Exit code 3: somebody else has the lock or the period; under
    cron that is silent, unless the job may have missed this period. Exit code 1, with a message: no
    server answered, or the lock was lost.
    """
    if no_wait and wait:
        raise BadInputError("--no-wait and --wait exclude each other: use one of them.")
    if lease < LEASE_SECONDS_MIN:
        raise must_be("--lease", "at least 1 second, to end the command in time", f"{lease:g}")
    if not key:
        raise BadInputError("KEY is empty: name the lock.")
    if zone is not None and not period:
        raise BadInputError("--zone needs --period.")
    # Before a server is asked: a start that is held up must not use up the next period.
    with refusing(ValueError):
        times = bounds(time.time(), period, zone) if period else None
    if wait is None:
        wait = 0 if no_wait or period else inf
    with Job(_find_program(command[0]), command, leaves_running=leave_running) as job:
        end = time.monotonic() + wait
        with (
            _explained(job, key),
            asking(targets, key, name or "", key=key, is_read=True, wait_seconds=wait) as value,
            refusing(ValueError),
        ):
            value.timeout_seconds = targets.timeout_seconds  # However long the start has taken.
            held = Lock(value, key=key, name=name, lease_seconds=lease)
            its_period = Period(held.leases, key, times) if times else None
            left = max(0.0, end - time.monotonic())
            has_run = held._run(partial(job.run, held), its_period, left)  # noqa: SLF001
            if has_run and job.code is None:
                raise LockLostError
        if job.code is not None:
            sys.exit(job.code if job.code >= 0 else EXIT_SIGNAL - job.code)
    if sys.stderr.isatty():
        what = "the lock or this period" if period else "the lock"
        click.echo(f"not done: somebody else has {what}", err=True)
    sys.exit(busy_code)


@contextmanager
def _explained(job: Job, key: str) -> Iterator[None]:
    """Let errors say what has become of the command."""
    try:
        yield
    except LockLostError as error:
        fate = "was ended" if job.code is None else f"has exited with code {job.code}"
        raise FailedError(f"The lock {shortened(key)} was lost, and the command {fate}.") from error
    except NotBegunError as error:
        is_missing = isinstance(error.__cause__, FileNotFoundError)
        code = EXIT_NOT_FOUND if is_missing else EXIT_NOT_EXECUTABLE
        code = code if error.__cause__ else EXIT_FAILED
        raise FailedError(f"The command was not run: {error}.", code) from error
    except NoResultError as error:
        if job.code is None:
            # A request without an answer may still take the lock, for one lease.
            said = error.message.replace(NOTHING_CHANGED, "")
            error.message = f"The command was not run. {said}"  # type: ignore[misc]
        raise


def _find_program(name: str) -> str:
    """Return the path of the program *name*, or fail before this host keeps others out."""
    if path := shutil.which(name):
        # To the system, env is the interpreter, so such a script would seem to have begun.
        if (interpreter := _named_after_env(path)) and not shutil.which(interpreter):
            said = f"{shortened(name)} needs {shortened(interpreter)}, which is not found."
            raise FailedError(said, EXIT_NOT_FOUND)
        return path
    if os.sep in name and Path(name).exists():
        raise FailedError(f"{shortened(name)} cannot be executed.", EXIT_NOT_EXECUTABLE)
    raise FailedError(f"{shortened(name)} is not found.", EXIT_NOT_FOUND)


def _named_after_env(path: str) -> str | None:
    """Return NAME if the file at *path* begins with ``#!/usr/bin/env NAME``."""
    with suppress(OSError), Path(path).open("rb") as file:
        found = _ENV_LINE.match(file.readline(FIRST_LINE_BYTES))
        return os.fsdecode(found[1]) if found else None
    return None
