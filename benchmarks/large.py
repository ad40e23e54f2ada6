"""
Large work on three servers with 2 GiB each, on Linux: ``python -m benchmarks.large``.

It sends the lines of ``harness/workloads/large_workloads.py``, which name every declared command:
on collections of a million, on collections of 200,000, and 100,000 times in a transaction and in a
script. The requests go to the master, a follower and the proxy in turn. The exit code is 1 if one
is refused, if the master changes, or if a server stalls for so long that it could lose a lease.
"""

import argparse
import re
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from itertools import cycle, groupby
from typing import NamedTuple

from benchmarks.stalls import STALL_SECONDS_MAX, Probe, Request, capped_servers, in_transaction
from harness.workloads import large_workloads
from harness.workloads.large_workloads import expand_template, required_keys, setup_commands_for_key

from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.keyed_machine import COMMANDS

MILLION = 1_000_000
MANY = 200_000
REPEATS = 100_000
FILL_BATCH_SIZE = 20_000
SCRIPT = b"""local at = 1
while at <= #ARGV do
  redis.call(unpack(ARGV, at + 1, at + ARGV[at]))
  at = at + 1 + ARGV[at]
end"""
"""Runs the commands in ARGV. Each command is preceded by its length."""


class Case(NamedTuple):
    """The command templates (*lines*) of one request, on collections of *size* elements."""

    kind: str
    size: int
    lines: Sequence[str]

    def keys(self) -> list[str]:
        """Return the large keys that it needs."""
        return sorted({key for line in self.lines for key in required_keys(line)})

    def commands(self) -> list[RawCommand]:
        """Return what the client sends."""
        if self.kind == "alone":
            return [expand_template(self.lines[0], self.size)]
        # Each line gets a destination of its own, because they store different types.
        lines = [line.replace(" other", f" other{index}") for index, line in enumerate(self.lines)]
        commands = [
            expand_template(line, self.size, index)
            for index, line in zip(range(REPEATS), cycle(lines))
        ]
        if self.kind == "MULTI":
            return in_transaction(commands)
        arguments: list[bytes] = []
        for command in commands:
            arguments += [b"%d" % len(command), *command]
        return [(b"EVAL", SCRIPT, b"0", *arguments)]

    def describe(self) -> str:
        """Return its kind, its size, and its line."""
        what = self.lines[0] if len(self.lines) == 1 else "all small commands in turn"
        return f"{self.kind:7}{self.size:10,}  {what}"


def all_cases(*, separately: bool) -> list[Case]:
    """Return the cases. Unless *separately* is true, most small commands share one request."""
    small = (*large_workloads.SMALL_WRITES, *large_workloads.SMALL_READS)
    mixed = [line for line in small if line not in large_workloads.UNMIXABLE_WRITES]
    alone: Sequence[str] = large_workloads.UNMIXABLE_WRITES
    if separately:
        alone = [line for line in small if line not in large_workloads.COSTLIER_WRITES]
    return [
        *(Case("alone", MILLION, [line]) for line in large_workloads.MILLION_ELEMENT_COMMANDS),
        *(Case("alone", MANY, [line]) for line in large_workloads.BULK_COMMANDS),
        *(
            Case(kind, MANY, lines)
            for lines in (*([line] for line in alone), mixed)
            for kind in ("MULTI", "script")
        ),
    ]


def fill(probe: Probe, keys: Sequence[str], size: int) -> None:
    """Empty the store, and give the *keys* their elements. Keep a copy of each collection."""
    probe.client.flushall()
    commands = [expand_template(line, size) for line in large_workloads.SMALL_KEY_SETUP]
    for key in keys:
        commands += setup_commands_for_key(key, size)
        commands.append((b"COPY", key.encode(), b"kept:" + key.encode()))
    for is_short, (*group,) in groupby(commands, lambda command: command[0] == b"XADD"):
        step = FILL_BATCH_SIZE if is_short else 1
        for begin in range(0, len(group), step):
            is_done = probe.send(group[begin : begin + step])
            assert is_done, probe.error


def measure(probe: Probe, cases: Sequence[Case]) -> Iterator[tuple[bool, str]]:
    """Yield for each case whether it has passed, and its figures."""

    def by_keys(case: Case) -> tuple[int, list[str]]:
        return case.size, case.keys()

    routes = cycle(("master", "follower", "proxy"))
    for (size, keys), (*group,) in groupby(sorted(cases, key=by_keys), by_keys):
        fill(probe, keys, size)
        for case in group:
            request = Request(next(routes), case.commands())
            master = probe.master()
            began = time.monotonic()
            stall = probe.longest_stall(request)
            error = probe.error
            if not error and probe.master() is not master:
                error = "the master has changed"
            took = f"{time.monotonic() - began:6.1f} s, stall {stall:.3f} s  {request.mode:9}"
            yield not error and stall <= STALL_SECONDS_MAX, f"{took}{case.describe()}  {error}"
            has_written = not all(COMMANDS[line.split()[0]].is_read for line in case.lines)
            if has_written and case is not group[-1]:
                _restore_keys(probe, keys, size)


def _restore_keys(probe: Probe, keys: Sequence[str], size: int) -> None:
    if "k" in keys or not probe.client.exists(*(f"kept:{key}" for key in keys), "text"):
        fill(probe, keys, size)
        return
    probe.send([(b"SELECT", b"1"), (b"FLUSHDB",)])
    for key in keys:
        probe.client.copy(f"kept:{key}", key, replace=True)


def main() -> int:
    """Print a line for each case."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="send only cases that match this expression")
    each_help = "give each small command a transaction and a script of its own; that takes hours"
    parser.add_argument("--each", action="store_true", help=each_help)
    options = parser.parse_args()
    wanted = re.compile(options.only).search
    failed = 0
    cases = [case for case in all_cases(separately=options.each) if wanted(case.describe())]
    with tempfile.TemporaryDirectory() as directory, capped_servers(directory, "ABC") as probe:
        for has_passed, text in measure(probe, cases):
            failed += not has_passed
            sys.stdout.write(f"{'ok    ' if has_passed else 'FAILED'}{text}\n")
            sys.stdout.flush()
    sys.stdout.write(f"{len(cases) - failed} passed, {failed} failed\n")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
