"""Run programs that were written for Redis on three servers, kill the master, and print a table."""

import argparse
import shutil
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from harness.live.programs import Processes
from tools.applications.catalog import PROGRAMS, NotInstalledError, Program
from tools.applications.scenarios import QUEUES, FailedError, drain, fail_over, fail_over_valkey

from multipaxos.instruments.cli.server_harness import interrupt_on_first_signal


def version_and_result(
    program: Program, scenario: Callable[[Program, Processes], str]
) -> tuple[str, str]:
    """Install *program*, and run the *scenario*. The logs are kept only after a failure."""
    try:
        version = program.install()
    except NotInstalledError as error:
        return "", f"not run: {error}"
    directory = Path(tempfile.mkdtemp(prefix="application-"))
    try:
        with Processes(directory) as processes:
            result = scenario(program, processes)
    except FailedError as error:
        return version, f"failed: {error} (logs: {directory})"
    shutil.rmtree(directory)
    return version, result


def main() -> int:
    """Return 1 unless all programs pass."""
    parser = argparse.ArgumentParser(prog="python -m tools.applications", description=__doc__)
    parser.add_argument("program", nargs="*", help=f"{', '.join(PROGRAMS)} (default: all)")
    parser.add_argument(
        "--full",
        choices=["direct", "proxy"],
        help="instead, have the job queues fill the store and drain it, at a follower or a proxy",
    )
    parser.add_argument(
        "--valkey",
        action="store_true",
        help="instead, run them on multipaxos valkey, and kill its primary",
    )
    options = parser.parse_args()
    scenario: Callable[[Program, Processes], str]
    if options.valkey:
        available = [*PROGRAMS]
        scenario = fail_over_valkey
    elif options.full:
        available = [*QUEUES]
        scenario = partial(drain, has_proxy=options.full == "proxy")
    else:
        # "make celery" runs Celery through a failover.
        available = [name for name in PROGRAMS if name != "celery"]
        scenario = fail_over
    names = options.program or available
    if unknown := [name for name in names if name not in available]:
        parser.error(f"there is no program {unknown[0]!r}: choose from {', '.join(available)}")
    interrupt_on_first_signal()
    print("| program | version | result |\n|---|---|---|", flush=True)
    results = set()
    for name in names:
        version, result = version_and_result(PROGRAMS[name], scenario)
        print(f"| {PROGRAMS[name].title} | {version} | {result} |", flush=True)
        results.add(result)
    return int(not all(result.startswith("passed") for result in results))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
