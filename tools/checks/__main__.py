"""The command line behind ``make test``, ``make check`` and ``make release-check``."""

import signal
import sys
import time
from itertools import chain
from threading import Event

import click
from tools.checks.parts import QUICK_TESTS, ROOT, TIERS
from tools.checks.results import Outcome, format_table
from tools.checks.runner import run_parts

LOGS = ROOT / "build" / "checks"
PARTS_BY_NAME = TIERS | {part.name: [part] for part in chain([QUICK_TESTS], *TIERS.values())}


@click.command()
@click.argument(
    "names", metavar="PARTS...", nargs=-1, required=True, type=click.Choice([*PARTS_BY_NAME])
)
def main(names: tuple[str, ...]) -> None:
    """Run these parts, or whole tiers. The exit code is 1 unless all have passed."""
    parts = [*dict.fromkeys(part for name in names for part in PARTS_BY_NAME[name])]
    interrupted = Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: interrupted.set())
    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:  # nohup ignores it.
        signal.signal(signal.SIGHUP, lambda *_: interrupted.set())
    # Everyday checks must pass on a laptop that has no Redis or browser.
    may_skip = [QUICK_TESTS, *TIERS["test"], *TIERS["test-slow"]]
    began = time.monotonic()

    results = run_parts(parts, LOGS, may_skip=may_skip, interrupted=interrupted)

    print(f"\nThe logs are in {LOGS}.\n")
    print(format_table(results, time.monotonic() - began))
    sys.exit(any(result.outcome is not Outcome.PASSED for result in results))


if __name__ == "__main__":
    main()
