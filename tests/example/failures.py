"""Which invariants the example's random runs break."""

from collections.abc import Iterator
from typing import Any

from multipaxos.instruments.example.random_runs import RandomRun

SEEDS = range(40)


def failures(example: Any, *, master: bool, seeds: range) -> Iterator[str]:
    """Yield the name of the broken invariant for each of *seeds* whose run fails."""
    for seed in seeds:
        try:
            RandomRun(example, seed, master=master).play()
        except AssertionError as error:
            yield str(error).partition(":")[0]
