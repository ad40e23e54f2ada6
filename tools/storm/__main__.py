"""The storm, a fault-injection test: clients write while real servers are killed and paused."""

import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from functools import partial
from math import inf
from pathlib import Path
from random import Random, randrange

import click
from harness.live.cluster import UIDS
from harness.writes import ViolationError
from tools.storm import faults
from tools.storm.cluster import StormCluster
from tools.storm.load import Load
from tools.storm.resource_usage import ResourceUsage, has_grown, measure_usage, peak_usage

from multipaxos.instruments.cli.server_harness import ServerStartError, interrupt_on_termination

USAGE_WINDOW_SECONDS = 600
"""Peak resource usage is compared between the first and the last window of this length."""
POSITIVE = click.FloatRange(min=0, min_open=True)


@click.command(context_settings={"show_default": True})
@click.option("--seconds", type=POSITIVE, default=120, help="Begin faults for so long.")
@click.option("--tls/--no-tls", default=True, help="TLS for clients, and a key among the servers.")
@click.option("--clients", type=click.IntRange(min=8), default=128, help="Clients that write.")
@click.option("--rate", type=POSITIVE, default=inf, help="Their calls a second, at most.")
@click.option("--all-faults", is_flag=True, help="Also of disks, clocks, the network and keys.")
@click.option("--fault-seconds", type=POSITIVE, default=3, help="The longest that a fault lasts.")
@click.option("--gap", type=POSITIVE, default=inf, help="The most seconds without any answer.")
@click.option("--round-trip", type=click.FloatRange(min=0), default=0, help="Between servers, ms.")
@click.option("--seed", type=int, help="Draws the order and length of the faults.")
@click.argument("server_options", nargs=-1)
def main(  # noqa: PLR0913 - one for each option
    *,
    seconds: float,
    tls: bool,
    clients: int,
    rate: float,
    all_faults: bool,
    fault_seconds: float,
    gap: float,
    round_trip: float,
    seed: int | None,
    server_options: Sequence[str],
) -> None:
    """
    Let many clients write while the servers are killed, paused and restarted.

    The exit code is 1 if an acknowledged write is lost or applied twice, or if a read is stale.
    After 20 minutes, it is also 1 if the servers take more and more memory, descriptors or disk.
    SERVER_OPTIONS, after --, go to each server.
    """
    interrupt_on_termination()
    seed = randrange(10**6) if seed is None else seed
    kinds: list[faults.Fault] = [*faults.CRASHES]
    if all_faults:
        kinds += faults.NON_CRASH_FAULTS
        if tls:
            kinds += faults.WITH_TLS
    click.echo(f"seed {seed}, {clients} clients, {'with' if tls else 'without'} TLS")
    with tempfile.TemporaryDirectory() as directory:
        cluster = StormCluster(Path(directory), {}, tls=tls, round_trip_seconds=round_trip / 1000)
        cluster.options += server_options
        try:
            _bootstrap(cluster)
            load = Load(
                cluster,
                counters=clients - clients // 4 - 2 * (clients // 8),
                plain=clients // 4,
                pushers=clients // 8,
                connections=clients // 8,
                calls_a_second=rate,
            )
            plan = _random_faults(kinds, fault_seconds, Random(seed))
            failures = _inject_faults(cluster, load, plan, seconds=seconds, gap=gap)
            load.finish()
        except (ViolationError, ServerStartError) as error:
            sys.exit(f"FAILED: {error}")
        finally:
            cluster.close()
    if failures:
        sys.exit(f"FAILED: {'; '.join(failures)}")
    done = ", ".join(f"{count:,} {kind}" for kind, count in sorted(load.acknowledged.items()))
    click.echo(f"Nothing is lost or applied twice: {done}.")


def _bootstrap(cluster: StormCluster) -> None:
    """Start the servers. Wrong options must not give the exit code of a lost write."""
    try:
        cluster.launch(*UIDS)
    except ServerStartError as error:
        raise click.UsageError(str(error)) from None
    cluster.wait_until_healthy()


def _random_faults(
    kinds: Sequence[faults.Fault], seconds_max: float, rng: Random
) -> Iterator[tuple[faults.Fault, float]]:
    """Yield faults and how long they last: each kind once in every round."""
    while True:
        for fault in rng.sample(kinds, len(kinds)):
            yield fault, rng.uniform(0, seconds_max)


def _inject_faults(
    cluster: StormCluster,
    load: Load,
    plan: Iterator[tuple[faults.Fault, float]],
    *,
    seconds: float,
    gap: float,
) -> list[str]:
    """Inject the faults of the *plan*, and print a line for each; return the failed checks."""
    failures: list[str] = []
    usages: dict[float, ResourceUsage] = {}
    load.wait_for_more()
    load.take_times()
    began_at = time.monotonic()
    elapsed = 0.0
    while elapsed < seconds:
        fault, length = next(plan)
        fault(cluster, partial(time.sleep, length))
        load.raise_failure()
        cluster.wait_until_healthy()
        load.wait_for_more()
        elapsed = time.monotonic() - began_at
        silence, longest = load.take_times()
        usages[elapsed] = measure_usage(cluster)
        name = fault.__name__.replace("_", " ")
        click.echo(
            f"{elapsed:5.0f} s  {name:22} {load.acknowledged.total():9,} writes, longest silence "
            f"{silence:.1f} s, call {longest:.1f} s; {usages[elapsed]}"
        )
        if silence > gap and fault not in faults.WITHOUT_MAJORITY:
            failures.append(f"{name}: {silence:.1f} s without an answer")
    if elapsed >= 2 * USAGE_WINDOW_SECONDS:
        before = peak_usage([usage for at, usage in usages.items() if at <= USAGE_WINDOW_SECONDS])
        after = peak_usage(
            [usage for at, usage in usages.items() if at >= elapsed - USAGE_WINDOW_SECONDS]
        )
        if has_grown(before, after):
            failures.append(f"the servers took {before} at first, and {after} at the end")
    return failures


if __name__ == "__main__":
    main()
