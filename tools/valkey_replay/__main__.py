"""Draw writes from COMMAND DOCS, let a new keeper replay them late, and compare the data."""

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
from tools.valkey_replay.rounds import Round

from multipaxos import connect


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option("--seconds", default=120.0, help="Begin new rounds for this long.")
@click.option("--seed", default=0, help="That of the first round. It repeats no timing.")
@click.option("--batches", default=300, help="Of 20 commands each, in a round.")
@click.option("--late", default=0.0, help="Wait this many more seconds before the replay.")
@click.option("--without", default="", help="Leave out these commands, separated by commas.")
def main(seconds: float, seed: int, batches: int, late: float, without: str) -> None:
    """Use the server on the PATH. The exit code is 1 if any data has differed."""
    directory, end = Path(mkdtemp(prefix="valkey-replay-")), time.monotonic() + seconds
    commands, rounds = Counter[str](), Counter[str]()
    with running_quiet_cluster(directory, "dictionary") as cluster:
        for number in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(seed)):
            replay_round = Round(number, frozenset(without.lower().split(",")))
            findings, log = _run_round(replay_round, cluster, batches, late)
            commands += replay_round.counts
            needed_snapshot = any("has failed to apply it" in line for line in log)
            rounds[
                "failed" if findings else "mended by a snapshot" if needed_snapshot else "equal"
            ] += 1
            if findings:
                path = directory / f"seed-{number}.txt"
                path.write_text("\n".join([*replay_round.history, "".join(log), *findings]))
                print(f"{path}: {findings[0]:.300}", flush=True)
    print(f"{commands.total():,} commands of {len(commands)} kinds; rounds: {dict(rounds)}")
    if rounds["failed"]:
        raise SystemExit(1)
    shutil.rmtree(directory)


def _run_round(
    replay_round: Round, cluster: LiveCluster, batches: int, late: float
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
