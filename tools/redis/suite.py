"""
Run Redis' own tests of its data types and messages against a follower of three servers.

It needs tclsh, and a checkout of Redis 7.0 or 7.2. It runs a copy of the tests.

Apart from the tests that need a missing feature, these are known to fail:

- sorted sets: four expect scores with 17 digits.
- lists: two expect a waiting client to pop at the same instant as the push.
- streams: two set ``stream-node-max-entries``.
- pubsub: one unsubscribes in a transaction.
- keyspace: one compares the times of XINFO, which drift, and one uses a key that is too long.
- sort: two are refused as too costly.
- bitfield: one expects Redis' wording of an error.
- bitops: one reads ``rdb_changes_since_last_save``.
- hyperloglog: one expects a cached count.
- scripting: one exceeds the time limit.
"""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

import multipaxos

TYPES = ("hash", "set", "zset", "list", "list-2", "list-3", "stream", "stream-cgroups")
UNITS = (*TYPES, "keyspace", "scan", "sort", "bitfield", "bitops", "hyperloglog", "geo", "pubsub")
ON_REQUEST = ("scripting",)
"""Units that run only if named. Many tests there concern Redis' internals: select with --only."""
OPTIONS = ("--ignore-encoding", "--ignore-digest", "--durable", "--clients", "1")
UNKNOWN_COMMAND = re.compile(r"n (?:sub)?command '(\w+)'")
"""Matches the error for an unknown command, whose beginning Redis' runner cuts off."""
NOT_RUN = "sanitize dump"
"""Matches the names of the tests that need DUMP."""
OUTCOME = re.compile(r"(?ms)^\[(ok|err|ignore|skip|exception|TIMEOUT)\]: (.*?)(?=^\[|\Z)")


def find_master(config: Path) -> str | None:
    """Return the cluster's master, or None until it has a master and serves requests."""
    with suppress(multipaxos.ClientError), multipaxos.connect(config) as store:
        store.size()
        master: str | None = store.status()["master"]
        return master
    return None


@contextmanager
def follower(directory: Path, first_port: int) -> Iterator[int]:
    """Run three servers, and yield the client port of one that is not the master."""
    ports = dict(zip("ABC", range(first_port, first_port + 3), strict=True))
    config = directory / "cluster.toml"
    config.write_text(
        'cluster = "main"\n'
        + "".join(
            f'[servers.{uid}]\npeer = "127.0.0.1:{port + 3}"\nclient = "127.0.0.1:{port}"\n'
            for uid, port in ports.items()
        )
    )
    command = [sys.executable, "-m", "multipaxos", "cluster", "--elect-master", "--quiet"]
    command += ["--config", str(config), "--state-dir", str(directory / "state")]
    with (
        (directory / "servers.log").open("wb") as log,
        subprocess.Popen(command, stdout=log, stderr=log) as servers,  # noqa: S603 - ourselves
    ):
        try:
            while (master := find_master(config)) is None:
                if servers.poll() is not None:
                    sys.exit(f"The servers did not start: see {log.name}.")
                time.sleep(0.5)
            yield next(port for uid, port in ports.items() if uid != master)
        finally:
            servers.terminate()


@contextmanager
def proxy(directory: Path, port: int) -> Iterator[int]:
    """Run a proxy for the servers in *directory*, and yield its *port*."""
    command = [sys.executable, "-m", "multipaxos", "proxy", "--listen", f"127.0.0.1:{port}"]
    command += ["--config", str(directory / "cluster.toml")]
    log = directory / "proxy.log"
    with (
        log.open("wb") as file,
        subprocess.Popen(command, stdout=file, stderr=file) as process,  # noqa: S603 - ourselves
    ):
        try:
            while "is ready" not in log.read_text():
                if process.poll() is not None:
                    sys.exit(f"The proxy did not start: see {log}.")
                time.sleep(0.5)
            yield port
        finally:
            process.terminate()


def run(unit: str, directory: Path, port: int, runner_options: list[str]) -> Counter[str]:
    """Run the tests of *unit*, print those that fail, and count all outcomes."""
    name = f"unit/type/{unit}" if unit in TYPES else f"unit/{unit}"
    command = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", str(port)]
    command += [*OPTIONS, "--tags", "-needs:debug -needs:pfdebug -needs:repl", "--timeout", "3600"]
    command += ["--skiptest", f"/{NOT_RUN}", "--single", name, *runner_options]
    log = directory / f"{unit}.log"
    with log.open("wb") as file:
        subprocess.run(command, cwd=directory, stdout=file, check=False)  # noqa: S603 - the user's
    counts: Counter[str] = Counter()
    output = re.sub(r"\x1b\[[0-9;]*m", "", log.read_text(encoding="latin-1"))
    for outcome, text in OUTCOME.findall(output.partition("The End")[0]):
        lacking = UNKNOWN_COMMAND.search(text) if outcome == "err" else None
        if outcome == "skip" and re.search(NOT_RUN, text):
            counts["not applicable"] += 1
        elif outcome in ("ok", "skip"):
            counts["passed" if outcome == "ok" else "skipped"] += 1
        elif lacking or outcome == "ignore":
            counts["not applicable"] += 1
            if lacking:
                print(f"  needs {lacking[1]}:", text.splitlines()[0])
        else:
            counts["failed"] += 1
            print("  FAILED:", *(line[:200] for line in text.splitlines()[:2]), sep="\n    ")
    return counts


def main() -> int:
    """Return 1 if any test has failed."""
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other options go to its runner.")
    parser.add_argument("checkout", type=Path, help="Redis' source, with its folder tests")
    parser.add_argument("--unit", action="append", choices=UNITS + ON_REQUEST, help="default: all")
    parser.add_argument("--port", type=int, default=26440, help="the first of six (default: 26440)")
    parser.add_argument("--proxy", action="store_true", help="through a proxy, at a seventh port")
    options, runner_options = parser.parse_known_args()
    if not (options.checkout / "tests" / "test_helper.tcl").is_file():
        parser.error(f"{options.checkout} is not a checkout of Redis")
    if shutil.which("tclsh") is None:
        parser.error("tclsh is missing: apt-get install tcl")

    directory = Path(tempfile.mkdtemp(prefix="redis-suite-"))
    helper = shutil.copytree(options.checkout / "tests", directory / "tests") / "test_helper.tcl"
    tuning = Path(__file__).with_name("tuning.tcl").read_text()
    start = "\nif {$::client} {"
    helper.write_text(helper.read_text().replace(start, f"\n{tuning}{start}"))
    print(f"The logs are in {directory}.", flush=True)
    failed = 0
    with (
        follower(directory, options.port) as direct,
        proxy(directory, options.port + 6) if options.proxy else nullcontext(direct) as port,
    ):
        for unit in options.unit or UNITS:
            counts = run(unit, directory, port, runner_options)
            print(f"{unit}:", ", ".join(f"{n} {what}" for what, n in counts.items()), flush=True)
            failed += counts["failed"] + (not counts)
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
