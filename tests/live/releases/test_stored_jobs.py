"""The queue's items that release 0.15.0 has stored. ``states/make_jobs.py`` wrote them."""

from pathlib import Path

import pytest
from tests.live.join_harness import machine
from tests.live.joining.test_join_deployed import run_in_linux_namespaces

__all__ = ["machine"]

pytestmark = pytest.mark.live

ARCHIVE = Path(__file__).parents[1] / "states/666d39ed-jobs.tar.xz"
UNPACK = f"""
import shutil
shutil.unpack_archive({str(ARCHIVE)!r})
os.chmod("data", 0o700)
"""


def run_on_stored_jobs(machine, program, **variables):
    """Run *program* in a folder that has the archive's files, with its cluster in ``data``."""
    return run_in_linux_namespaces(
        machine, UNPACK + program, peers="localhost", state_dir="data", **variables
    )


def test_waiting_delayed_claimed_failed_and_pickled_items_open(machine):
    run_on_stored_jobs(
        machine,
        """
import pickle
from multipaxos.recipes import Item, Queue
from multipaxos.recipes.queueing.inspection import QueueInspector

store = join(timeout_seconds=100)
letters = Queue(store, key="letters", type=dict, lease_seconds=100)
inspector = QueueInspector(store, "letters")
assert letters.length() == 4

items = {item.value["state"]: item for item in (letters.take() for _ in range(3))}
assert items.keys() == {"claimed", "waiting", "due"}
assert items["waiting"].value["text"] == "é"

pickled = pickle.loads(open("item.pickle", "rb").read())
assert type(pickled) is Item
assert (pickled.number, pickled.value) == (items["claimed"].number, {"state": "claimed"})
assert pickled.token < items["claimed"].token
assert not letters.done(pickled)
assert all(map(letters.done, items.values()))

status = inspector.read_status(now=time.time(), failed_items_max=1)
assert (status.waiting, status.delayed, status.running, status.failed) == (0, 1, 0, 1)
assert "ZeroDivisionError" in status.failed_items[0].error
inspector.retry(inspector.failed_numbers())
assert letters.take().value == {"state": "failed"}
""",
    )
