"""Strike three replicas of a web application that uses join, and check its writes. Needs root."""

# A storm is a fault-injection test with real processes. multipaxos.join starts a server beside an
# application's replica, and connects to the cluster that these servers form.

import secrets
import shutil
import time
from collections import Counter
from http import HTTPStatus
from pathlib import Path
from tempfile import mkdtemp

import click
from harness.network import why_namespaces_unavailable
from harness.writes import ViolationError
from tools.join_storm.faults import FAULTS
from tools.join_storm.load import read_leader_log
from tools.join_storm.storm import Storm, running_storm


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=300.0, help="Begin new faults for this long.")
@click.option("--rate", default=10.0, help="Requests a second for each replica.")
@click.option("--seed", type=int, help="Repeat the faults of an earlier run, but not their timing.")
@click.option("--only", multiple=True, type=click.Choice([*FAULTS]), help="Cause only this fault.")
def main(*, seconds: float, rate: float, seed: int | None, only: tuple[str, ...]) -> None:
    """Run the test. The exit code is 1 if a guarantee was violated."""
    if why_not := why_namespaces_unavailable():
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
    outcomes = Counter(storm.load.outcomes.values())
    leader_log = read_leader_log(storm.leader_log)
    shutil.rmtree(directory)
    terms = {write["term"] for write in leader_log}
    refused_count = sum(write["number"] is None for write in leader_log)
    print(
        f"Nothing was lost, doubled or left behind: {fault_count} faults, "
        f"{outcomes[HTTPStatus.OK]} acknowledged writes, "
        f"{outcomes[HTTPStatus.SERVICE_UNAVAILABLE]} refused, "
        f"{outcomes[HTTPStatus.GATEWAY_TIMEOUT]} unknown; {len(storm.load.reads)} fresh reads; "
        f"{len(terms)} terms, "
        f"{len(leader_log)} fenced writes, {refused_count} of them refused"
    )


def _inject_faults(storm: Storm, chosen: list[str], seconds: float) -> int:
    """Inject the *chosen* faults in shuffled rounds, and return how many were injected."""
    began = time.monotonic()
    fault_count = 0
    faults: list[str] = []
    while time.monotonic() < began + seconds:
        faults = faults or storm.rng.sample(chosen, len(chosen))
        fault = faults.pop()
        victim = storm.victim()
        print(f"{time.monotonic() - began:6.0f} s  {fault} {victim}", flush=True)
        FAULTS[fault](storm, victim)
        storm.wait_until_healthy()
        fault_count += 1
    return fault_count


if __name__ == "__main__":
    main()
