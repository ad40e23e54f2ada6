"""The command line behind ``make test``, ``make check`` and ``make release-check``."""

import fcntl
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain
from threading import Event

import click
from tools.checks.memory import Memory
from tools.checks.parts import QUICK_TESTS, ROOT, TIERS, Part
from tools.checks.results import Outcome, Result, format_table
from tools.checks.runner import run_parts

LOGS = ROOT / "build" / "checks"
GROUPS = {
    name: [part for part in TIERS["release-check"] if part.name.startswith(f"{name}-")]
    for name in ("containers", "hosts", "newest", "surroundings")
}
PARTS_BY_NAME = (
    TIERS | GROUPS | {part.name: [part] for part in chain([QUICK_TESTS], *TIERS.values())}
)


@click.command()
@click.argument(
    "names", metavar="PARTS...", nargs=-1, required=True, type=click.Choice([*PARTS_BY_NAME])
)
def main(names: tuple[str, ...]) -> None:
    """
    Run these parts, groups or tiers. The exit code is 1 unless all have passed.

    A part of the release check that has passed for the present tree runs only if it is named.
    """
    parts = [*dict.fromkeys(part for name in names for part in PARTS_BY_NAME[name])]
    began = time.monotonic()

    if {*parts} & {*TIERS["release-check"]}:
        with _only_release_check():
            rows = _run_with_memory(parts, names)
    else:
        rows = _run(parts, memory=None)

    print(f"\nThe logs are in {LOGS}.\n")
    print(format_table([*rows.values()], time.monotonic() - began))
    passes = (Outcome.PASSED, Outcome.PASSED_BEFORE)
    sys.exit(any(rows[part].outcome not in passes for part in parts))


@contextmanager
def _only_release_check() -> Iterator[None]:
    """Refuse a second run in this checkout, which would share the logs and the test machines."""
    if not (ROOT / ".git").exists():
        raise click.UsageError("The release check needs the project's history: clone it with git.")
    LOGS.mkdir(parents=True, exist_ok=True)
    with (LOGS / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise click.UsageError("Another release check is running in this checkout.") from None
        yield


def _run_with_memory(parts: list[Part], names: tuple[str, ...]) -> dict[Part, Result]:
    """Run the *parts* that are due or named. Return a row also for the other parts of the tier."""
    tier = TIERS["release-check"]
    memory = Memory(ROOT, LOGS)
    passed = memory.recall(tier)

    results = _run([part for part in parts if part.name in names or part not in passed], memory)

    passed = memory.recall(tier)  # The tree may have changed meanwhile.
    rows = {part: _row(part, results.get(part), passed.get(part)) for part in tier}
    return rows | {part: results[part] for part in parts if part not in tier}


def _row(part: Part, result: Result | None, remembered: Result | None) -> Result:
    """Return how *part* stands for the present tree. *result* is None if it has not run now."""
    if result is None:
        return remembered or Result(part.name, Outcome.DUE, 0, "")
    if result.outcome is Outcome.PASSED and not remembered:
        return Result(part.name, Outcome.DUE, 0, "passed, but a file has changed since")
    return result


def _run(parts: list[Part], memory: Memory | None) -> dict[Part, Result]:
    interrupted = Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: interrupted.set())
    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:  # nohup ignores it.
        signal.signal(signal.SIGHUP, lambda *_: interrupted.set())
    # Everyday checks must pass on a laptop that has no Redis or browser.
    may_skip = [QUICK_TESTS, *TIERS["test"], *TIERS["test-slow"]]
    return run_parts(parts, LOGS, may_skip=may_skip, interrupted=interrupted, memory=memory)


if __name__ == "__main__":
    main()
