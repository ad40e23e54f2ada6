"""
Stands in for ``python -m coverage``, through which Patroni's suite starts Patroni.

It measures nothing. On SIGUSR2 it crashes the multipaxos server that is embedded in Patroni, and
restarts it later. Killing the whole process would change what the scenario tests.
"""

import gc
import runpy
import signal
import sys
import threading
import time

from multipaxos.patroni import register

DOWN_SECONDS = 2


def crash() -> None:
    """Stop the embedded server without a leadership transfer or final replies, and restart it."""
    from multipaxos import BlockingReplicatedValue  # noqa: PLC0415 - patronictl needs none

    (server,) = [obj for obj in gc.get_objects() if type(obj) is BlockingReplicatedValue]

    async def end() -> None:
        server._value._shut_down("the suite crashed it")  # noqa: SLF001 - nobody else should

    server._run_in_loop(end)  # noqa: SLF001
    time.sleep(DOWN_SECONDS)
    server.start()


if sys.argv[1] == "run":
    register()
    signal.signal(signal.SIGUSR2, lambda *_: threading.Thread(target=crash, daemon=True).start())
    sys.argv = sys.argv[sys.argv.index("-p") + 1 :]
    runpy.run_path(sys.argv[0], run_name="__main__")
