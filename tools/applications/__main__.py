"""Run programs that were written for Redis on three servers, kill the master, and print a table."""

import argparse
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from tools.applications.catalog import PROGRAMS, NotInstalledError, Program
from tools.applications.deployment import Deployment
from tools.celery.servers import Multipaxos, Processes, comes_true

from multipaxos.instruments.cli.processes import interrupt_once, loopback_servers

JOBS = 50
"""At least so many run before the kill, and so many are sent after it."""
PAUSE_SECONDS = 0.1
WAIT_SECONDS = 120
PASSED = "passed"


class FailedError(Exception):
    """A program has not done its work; the message says how."""


def fail_over(program: Program, processes: Processes) -> None:
    """Run an instance of *program* at each follower, and kill the master. Raises FailedError."""
    servers = Multipaxos(processes, loopback_servers("ABC"))
    servers.start_all()
    master = servers.wait_for_master()
    urls = {uid: f"redis://{one.client}" for uid, one in servers.addresses.items() if uid != master}
    work = Deployment(program, processes, urls)

    def wait_for(what: str, condition: Callable[[], bool]) -> None:
        if not comes_true(lambda: bool(work.failed()) or condition(), seconds=WAIT_SECONDS):
            raise FailedError(f"waited {WAIT_SECONDS} s for {what}")
        if work.failed():
            raise FailedError(f"{work.failed()[0]} has exited")

    work.start()
    work.send(min(urls.values()), 100 * JOBS, pause_seconds=PAUSE_SECONDS)
    wait_for("a job at each instance", lambda: {one.instance for one in work.runs()} == {*urls})
    wait_for("the first jobs", lambda: len(work.runs()) >= JOBS)
    if servers.wait_for_master() != master:
        raise FailedError("the master has changed before the kill; is this machine overloaded?")
    servers.kill(master)
    before = len(work.sent())
    wait_for("jobs after the kill", lambda: len(work.sent()) >= before + JOBS)
    work.stop_sending()
    wait_for("the results", work.is_checked)
    wait_for("all jobs to run", lambda: not work.lost())
    if work.repeated():
        raise FailedError(f"{work.repeated()} jobs ran twice")


def version_and_result(program: Program) -> tuple[str, str]:
    """Install and try *program*. After a failure, its logs stay."""
    try:
        version = program.install()
    except NotInstalledError as error:
        return "", f"not run: {error}"
    directory = Path(tempfile.mkdtemp(prefix="application-"))
    try:
        with Processes(directory) as processes:
            fail_over(program, processes)
    except FailedError as error:
        return version, f"failed: {error} (logs: {directory})"
    shutil.rmtree(directory)
    return version, PASSED


def main() -> int:
    """Return 1 unless all programs pass."""
    parser = argparse.ArgumentParser(prog="python -m tools.applications", description=__doc__)
    parser.add_argument("program", nargs="*", help=f"{', '.join(PROGRAMS)} (default: all)")
    names = parser.parse_args().program or [*PROGRAMS]
    if unknown := [name for name in names if name not in PROGRAMS]:
        parser.error(f"there is no program {unknown[0]!r}: choose from {', '.join(PROGRAMS)}")
    interrupt_once()
    print("| program | version | result |\n|---|---|---|", flush=True)
    results = set()
    for name in names:
        version, result = version_and_result(PROGRAMS[name])
        print(f"| {PROGRAMS[name].title} | {version} | {result} |", flush=True)
        results.add(result)
    return int(results != {PASSED})


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
