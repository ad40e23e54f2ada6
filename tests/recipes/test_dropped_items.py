"""Tests that a worker's lease on a queue item is renewed only while the item is referenced."""

import pickle
from copy import copy, deepcopy
from dataclasses import replace
from functools import partial

import pytest

from multipaxos.recipes import AsyncQueue, AsyncSession


@pytest.mark.parametrize("duplicate", [copy, deepcopy, replace])
@pytest.mark.parametrize("count", [2, 12], ids=["on a store", "tied to a session"])
def test_an_items_lease_expires_after_its_last_copy_is_dropped(
    simulation, caplog, duplicate, count
):
    """A pickled item keeps its lease, because it may have been sent to another process."""
    program = simulation.program()
    items = []
    session = AsyncSession(program, lease_seconds=1)
    session.start()
    if count > 2:
        queue = AsyncQueue(session, key="jobs")
    else:
        queue = AsyncQueue(program, key="jobs", lease_seconds=1)

    async def take():
        for _ in range(count):
            await queue.put("work")
            items.append(duplicate(await queue.take()))

    simulation.run(program, take)
    simulation.wait(3)
    assert len(simulation.call("KEYS", "jobs/#lease/*")) == count
    assert pickle.loads(pickle.dumps(items.pop())).text == "work"  # noqa: S301
    items.pop()
    simulation.wait(3)

    other = AsyncQueue(simulation.program(), key="jobs")
    taken = [simulation.run(other.store, partial(other.take, timeout_seconds=0)) for _ in range(2)]
    assert [item and item.text for item in taken] == ["work", None]
    assert caplog.text.count("dropped without done()") == 1
