"""
Run the manual's files and procedures under Docker and Kubernetes, while all replicas write.

The images are built from a commit, and the manual is read from the working tree. The exit code is 1
if a write is lost or doubled, a procedure fails, or a call fails where the goal allows no failure.
"""

import os
import secrets
import shlex
import shutil
import time
from contextlib import suppress
from dataclasses import replace
from multiprocessing.pool import ThreadPool
from pathlib import Path
from tempfile import mkdtemp
from threading import Event
from typing import Any

import click
from tools.containers.cache import build_images, fetch_engines, resolve_commit
from tools.containers.failure import ScenarioError
from tools.containers.sandbox import Sandbox, running_sandbox, why_no_sandbox
from tools.containers.scenarios import HEADER, OUTAGE_LIMITS, Scenario
from tools.containers.soak import soak
from tools.containers.suites import SUITES, Suite

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "multipaxos/containers")
LISTING = "\n".join(
    f"{suite.name}: {', '.join(scenario.name for scenario in suite.scenarios)}" for suite in SUITES
)


@click.command(help=__doc__, epilog=f"\b\n{LISTING}", context_settings={"show_default": True})
@click.argument("chosen", metavar="[PART[:ACT,...]]...", nargs=-1)
@click.option("--jobs", default=2, type=click.IntRange(1), help="Play this many parts at a time.")
@click.option("--soak", "seconds", type=float, help="Play random acts for this many seconds.")
@click.option("--seed", type=int, help="Repeat the acts of an earlier soak, but not their timing.")
@click.option("--commit", default="HEAD", help="Build the images from this commit.")
@click.option("--cache", default=CACHE, type=Path, help="Keep engines, images and logs here.")
@click.option("--hold", is_flag=True, help="Keep the engine of a stopped part until Ctrl+C.")
@click.option("--keep-logs", is_flag=True, help="Keep the logs even if all goes well.")
@click.option("--fetch-only", is_flag=True, help="Only fetch the engines.")
def main(  # noqa: PLR0913 - one for each option
    *,
    chosen: tuple[str, ...],
    jobs: int,
    seconds: float | None,
    seed: int | None,
    commit: str,
    cache: Path,
    hold: bool,
    keep_logs: bool,
    fetch_only: bool,
) -> None:
    """Run the chosen suites, or all. The help calls a suite a "part", and a scenario an "act"."""
    suites = [*map(_parse_suite, chosen)]
    began = time.monotonic()
    cache = cache.resolve()
    if why_not := why_no_sandbox():
        raise click.UsageError(why_not)
    if seconds is not None:
        seed = secrets.randbelow(10**6) if seed is None else seed
        print(f"The seed is {seed}.")
        suites.append(soak(seconds=seconds, seed=seed))
    commit = resolve_commit(commit)
    engines = fetch_engines(cache)
    if fetch_only:
        return
    images = build_images(cache, commit)
    run = Path(mkdtemp(prefix="run-", dir=cache))
    print(f"Playing {commit} as process {os.getpid()}, with logs in {run}\n{HEADER}", flush=True)

    def run_in_sandbox(suite: Suite[Any]) -> bool:
        with running_sandbox(run / suite.name, engines=engines, images=images) as sandbox:
            return _run_suite(suite, sandbox, hold=hold)

    # These threads are daemons, so Ctrl+C ends the process, and with it the sandboxes.
    with ThreadPool(jobs) as pool:
        passed = pool.map(run_in_sandbox, suites or SUITES, chunksize=1)
    print(f"The play took {(time.monotonic() - began) / 60:.0f} minutes.")
    if not all(passed):
        raise ScenarioError(f"{passed.count(False)} of {len(passed)} parts failed; see {run}")
    print("No acknowledged write was lost or doubled.")
    if not keep_logs:
        shutil.rmtree(run)


def _parse_suite(text: str) -> Suite[Any]:
    name, _, scenario_names = text.partition(":")
    try:
        suite = {suite.name: suite for suite in SUITES}[name]
        scenarios = {scenario.name: scenario for scenario in suite.scenarios}
        if not scenario_names:
            return suite
        selected = [scenarios[scenario_name] for scenario_name in scenario_names.split(",")]
        return replace(suite, scenarios=selected)
    except KeyError as error:
        raise click.UsageError(f"There is no part or act {error}.") from error


def _run_suite(suite: Suite[Any], sandbox: Sandbox, *, hold: bool) -> bool:
    """Return whether all scenarios passed. A failed client call does not stop the suite."""
    deployment = suite.deployment(sandbox)
    scenario = Scenario("deploy", suite.deployment.deploy, OUTAGE_LIMITS)
    try:
        sandbox.run(deployment.start_engine)
        has_passed = scenario.run(deployment, suite.name)
        for scenario in suite.scenarios:
            has_passed &= scenario.run(deployment, suite.name)
    except ScenarioError as error:
        print(f"{suite.name:19}{scenario.name:16}FAILED: {error}", flush=True)
        if hold:
            print(f"To look around: {shlex.join(sandbox.enter)} bash", flush=True)
            Event().wait()
        return False
    finally:
        with suppress(ScenarioError):
            sandbox.run(f"({deployment.describe}) >/logs/containers.log 2>&1")
    return has_passed


if __name__ == "__main__":
    try:
        main()
    except ScenarioError as failure:
        raise SystemExit(f"Error: {failure}") from failure
