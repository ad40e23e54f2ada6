"""What an earlier release has pickled still loads, as when a task queue holds it in an upgrade."""

import pickle

import pytest
from tests.docs.documents import ROOT

from multipaxos.recipes import Queue
from multipaxos.testing import temporary_store

pytestmark = pytest.mark.live


@pytest.mark.parametrize("release", ["0.11.0", "0.12.0"])
def test_a_pickled_item_can_be_finished(release):
    """The file has an item from a store, an item from a session, and all keys at that moment."""
    content = (ROOT / "tests/releases" / release / "items.pickle").read_bytes()
    items, keys = pickle.loads(content)  # noqa: S301 - our own file

    with temporary_store() as store:
        store.set_many(keys)
        for key, item in zip(("letters", "attached"), items, strict=True):
            queue = Queue(store, key=key)
            length = queue.length()

            assert (item.text, queue.done(item), queue.length()) == ("to Ada", True, length - 1)
