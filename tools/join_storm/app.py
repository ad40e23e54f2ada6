"""
The WSGI application of the fault-injection test for ``join``, which clusters its replicas.

It counts each request under a unique id, the receipt. The elected leader among the workers makes
fenced writes, and logs their outcomes to the file that the environment variable DIARY names.
"""

import json
import logging
import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from tools.join_storm import clock_hook

from multipaxos import ClientError, ReplicatedDict, UnknownOutcomeError, join
from multipaxos.joining.application import launch
from multipaxos.recipes import Election

logging.basicConfig(level="INFO", format="%(asctime)s %(process)d %(levelname)s %(message)s")

# Give the server a clock that the storm can stop.
_RUN_HOOK = f"import runpy; runpy.run_path({clock_hook.__file__!r}, run_name='__main__')\n"
vars(launch)["RUN_MODULE"] = _RUN_HOOK + launch.RUN_MODULE

store = join()
receipts = ReplicatedDict(store, "receipts/", type=int)
fence = ReplicatedDict(store, "fence/", type=int)
election = Election(store, key="leader", lease_seconds=4)


@store.atomic
def count(receipt: str) -> None:
    """Count a request. A count above 1 shows that it was applied twice."""
    receipts[receipt] = receipts.get(receipt, 0) + 1


@store.atomic
def write_fenced(term: int) -> int | None:
    """Return the number of this write, or None if a later term has written before."""
    if term < fence.get("term", 0):
        return None
    writes = fence.get("writes", 0) + 1
    fence["term"] = term
    fence["writes"] = writes
    return fence["writes"]


def lead(term: int, stopping: threading.Event) -> None:
    """Write in this *term*, and note each outcome in a file that all replicas share."""
    # It pauses between its check and its write, so a frozen leader wakes up to a stale write.
    while not stopping.is_set():
        threading.Event().wait(0.2)
        with suppress(ClientError):
            number = write_fenced(term)
            who = f"{socket.gethostname()} {os.getpid()}"
            line = {"term": term, "number": number, "who": who, "leads": election.term == term}
            with open(os.environ["DIARY"], "a", encoding="utf-8") as leader_log:  # noqa: PTH123
                leader_log.write(f"{json.dumps(line)}\n")


def handle(path: str) -> object:
    """Count a request for ``/RECEIPT``, return the count for ``/read/RECEIPT``, or return all."""
    match path.split("/")[1:]:
        case ["read", receipt]:
            return receipts.get(receipt)
        case [receipt] if receipt:
            return count(receipt)
    return receipts.copy()


def application(request: dict[str, Any], respond: Callable[..., object]) -> list[bytes]:
    """Answer with JSON, or with the status that tells whether a write may have happened."""
    try:
        status, body = "200 OK", json.dumps(handle(request["PATH_INFO"]))
    except UnknownOutcomeError as error:
        status, body = "504 Gateway Timeout", str(error)
    except ClientError as error:
        status, body = "503 Service Unavailable", str(error)
    respond(status, [("Content-Length", str(len(body.encode())))])
    return [body.encode()]
