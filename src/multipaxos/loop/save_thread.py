"""The thread in which a server writes its state to disk whenever the disk is slow."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor


class SaveThread:
    """
    Runs one save at a time in a thread, which is started for the first save.

    It implements :class:`~multipaxos.runtime.ports.SaveWorker`.
    """

    def __init__(self, call_from_thread: Callable[[Callable[[], None]], None]) -> None:
        """Use *call_from_thread* to notify Twisted's reactor when a save is done."""
        self._call_from_thread = call_from_thread
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="save")
        self._running: Future[float]

    def begin(self, save: Callable[[], float], on_done: Callable[[], None]) -> None:
        """Run *save* in the thread, and then *on_done* in the reactor."""
        self._running = self._executor.submit(save)
        self._running.add_done_callback(lambda _: self._call_from_thread(on_done))

    def wait(self) -> float:
        """Block until the save has ended; return the seconds it took, or raise its exception."""
        running = self._running
        del self._running  # It refers to *on_done*, and so to a state that will soon be outdated.
        return running.result()

    def close(self) -> None:
        """End the thread."""
        self._executor.shutdown()
