"""The claim on a queue's item lasts as long as the program refers to the item."""

import pickle
from copy import copy, deepcopy
from dataclasses import replace

import pytest

from multipaxos.recipes import AsyncQueue, AsyncSession


@pytest.mark.parametrize("duplicate", [copy, deepcopy, replace])
@pytest.mark.parametrize("count", [2, 12], ids=["on a store", "tied to a session"])
def test_an_items_lease_expires_after_its_last_copy_is_dropped(stage, caplog, duplicate, count):
    """An item that was sent to another process stays claimed."""
    program, items = stage.program(), []
    (session := AsyncSession(program, lease_seconds=1)).start()
    source, options = (session, {}) if count > 2 else (program, {"lease_seconds": 1})
    queue = AsyncQueue(source, key="jobs", **options)

    async def take():
        for _ in range(count):
            await queue.put("work")
            items.append(duplicate(await queue.take()))

    stage.run(program, take)
    stage.wait(3)
    assert len(stage.call("KEYS", "jobs/worker/*")) == count
    assert pickle.loads(pickle.dumps(items.pop())).text == "work"  # noqa: S301
    items.pop()
    stage.wait(3)

    assert len(stage.call("KEYS", "jobs/worker/*")) == count - 1
    assert caplog.text.count("dropped without done()") == 1
