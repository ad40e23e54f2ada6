"""``multipaxos lock``: run a command while holding a lock."""

import os
import re
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from math import inf
from pathlib import Path

import click
from typing_extensions import override

from multipaxos.cli.cluster_access.failures import NOTHING_CHANGED, NoResultError
from multipaxos.cli.cluster_access.requests import connect_for_request
from multipaxos.cli.cluster_access.targets import TargetServers, cluster_options
from multipaxos.cli.framework.entry_point import (
    EXIT_FAILED,
    EXIT_NOT_DONE,
    BadInputError,
    CliFailureError,
    as_bad_input,
)
from multipaxos.cli.framework.parameters import (
    ParsedType,
    invalid_value_error,
    number_option,
    option,
    quote_truncated,
    seconds_option,
    timeout_option,
)
from multipaxos.cli.lock_supervision.supervised_command import (
    EXIT_NOT_EXECUTABLE,
    EXIT_NOT_FOUND,
    EXIT_SIGNAL,
    SupervisedCommand,
)
from multipaxos.cli.lock_supervision.watchdog import FIRST_LINE_BYTES
from multipaxos.recipes import Lock, LockLostError
from multipaxos.recipes.locking.once_per_period import (
    JobNotStartedError,
    PeriodReservation,
    period_bounds,
)

LEASE_SECONDS_MIN = 1.0
USAGE = "multipaxos lock KEY -- COMMAND"
UNITS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86_400}

_ENV_LINE = re.compile(rb"#![ \t]*(?:/usr)?/bin/env[ \t]+(?:-S[ \t]*)?(\w[\w.+-]*\r?)[ \t\n]")


def _time_type(*, may_be_zero: bool) -> ParsedType[float]:
    """Return the type of a number of seconds, minutes, hours or days."""
    wanted = "a time" if may_be_zero else "a time above 0"

    def seconds(text: str, name: str) -> float:
        match = re.fullmatch(r"([0-9]{1,9}(?:\.[0-9]+)?)([smhd]?)", text)
        if match is None or not (may_be_zero or float(match[1])):
            raise invalid_value_error(name, f"{wanted}, such as 90s, 15m, 1h or 7d", text)
        return float(match[1]) * UNITS[match[2]]

    return ParsedType(seconds)


duration = _time_type(may_be_zero=False)
wait_duration = _time_type(may_be_zero=True)


class _LockCommand(click.Command):
    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Require "--", or an option that is meant for the command could be parsed as ours.
        end = [*args, "--"].index("--")
        lock_arguments = args[:end]
        command = tuple(args[end + 1 :])
        has_help = bool(set(lock_arguments) & set(ctx.help_option_names))
        # In "KEY df -h", the help flag belongs to the command.
        is_commands_help = has_help and self._names_a_command(ctx, lock_arguments)
        if "--" not in args and (is_commands_help or not has_help):
            raise BadInputError(f"Put -- before the command: {USAGE}")
        if not is_commands_help:
            rest = super().parse_args(ctx, args)
            if ctx.params["command"] == command:
                return rest
        raise BadInputError(f"Put one KEY before --: {USAGE}")

    def _names_a_command(self, ctx: click.Context, arguments: list[str]) -> bool:
        dry_run = click.Context(self, ctx.parent, resilient_parsing=True)
        super().parse_args(dry_run, list(arguments))
        return bool(dry_run.params["command"])


