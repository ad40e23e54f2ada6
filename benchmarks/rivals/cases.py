"""The workloads of the benchmarks compare.py and pairs.py."""

from dataclasses import dataclass, replace

from multipaxos.instruments.bench.plan import DataSet, Load

THINK_SECONDS = 0.2
RANDOM = DataSet(are_random=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """A load, with its *title* in a table."""

    title: str
    load: Load
    data_set: DataSet = RANDOM
    shows_latency: bool = False
    """Whether the median latency is what matters in this load, and not the rate."""
    think_seconds: float = 0.0
    """How long a client pauses after each reply, on average. Titles call such clients resting."""
    is_at_follower: bool = False
    """Whether the clients connect to a follower, and not to the leader."""


CASES = {
    "one": Case(title="1 client writes", load=Load(clients=1), shows_latency=True),
    "resting": Case(
        title="64 resting clients write",
        load=Load(clients=64),
        shows_latency=True,
        think_seconds=THINK_SECONDS,
    ),
    "follower": Case(
        title="64 resting clients write at a follower",
        load=Load(clients=64),
        shows_latency=True,
        think_seconds=THINK_SECONDS,
        is_at_follower=True,
    ),
    "many": Case(title="256 clients write", load=Load(clients=256)),
    "reads": Case(title="256 clients read", load=Load(clients=256, reads=1.0)),
    "piped": Case(title="64 clients write, 16 at a time", load=Load(clients=64, pipeline=16)),
    "wide": Case(
        title="128 clients write 4 KiB",
        load=Load(clients=128),
        data_set=replace(RANDOM, value_bytes=4096),
    ),
    "big": Case(
        title="1 client writes 1 MiB",
        load=Load(clients=1),
        data_set=replace(RANDOM, keys=8, value_bytes=2**20),
    ),
}
