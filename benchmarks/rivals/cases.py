"""The loads of the comparison, and who takes part in each."""

from dataclasses import dataclass, replace

from multipaxos.instruments.bench.plan import Content, Load

OURS, ETCD, REDIS = "multipaxos", "etcd", "Redis"
FLOOR = "the floor"
SHARED, AETCD = "etcd, 4 connections", "etcd, one Python client"
TASKS, THREADS = "multipaxos, one AsyncValue", "multipaxos, one Value"
OF_ETCD = (ETCD, SHARED, AETCD)

RATE = "requests/s"
REST_SECONDS = 0.2
RANDOM = Content(are_random=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """
    A load of the comparison.

    *systems* take it, beside OURS and SHARED, which take all but pipelines. *figures* are what it
    is meant to show: the RATE, or percentiles of the latency. Clients rest for *rest_seconds*, on
    average, after each reply. They connect to the leader, unless the case *is_at_follower*.
    """

    name: str
    title: str
    load: Load
    figures: tuple[str, ...] = (RATE,)
    systems: tuple[str, ...] = ()
    content: Content = RANDOM
    rest_seconds: float = 0.0
    is_at_follower: bool = False

    @property
    def participants(self) -> tuple[str, ...]:
        """The names of all systems that take this load."""
        return (OURS, *([SHARED] if self.load.pipeline == 1 else []), *self.systems)


CASES: tuple[Case, ...] = (
    Case(
        name="one",
        title="1 client writes",
        load=Load(clients=1),
        figures=("p50", "p99"),
        systems=(FLOOR, REDIS),
    ),
    Case(
        name="resting",
        title="64 resting clients write",
        load=Load(clients=64),
        figures=("p50", "p99"),
        systems=(FLOOR,),
        rest_seconds=REST_SECONDS,
    ),
    Case(
        name="follower",
        title="64 resting clients write at a follower",
        load=Load(clients=64),
        figures=("p50",),
        rest_seconds=REST_SECONDS,
        is_at_follower=True,
    ),
    Case(
        name="resting-reads",
        title="64 resting clients read",
        load=Load(clients=64, reads=1.0),
        figures=("p50",),
        rest_seconds=REST_SECONDS,
    ),
    Case(
        name="follower-reads",
        title="64 resting clients read at a follower",
        load=Load(clients=64, reads=1.0),
        figures=("p50",),
        rest_seconds=REST_SECONDS,
        is_at_follower=True,
    ),
    Case(
        name="some",
        title="64 clients write",
        load=Load(clients=64),
        systems=(TASKS, THREADS, ETCD, REDIS),
    ),
    Case(
        name="many",
        title="256 clients write",
        load=Load(clients=256),
        systems=(TASKS, THREADS, ETCD, AETCD, REDIS),
    ),
    Case(
        name="most",
        title="1,000 clients write",
        load=Load(clients=1000),
        systems=(ETCD,),
    ),
    Case(
        name="reads",
        title="256 clients read",
        load=Load(clients=256, reads=1.0),
        systems=(TASKS, THREADS, ETCD, REDIS),
    ),
    Case(
        name="piped",
        title="64 clients write, 16 at a time",
        load=Load(clients=64, pipeline=16),
        systems=(REDIS,),
    ),
    Case(
        name="wide",
        title="128 clients write 4 KiB",
        load=Load(clients=128),
        content=replace(RANDOM, value_bytes=4096),
    ),
    Case(
        name="big",
        title="1 client writes 1 MiB",
        load=Load(clients=1),
        systems=(REDIS,),
        content=replace(RANDOM, keys=8, value_bytes=2**20),
    ),
    Case(
        name="big-reads",
        title="1 client reads 1 MiB",
        load=Load(clients=1, reads=1.0),
        content=replace(RANDOM, keys=8, value_bytes=2**20),
    ),
)
CASES += tuple(
    replace(
        case,
        name=f"{case.name}-text",
        title=f"{case.title}, text",
        systems=tuple(name for name in case.systems if name in (TASKS, REDIS)),
        content=replace(case.content, are_random=False),
    )
    for case in CASES
    if case.name in ("one", "many", "reads", "piped", "wide", "big", "big-reads")
)
FAILOVER = Load(clients=64)
MEMORY = {OURS: Load(clients=64, pipeline=16), ETCD: Load(clients=256)}
"""The load that does many writes fastest."""
COST = Load(clients=256)
