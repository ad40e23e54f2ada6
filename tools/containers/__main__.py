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
from tools.containers.acts import HEADER, OUTAGE, Act
from tools.containers.cache import engines_in, images_in, resolved
from tools.containers.failure import PlayError
from tools.containers.parts import PARTS, Part
from tools.containers.sandbox import Sandbox, sandbox_in, why_no_sandbox
from tools.containers.soak import soak

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "multipaxos/containers")
LISTING = "\n".join(f"{part.name}: {', '.join(act.name for act in part.acts)}" for part in PARTS)


@click.command(help=__doc__, epilog=f"\b\n{LISTING}", context_settings={"show_default": True})
@click.argument("chosen", metavar="[PART[:ACT,...]]...", nargs=-1)
@click.option("--jobs", default=2, type=click.IntRange(1), help="Play this many parts at a time.")
@click.option("--soak", "seconds", type=float, help="Play random acts for this many seconds.")
@click.option("--seed", type=int, help="Repeat the acts of an earlier soak, but not their timing.")
@click.option("--commit", default="HEAD", help="Build the images from this commit.")
@click.option("--cache", default=CACHE, type=Path, help="Keep engines, images and logs here.")
@click.option("--hold", is_flag=True, help="Keep the engine of a stopped part until Ctrl+C.")
@click.option("--keep-logs", is_flag=True, help="Keep the logs even if all goes well.")
def main(
    *,
    chosen: tuple[str, ...],
    jobs: int,
    seconds: float | None,
    seed: int | None,
    commit: str,
    cache: Path,
    hold: bool,
    keep_logs: bool,
) -> None:
    """Play the chosen parts, or all."""
    parts, began, cache = [*map(_part_named, chosen)], time.monotonic(), cache.resolve()
    if why_not := why_no_sandbox():
        raise click.UsageError(why_not)
    if seconds is not None:
        seed = secrets.randbelow(10**6) if seed is None else seed
        print(f"The seed is {seed}.")
        parts.append(soak(seconds=seconds, seed=seed))
    commit = resolved(commit)
    engines, images = engines_in(cache), images_in(cache, commit)
    run = Path(mkdtemp(prefix="run-", dir=cache))
    print(f"Playing {commit} as process {os.getpid()}, with logs in {run}\n{HEADER}", flush=True)

    def play(part: Part[Any]) -> bool:
        with sandbox_in(run / part.name, engines=engines, images=images) as sandbox:
            return _play(part, sandbox, hold=hold)

    # These threads are daemons, so Ctrl+C ends the process, and with it the sandboxes.
    with ThreadPool(jobs) as pool:
        passed = pool.map(play, parts or PARTS, chunksize=1)
    print(f"The play took {(time.monotonic() - began) / 60:.0f} minutes.")
    if not all(passed):
        raise PlayError(f"{passed.count(False)} of {len(passed)} parts failed; see {run}")
    print("No acknowledged write was lost or doubled.")
    if not keep_logs:
        shutil.rmtree(run)


def _part_named(text: str) -> Part[Any]:
    name, _, wanted = text.partition(":")
    try:
        part = {part.name: part for part in PARTS}[name]
        acts = {act.name: act for act in part.acts}
        return replace(part, acts=[acts[each] for each in wanted.split(",")]) if wanted else part
    except KeyError as error:
        raise click.UsageError(f"There is no part or act {error}.") from error


def _play(part: Part[Any], sandbox: Sandbox, *, hold: bool) -> bool:
    """Return whether all acts have passed. A failed call does not stop the later acts."""
    deployment, act = part.deployment(sandbox), Act("deploy", part.deployment.deploy, OUTAGE)
    try:
        sandbox.run(deployment.start_engine)
        has_passed = act.play(deployment, part.name)
        for act in part.acts:
            has_passed &= act.play(deployment, part.name)
    except PlayError as error:
        print(f"{part.name:19}{act.name:16}FAILED: {error}", flush=True)
        if hold:
            print(f"To look around: {shlex.join(sandbox.enter)} bash", flush=True)
            Event().wait()
        return False
    finally:
        with suppress(PlayError):
            sandbox.run(f"({deployment.describe}) >/logs/containers.log 2>&1")
    return has_passed


if __name__ == "__main__":
    try:
        main()
    except PlayError as failure:
        raise SystemExit(f"Error: {failure}") from failure
