"""Kill, freeze and cut off keepers, their Valkeys and the servers, and check what clients see."""

# A storm is a fault-injection test with real processes. A keeper ("multipaxos valkey") runs a
# Valkey, and logs its writes in the cluster. Cuts are network partitions.

import secrets
import shutil
import time
from collections import Counter
from pathlib import Path
from tempfile import mkdtemp

import click
from harness.writes import ViolationError
from tools.valkey_storm.network import PARTITIONS, enter_namespace
from tools.valkey_storm.odd_keeper import ALL_BUGS
from tools.valkey_storm.storm import FAULTS, TRIGGERS, Storm, running_storm


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=120.0, help="Begin new faults for this long.")
@click.option("--rate", default=60.0, help="Writes a second, and as many reads.")
@click.option("--gap", default=1.0, help="The seconds between two faults.")
@click.option("--seed", type=int, help="Repeat the faults of an earlier run, but not their timing.")
@click.option("--bug", type=click.Choice([*ALL_BUGS]), help="Give each keeper this bug.")
@click.option("--only", multiple=True, type=click.Choice([*FAULTS]), help="Cause only this fault.")
@click.option("--no-cuts", is_flag=True, help="Leave out the faults that need nftables.")
def main(
    *,
    no_cuts: bool,
    only: tuple[str, ...],
    seconds: float,
    rate: float,
    gap: float,
    seed: int | None,
    bug: str | None,
) -> None:
    """Run the test. The exit code is 1 if a guarantee was violated."""
    chosen = [fault for fault in only or FAULTS if not (no_cuts and fault in PARTITIONS)]
    if not chosen:
        raise click.UsageError("--no-cuts leaves none of these faults.")
    if PARTITIONS.keys() & chosen:
        enter_namespace()
    seed = secrets.randbelow(10**6) if seed is None else seed
    directory = Path(mkdtemp(prefix="valkey-storm-"))
    print(f"seed {seed}; unless all goes well, the logs stay in {directory}", flush=True)
    try:
        with running_storm(directory, rate=rate, seed=seed, bug=bug or "none") as storm:
            triggers = _inject_faults(storm, chosen, seconds, gap)
            storm.verify()
    except ViolationError as error:
        raise click.ClickException(str(error)) from error
    shutil.rmtree(directory)
    print(f"Nothing was lost, stale or torn: {dict(storm.load.counts)}, faults {dict(triggers)}")


def _inject_faults(storm: Storm, chosen: list[str], seconds: float, gap: float) -> Counter[str]:
    """Inject the *chosen* faults in shuffled rounds, and return their counts by trigger."""
    began = time.monotonic()
    triggers = Counter[str]()
    faults: list[str] = []
    while time.monotonic() < began + seconds:
        faults = faults or storm.rng.sample(chosen, len(chosen))
        fault = faults.pop()
        trigger = storm.rng.choice([*TRIGGERS])
        print(f"{time.monotonic() - began:6.0f} s  {fault} {trigger}", flush=True)
        was_triggered = storm.inject(fault, trigger)
        triggers[trigger if was_triggered else "at any time"] += 1
        time.sleep(gap)
    return triggers


if __name__ == "__main__":
    main()
