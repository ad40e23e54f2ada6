"""The thread that saves in the background."""

import weakref
from threading import Event

from multipaxos.loop.save_thread import SaveThread


def test_a_finished_save_does_not_keep_its_state_in_memory() -> None:
    """The callback refers to the saved state, and the next save in the thread may be hours away."""

    def on_done() -> None:
        pass

    reference = weakref.ref(on_done)
    thread = SaveThread(lambda _: None)
    has_begun = Event()
    thread.begin(has_begun.wait, on_done)
    del on_done

    has_begun.set()
    thread.wait()
    thread.close()

    assert reference() is None
