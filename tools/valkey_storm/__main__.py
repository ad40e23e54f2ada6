"""Kill, freeze and cut off keepers, their Valkeys and the servers, and check what clients see."""

import secrets
import shutil
import time
from collections import Counter
from pathlib import Path
from tempfile import mkdtemp

import click
from tools.valkey_storm.network import CUTS, enter_namespace
from tools.valkey_storm.odd_keeper import ALL_BUGS
from tools.valkey_storm.storm import FAULTS, MOMENTS, BrokenPromiseError, Storm, storm_in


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
    """Run the storm. The exit code is 1 if a promise was broken."""
    chosen = [fault for fault in only or FAULTS if not (no_cuts and fault in CUTS)]
    if not chosen:
        raise click.UsageError("--no-cuts leaves none of these faults.")
    if CUTS.keys() & chosen:
        enter_namespace()
    seed = secrets.randbelow(10**6) if seed is None else seed
    directory = Path(mkdtemp(prefix="valkey-storm-"))
    print(f"seed {seed}; unless all goes well, the logs stay in {directory}", flush=True)
    try:
        with storm_in(directory, rate=rate, seed=seed, bug=bug or "none") as storm:
            moments = _rage(storm, chosen, seconds, gap)
            storm.audit()
    except BrokenPromiseError as error:
        raise click.ClickException(str(error)) from error
    shutil.rmtree(directory)
    print(f"Nothing was lost, stale or torn: {dict(storm.load.counts)}, faults {dict(moments)}")


def _rage(storm: Storm, chosen: list[str], seconds: float, gap: float) -> Counter[str]:
    """Cause these faults in random rounds, and return how many have struck at each moment."""
    began, moments, faults = time.monotonic(), Counter[str](), list[str]()
    while time.monotonic() < began + seconds:
        faults = faults or storm.chance.sample(chosen, len(chosen))
        fault, moment = faults.pop(), storm.chance.choice([*MOMENTS])
        print(f"{time.monotonic() - began:6.0f} s  {fault} {moment}", flush=True)
        moments[moment if storm.strike(fault, moment) else "at any time"] += 1
        time.sleep(gap)
    return moments


if __name__ == "__main__":
    main()
