"""
Large work on three servers with 2 GiB each, on Linux: ``python -m benchmarks.large``.

It sends the lines of ``tests/commands/large.py``, which name every declared command: on collections
of a million, on collections of 200,000, and 100,000 times in a transaction and in a script. The
requests go to the master, a follower and the proxy in turn. The exit code is 1 if one is refused,
if the master changes, or if a server stalls for so long that it could lose a lease.
"""

import argparse
import re
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from itertools import cycle, groupby
from typing import NamedTuple

from benchmarks.stalls import SECONDS_MAX, Probe, Row, capped_servers, in_transaction
from tests.commands import large
from tests.commands.large import fillings_of, keys_in, words_of

from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.machines.keyed import COMMANDS

MILLION, MANY, REPEATS = 1_000_000, 200_000, 100_000
FILLED_TOGETHER = 20_000
SCRIPT = b"""local at = 1
while at <= #ARGV do
  redis.call(unpack(ARGV, at + 1, at + ARGV[at]))
  at = at + 1 + ARGV[at]
end"""
"""Runs the commands in its arguments, each of which follows its number of words."""


class Case(NamedTuple):
    """The *lines* to send in one request of this *kind*, on collections of *size* elements."""

    kind: str
    size: int
    lines: Sequence[str]

    def keys(self) -> list[str]:
        """Return the large keys that it needs."""
        return sorted({key for line in self.lines for key in keys_in(line)})

    def commands(self) -> list[Words]:
        """Return what the client sends."""
        if self.kind == "alone":
            return [words_of(self.lines[0], self.size)]
        # Each line gets a destination of its own, because they store different types.
        lines = [line.replace(" other", f" other{at}") for at, line in enumerate(self.lines)]
        each = [words_of(line, self.size, at) for at, line in zip(range(REPEATS), cycle(lines))]
        if self.kind == "MULTI":
            return in_transaction(each)
        return [(b"EVAL", SCRIPT, b"0", *(w for one in each for w in (b"%d" % len(one), *one)))]

    def described(self) -> str:
        """Return its kind, its size, and its line."""
        what = self.lines[0] if len(self.lines) == 1 else "all small commands in turn"
        return f"{self.kind:7}{self.size:10,}  {what}"


def all_cases(*, is_each: bool) -> list[Case]:
    """Return the cases. Unless *is_each* is true, most small commands share one request."""
    small = (*large.SMALL_WRITES, *large.SMALL_READS)
    mixed = [line for line in small if line not in large.APART]
    alone = [line for line in small if line not in large.FEWER] if is_each else large.APART
    return [
        *(Case("alone", MILLION, [line]) for line in large.MILLION),
        *(Case("alone", MANY, [line]) for line in large.OTHERS),
        *(
            Case(kind, MANY, lines)
            for lines in (*([line] for line in alone), mixed)
            for kind in ("MULTI", "script")
        ),
    ]


def fill(probe: Probe, keys: Sequence[str], size: int) -> None:
    """Empty the store, and give the *keys* their elements. Keep a copy of each collection."""
    probe.client.flushall()
    commands = [words_of(line, size) for line in large.SMALL_KEYS]
    for key in keys:
        commands += fillings_of(key, size)
        commands.append((b"COPY", key.encode(), b"kept:" + key.encode()))
    for is_short, (*some,) in groupby(commands, lambda words: words[0] == b"XADD"):
        step = FILLED_TOGETHER if is_short else 1
        for begin in range(0, len(some), step):
            is_done = probe.send(some[begin : begin + step])
            assert is_done, probe.error


def measure(probe: Probe, cases: Sequence[Case]) -> Iterator[tuple[bool, str]]:
    """Yield for each case whether it has passed, and its figures."""
    ways, by_keys = cycle(("master", "follower", "proxy")), lambda one: (one.size, one.keys())
    for (size, keys), (*some,) in groupby(sorted(cases, key=by_keys), by_keys):
        fill(probe, keys, size)
        for case in some:
            row, master = Row(next(ways), case.commands()), probe.master()
            began = time.monotonic()
            stall, error = probe.longest_stall(row), probe.error
            error = error or ("" if probe.master() is master else "the master has changed")
            took = f"{time.monotonic() - began:6.1f} s, stall {stall:.3f} s  {row.way:9}"
            yield not error and stall <= SECONDS_MAX, f"{took}{case.described()}  {error}"
            has_written = not all(COMMANDS[line.split()[0]].reads for line in case.lines)
            if has_written and case is not some[-1]:
                _put_back(probe, keys, size)


def _put_back(probe: Probe, keys: Sequence[str], size: int) -> None:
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
    each = "give each small command a transaction and a script of its own; that takes hours"
    parser.add_argument("--each", action="store_true", help=each)
    options = parser.parse_args()
    wanted, failed = re.compile(options.only).search, 0
    cases = [case for case in all_cases(is_each=options.each) if wanted(case.described())]
    with tempfile.TemporaryDirectory() as directory, capped_servers(directory, "ABC") as probe:
        for has_passed, text in measure(probe, cases):
            failed += not has_passed
            sys.stdout.write(f"{'ok    ' if has_passed else 'FAILED'}{text}\n")
            sys.stdout.flush()
    sys.stdout.write(f"{len(cases) - failed} passed, {failed} failed\n")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
