"""The comparison's command line."""

import argparse
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.rivals.cases import CASES, Case

MOST = {"seconds": 3600, "warm_up": 3600, "repeat": 1000, "memory_writes": 1_000_000_000}
ROUND_TRIP_MS_MAX = 1000
PHASES = ("loads", "failover", "memory", "costs")
LOADS = tuple(case.name for case in CASES)

USUAL = {"seconds": 5.0, "warm_up": 1.0, "repeat": 3, "memory_writes": 1_000_000}
SHORT = {"seconds": 1.0, "warm_up": 0.5, "repeat": 1, "memory_writes": 20_000}
TABLES: dict[str, dict[str, Any]] = {
    "etcd": {
        "round_trips": "0,2,40",
        "phases": "loads",
        "loads": "one,resting,follower,resting-reads,follower-reads,many,reads,wide",
        "only_etcd": True,
        "seconds": 2.0,
        "repeat": 5,
    },
    "others": {
        "loads": "one,many,reads,piped,big",
        "seconds": 1.5,
        "warm_up": 0.5,
        "repeat": 5,
        "memory_writes": 100_000,
    },
}
"""The options behind each table of benchmarks/README.md."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """What the command line asks for."""

    phases: Sequence[str]
    cases: Sequence[Case]
    round_trips_ms: Sequence[float]
    only_etcd: bool
    seconds: float
    warm_up_seconds: float
    repeat: int
    memory_writes: int
    server_options: Sequence[str]
    has_key: bool
    has_users: bool
    data: Path | None
    table: str | None
    markdown: Path | None
    json: Path | None


def read_options(description: str | None) -> Options:
    """Return the options of the command line; an error ends the program."""
    parser = _parser(description)
    first = parser.parse_args()
    parser.set_defaults(
        **{**USUAL, **TABLES.get(first.table, {}), **(SHORT if first.short else {})}
    )
    found = parser.parse_args()
    for name, most in MOST.items():
        if not 0 < getattr(found, name) <= most:
            parser.error(f"--{name.replace('_', '-')} must be above 0 and at most {most:,}")
    for name, known in (("phases", PHASES), ("loads", LOADS)):
        unknown = set(getattr(found, name).split(",")) - set(known)
        if unknown:
            parser.error(f"--{name} takes {', '.join(known)}, not {', '.join(sorted(unknown))}")
    if found.data is not None and not found.data.is_dir():
        parser.error(f"--data: there is no directory {found.data}")
    for path in (found.markdown, found.json):
        if path is not None and not path.parent.is_dir():
            parser.error(f"{path} cannot be written: there is no directory {path.parent}")
    return Options(
        phases=found.phases.split(","),
        cases=[case for case in CASES if case.name in found.loads.split(",")],
        round_trips_ms=found.round_trips,
        only_etcd=found.only_etcd,
        seconds=found.seconds,
        warm_up_seconds=found.warm_up,
        repeat=found.repeat,
        memory_writes=found.memory_writes,
        server_options=found.server_options,
        has_key=found.cluster_key,
        has_users=found.users,
        data=found.data,
        table=found.table,
        markdown=found.markdown,
        json=found.json,
    )


def _parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description)
    add = parser.add_argument
    add("--table", choices=TABLES, help="measure that table of benchmarks/README.md; rewrite it")
    add("--short", action="store_true", help="a quick look: one second, once, few writes")
    add(
        "--round-trips",
        type=_round_trips,
        default="0",
        metavar="MS,...",
        help="the milliseconds between the servers and back; 0, which is loopback",
    )
    add("--only-etcd", action="store_true", help="only ours, etcd at its best, and the floor")
    add("--seconds", type=float, help="how long each load is measured; 5")
    add("--warm-up", type=float, help="how long it runs before; 1")
    add("--repeat", type=int, help="how often each load is put on each system; 3")
    add("--memory-writes", type=int, help="after how many writes memory is measured; 1000000")
    add("--phases", default=",".join(PHASES), help="which parts are done; %(default)s")
    add("--loads", default=",".join(LOADS), help="which loads are measured; %(default)s")
    add("--cluster-key", action="store_true", help="our servers encrypt their messages")
    add("--users", action="store_true", help="our clients log in as a user with a few prefixes")
    add(
        "--server-options",
        type=shlex.split,
        default="",
        help='more options for our servers, as in "--with thrifty"',
    )
    add("--data", type=Path, help="where all servers keep their state; a disk")
    add("--markdown", type=Path, metavar="FILE", help="write the tables")
    add("--json", type=Path, metavar="FILE", help="write all measurements")
    return parser


def _round_trips(text: str) -> list[float]:
    error = argparse.ArgumentTypeError(f"takes numbers from 0 to {ROUND_TRIP_MS_MAX}, as in 0,2,40")
    try:
        numbers = [float(word) for word in text.split(",")]
    except ValueError:
        raise error from None
    if not all(0 <= number <= ROUND_TRIP_MS_MAX for number in numbers):
        raise error
    return numbers
