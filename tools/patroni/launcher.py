"""
Stands in for ``python -m coverage``, through which Patroni's suite starts Patroni.

It measures nothing. On SIGUSR2 it crashes the embedded server, and starts it again later: to kill
the whole process would change what the scenario is about.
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
    """End this process's server without a hand-over or a last answer, and start it again."""
    from multipaxos import BlockingReplicatedValue  # noqa: PLC0415 - patronictl needs none

    (server,) = [one for one in gc.get_objects() if type(one) is BlockingReplicatedValue]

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