@click.command(cls=_LockCommand)
@click.argument("key")
@click.argument("command", metavar="-- COMMAND...", nargs=-1, required=True)
@click.option("--no-wait", is_flag=True, help="Try once: do nothing if somebody holds the lock.")
@option(
    "--wait", metavar="TIME", type=wait_duration, help="Give up after this long, such as 90s or 1h."
)
@option(
    "--period",
    metavar="TIME",
    type=duration,
    help="Run at most once in each such period of this host's clock, such as 1h or 1d, "
    "counted from midnight. All hosts need the same --zone. Tries once, unless --wait is given.",
)
@option("--zone", metavar="ZONE", help="The period's time zone, such as Asia/Tokyo. Default: UTC.")
@click.option(
    "--leave-running",
    is_flag=True,
    help="Do not kill processes that COMMAND leaves behind, such as a daemon.",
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
    targets: TargetServers,  # The servers to contact, and the timeout.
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
        raise invalid_value_error(
            "--lease", "at least 1 second, to end the command in time", f"{lease:g}"
        )
    if not key:
        raise BadInputError("KEY is empty: name the lock.")
    if zone is not None and not period:
        raise BadInputError("--zone needs --period.")
    # Fix the period before connecting, so that a delayed start does not use up the next period.
    started_at = time.time()
    with as_bad_input(ValueError):
        period_range = period_bounds(started_at, period, zone) if period else None
    if wait is None:
        tries_once = no_wait or period
        wait = 0 if tries_once else inf
    with SupervisedCommand(_find_program(command[0]), command, leaves_running=leave_running) as job:
        deadline = time.monotonic() + wait
        with (
            _explain_errors(job, key),
            connect_for_request(
                targets, key, name or "", key=key, is_read=True, wait_seconds=wait
            ) as client,
            as_bad_input(ValueError),
        ):
            client.timeout_seconds = targets.timeout_seconds  # Connecting has used up some of it.
            cluster_lock = Lock(client, key=key, name=name, lease_seconds=lease)
            leases = cluster_lock.leases
            # The reservation records in the cluster that the command has run in this period.
            reservation = PeriodReservation(leases, key, period_range) if period_range else None
            seconds_left = max(0.0, deadline - time.monotonic())
            run_job = partial(job.run, cluster_lock)
            has_run = cluster_lock._run_locked(run_job, reservation, seconds_left)  # noqa: SLF001
            if has_run and job.exit_code is None:
                raise LockLostError
        if job.exit_code is not None:
            if job.exit_code >= 0:
                sys.exit(job.exit_code)
            # A negative code means death by a signal, which shells report as 128 plus its number.
            sys.exit(EXIT_SIGNAL - job.exit_code)
    if period and zone is None and reservation and reservation.used_at is not None:
        _report_skipped_day(reservation.used_at, started_at, period)
    _tell_terminal_of_holder("the lock or this period" if period else "the lock")
    sys.exit(busy_code)


def _tell_terminal_of_holder(what: str) -> None:
    """Say that somebody else has *what*, except under cron, which would send that as mail."""
    if sys.stderr.isatty():
        click.echo(f"not done: somebody else has {what}", err=True)


def _report_skipped_day(used_at: float, started_at: float, period_seconds: float) -> None:
    """Say so if a period of UTC has swallowed a start that is due by this host's calendar."""
    used_on = datetime.fromtimestamp(used_at).astimezone().date()
    today = datetime.fromtimestamp(started_at).astimezone().date()
    # A period of several days is meant to skip the days in between.
    days_per_period = max(1, period_seconds // UNITS["d"])
    if abs(today - used_on).days >= days_per_period:
        click.echo(
            f"The command was not run on {today}: the run of {used_on} has used up this period, "
            "which is counted in UTC. Name this host's time zone with --zone.",
            err=True,
        )


@contextmanager
def _explain_errors(job: SupervisedCommand, key: str) -> Iterator[None]:
    """Add to error messages whether the command has run, and how it ended."""
    try:
        yield
    except LockLostError as error:
        outcome = "was ended" if job.exit_code is None else f"has exited with code {job.exit_code}"
        raise CliFailureError(
            f"The lock {quote_truncated(key)} was lost, and the command {outcome}."
        ) from error
    except JobNotStartedError as error:
        if isinstance(error.__cause__, FileNotFoundError):
            code = EXIT_NOT_FOUND
        elif error.__cause__:
            code = EXIT_NOT_EXECUTABLE
        else:
            code = EXIT_FAILED
        raise CliFailureError(f"The command was not run: {error}.", code) from error
    except NoResultError as error:
        if job.exit_code is None:
            # A request without an answer may still take the lock, for one lease.
            message = error.message.replace(NOTHING_CHANGED, "")
            error.message = f"The command was not run. {message}"  # type: ignore[misc]
        raise


def _find_program(name: str) -> str:
    """Return the path of the program *name*, or fail before the lock is taken."""
    quoted_name = quote_truncated(name)
    if path := shutil.which(name):
        # With "#!/usr/bin/env", exec succeeds even if the interpreter is missing, so the script
        # would seem to have started.
        interpreter = _env_interpreter(path)
        if interpreter and not shutil.which(interpreter):
            message = f"{quoted_name} needs {quote_truncated(interpreter)}, which is not found."
            raise CliFailureError(message, EXIT_NOT_FOUND)
        return path
    if os.sep in name and Path(name).exists():
        raise CliFailureError(f"{quoted_name} cannot be executed.", EXIT_NOT_EXECUTABLE)
    raise CliFailureError(f"{quoted_name} is not found.", EXIT_NOT_FOUND)


def _env_interpreter(path: str) -> str | None:
    """Return NAME if the file at *path* begins with ``#!/usr/bin/env NAME``."""
    with suppress(OSError), Path(path).open("rb") as file:
        match = _ENV_LINE.match(file.readline(FIRST_LINE_BYTES))
        return os.fsdecode(match[1]) if match else None
    return None
