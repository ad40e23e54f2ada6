"""Draw writes from COMMAND DOCS, let a new keeper replay them late, and compare the data."""

# A keeper ("multipaxos valkey") runs a Valkey, and logs its writes in the cluster. Replaying that
# log must give the same data, even after keys have expired.

import itertools
import shutil
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp

import click
import redis
from harness.live.cluster import LiveCluster, running_quiet_cluster
from harness.live.keepers import KeeperProcess
from tools.valkey_replay.rounds import RandomWriteRound

from multipaxos import connect


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=120.0, help="Begin new rounds for this long.")
@click.option("--seed", default=0, help="That of the first round. It repeats no timing.")
@click.option("--batches", default=300, help="Of 20 commands each, in a round.")
@click.option("--late", default=0.0, help="Wait this many more seconds before the replay.")
@click.option("--without", default="", help="Leave out these commands, separated by commas.")
def main(seconds: float, seed: int, batches: int, late: float, without: str) -> None:
    """Use the server on the PATH. The exit code is 1 if any data has differed."""
    directory = Path(mkdtemp(prefix="valkey-replay-"))
    end = time.monotonic() + seconds
    commands = Counter[str]()
    rounds = Counter[str]()
    with running_quiet_cluster(directory, "dictionary") as cluster:
        for number in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(seed)):
            replay_round = RandomWriteRound(number, frozenset(without.lower().split(",")))
            findings, log = _run_round(replay_round, cluster, batches, late)
            commands += replay_round.counts
            needed_snapshot = any("has failed to apply it" in line for line in log)
            if findings:
                rounds["failed"] += 1
                path = directory / f"seed-{number}.txt"
                path.write_text("\n".join([*replay_round.history, "".join(log), *findings]))
                print(f"{path}: {findings[0]:.300}", flush=True)
            elif needed_snapshot:
                rounds["mended by a snapshot"] += 1
            else:
                rounds["equal"] += 1
    print(f"{commands.total():,} commands of {len(commands)} kinds; rounds: {dict(rounds)}")
    if rounds["failed"]:
        raise SystemExit(1)
    shutil.rmtree(directory)


def _run_round(
    replay_round: RandomWriteRound, cluster: LiveCluster, batches: int, late: float
) -> tuple[list[str], list[str]]:
    """Return the findings of a round on a new Valkey, and the keepers' logs."""
    primary, standby = (KeeperProcess(["--config", cluster.config_path]) for _ in range(2))
    with ExitStack() as stack:
        primary.start()
        stack.callback(primary.close)
        stack.callback(lambda: hasattr(standby, "process") and standby.close())
        try:
            primary.wait_until_ready()
            findings = replay_round.run(primary, standby, batches=batches, late_seconds=late)
        except (AssertionError, redis.RedisError) as error:
            findings = [f"not served: {error!r}"]
    with connect(cluster.addresses, timeout_seconds=60) as store:
        store.delete_prefix("valkey/")
    return findings, primary.lines + standby.lines


if __name__ == "__main__":
    main()
