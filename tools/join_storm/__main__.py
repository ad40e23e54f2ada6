"""Strike three replicas of a web application that uses join, and check its writes. Needs root."""

import secrets
import shutil
import time
from collections import Counter
from http import HTTPStatus
from pathlib import Path
from tempfile import mkdtemp

import click
from tools.join_storm.faults import FAULTS
from tools.join_storm.hosts import why_no_hosts
from tools.join_storm.load import ViolationError, read_leader_log
from tools.join_storm.storm import Storm, running_storm


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=300.0, help="Begin new faults for this long.")
@click.option("--rate", default=10.0, help="Requests a second for each replica.")
@click.option("--seed", type=int, help="Repeat the faults of an earlier run, but not their timing.")
@click.option("--only", multiple=True, type=click.Choice([*FAULTS]), help="Cause only this fault.")
def main(*, seconds: float, rate: float, seed: int | None, only: tuple[str, ...]) -> None:
    """Run the storm. The exit code is 1 if a promise was broken."""
    if why_not := why_no_hosts():
        raise click.UsageError(why_not)
    seed = secrets.randbelow(10**6) if seed is None else seed
    directory = Path(mkdtemp(prefix="join-storm-"))
    print(f"seed {seed}; unless all goes well, the logs stay in {directory}", flush=True)
    try:
        with running_storm(directory, rate=rate, seed=seed) as storm:
            fault_count = _inject_faults(storm, [*(only or FAULTS)], seconds)
            storm.verify()
    except ViolationError as error:
        raise click.ClickException(str(error)) from error
    outcomes, leader_log = Counter(storm.load.outcomes.values()), read_leader_log(storm.leader_log)
    shutil.rmtree(directory)
    print(
        f"Nothing was lost, doubled or left behind: {fault_count} faults, {outcomes[HTTPStatus.OK]} "
        f"acknowledged writes, {outcomes[HTTPStatus.SERVICE_UNAVAILABLE]} refused, "
        f"{outcomes[HTTPStatus.GATEWAY_TIMEOUT]} unknown; {len({e['term'] for e in leader_log})} terms, "
        f"{len(leader_log)} fenced writes, {sum(e['number'] is None for e in leader_log)} of them refused"
    )


def _inject_faults(storm: Storm, chosen: list[str], seconds: float) -> int:
    """Cause these faults in random rounds, and return how many have struck."""
    began, fault_count, faults = time.monotonic(), 0, list[str]()
    while time.monotonic() < began + seconds:
        faults = faults or storm.rng.sample(chosen, len(chosen))
        fault, victim = faults.pop(), storm.victim()
        print(f"{time.monotonic() - began:6.0f} s  {fault} {victim}", flush=True)
        FAULTS[fault](storm, victim)
        storm.wait_until_healthy()
        fault_count += 1
    return fault_count


if __name__ == "__main__":
    main()
