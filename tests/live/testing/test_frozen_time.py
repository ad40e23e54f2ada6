"""Tests the pytest fixture ``multipaxos_store`` under freezegun and time-machine."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

pytestmark = pytest.mark.live

# ``watch.next(seconds)`` waits for the next change, and ``seconds_left`` returns a key's TTL.
USER_TEST_SOURCE = """
import asyncio, time
import freezegun, pytest, time_machine

FREEZERS = {
    "freezegun": freezegun.freeze_time,
    "time-machine": lambda date: time_machine.travel(date, tick=False),
}

@pytest.fixture(params=["2001-02-03", "2201-02-03"])
def date(request):
    return request.param

@pytest.fixture(params=FREEZERS)
def freeze(request):
    return FREEZERS[request.param]

@pytest.fixture
def frozen(freeze, date):
    with freeze(date):
        yield

def use(store):
    from multipaxos import connect_async
    from multipaxos.recipes import Lock

    with store.watch(prefix="k") as watch, Lock(store, key="job"):
        store.execute("SET", "k", "v", "PX", 20)
        assert [watch.next(60).value for _ in range(2)] == ["v", None]
        assert watch.next(0.01) is None
    assert store.get_prefix("k") == {}
    store.set("until", "v")
    store.execute("EXPIREAT", "until", int(time.time()) + 1000)
    assert 800 < store.seconds_left("until") <= 1000

    async def read():
        async with connect_async(store.addresses) as other:
            return await other.get("until")

    assert asyncio.run(read()) == "v"

def test_frozen_first(frozen, multipaxos_store):
    use(multipaxos_store)

def test_frozen_later(multipaxos_store, freeze, date):
    with freeze(date):
        use(multipaxos_store)
    assert multipaxos_store.set("afterwards", 1)
"""


@pytest.mark.skipif(not find_spec("time_machine"), reason="pip install freezegun time-machine")
def test_the_fixture_works_whether_time_is_frozen_before_or_after(tmp_path: Path) -> None:
    """The first test even imports the server under a frozen clock. Keys expire in real time."""
    (tmp_path / "test_it.py").write_text(USER_TEST_SOURCE)

    command = [sys.executable, "-m", "pytest", "-p", "no:hypothesispytest", "-W", "error"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert " 8 passed" in result.stdout, result.stdout + result.stderr
