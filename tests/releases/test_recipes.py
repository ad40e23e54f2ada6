"""
Tests on real servers that the recipes still behave as earlier releases documented.

Each release's file ``recipes.program`` has test functions that passed with that release. They take
a client and the servers' addresses.
"""

import runpy
from collections.abc import Callable, Iterator
from inspect import isfunction
from pathlib import Path

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, running_quiet_cluster
from tests.client.forked import FORKING_TEST_MARKS

from multipaxos import Value, connect

pytestmark = [pytest.mark.live, *FORKING_TEST_MARKS]

DOCUMENTED_BEHAVIOURS = [
    pytest.param(function, id=f"{path.parent.name} {name}")
    for path in sorted(Path(__file__).parent.glob("*/recipes.program"))
    for name, function in runpy.run_path(str(path)).items()
    if isfunction(function) and function.__code__.co_varnames[:2] == ("store", "address")
]


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the addresses of three servers."""
    state_machine = "dictionary"  # The key-value store.
    with running_quiet_cluster(tmp_path_factory.mktemp("releases"), state_machine) as cluster:
        yield cluster.addresses


@pytest.mark.slow
@pytest.mark.parametrize("check_behaviour", DOCUMENTED_BEHAVIOURS)
def test_behaviour_documented_by_an_earlier_release_still_holds(
    check_behaviour: Callable[[Value, str], None], address: str
) -> None:
    with connect(address, timeout_seconds=WAIT_SECONDS_MAX) as store:
        check_behaviour(store, address)
