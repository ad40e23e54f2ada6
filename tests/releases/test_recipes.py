"""
The recipes do on real servers what the manuals of earlier releases say.

Each function in a release's file ``recipes.program`` passes with that release itself.
"""

import runpy
from collections.abc import Callable, Iterator
from inspect import isfunction
from pathlib import Path

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, running_quiet_cluster
from tests.client.forked import FORK_MARKS

from multipaxos import Value, connect

pytestmark = [pytest.mark.live, *FORK_MARKS]

DOCUMENTED_BEHAVIOURS = [
    pytest.param(function, id=f"{path.parent.name} {name}")
    for path in sorted(Path(__file__).parent.glob("*/recipes.program"))
    for name, function in runpy.run_path(str(path)).items()
    if isfunction(function) and function.__code__.co_varnames[:2] == ("store", "address")
]


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the addresses of three servers."""
    with running_quiet_cluster(tmp_path_factory.mktemp("releases"), "dictionary") as cluster:
        yield cluster.addresses


@pytest.mark.slow
@pytest.mark.parametrize("promise", DOCUMENTED_BEHAVIOURS)
def test_behaviour_documented_by_an_earlier_release_still_holds(
    promise: Callable[[Value, str], None], address: str
) -> None:
    """The function's name says which."""
    with connect(address, timeout_seconds=WAIT_SECONDS_MAX) as store:
        promise(store, address)
