"""
Generates load in each replica during the container tests.

A writer thread increments its own counter, and reports each call to scripts/collect.py over UDP.
``join`` forms a cluster with the other replicas. Like ``connect``, it returns a client (``Store``).
"""

import importlib
import itertools
import json
import logging
import os
import socket
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import suppress

from fastapi import FastAPI
from typing_extensions import override

from multipaxos import Store, connect, join

COLLECTOR = ("192.0.2.1", 9999)
PAUSE_SECONDS = 0.2


def report(**fields: object) -> None:
    """Send *fields* to the collector. The checker treats a lost report as an unknown outcome."""
    fields |= {"replica": socket.gethostname(), "at": time.monotonic()}
    with socket.socket(type=socket.SOCK_DGRAM) as sender, suppress(OSError):
        sender.sendto(json.dumps(fields).encode(), COLLECTOR)


class ReportingHandler(logging.Handler):
    """Sends log records to the collector, interleaved with the call reports."""

    @classmethod
    def install(cls) -> None:
        """Report the log from now on."""
        logging.getLogger("multipaxos").addHandler(cls())

    @override
    def emit(self, record: logging.LogRecord) -> None:
        report(log=self.format(record))


def write(increment: Callable[[str], int], pause_seconds: float = PAUSE_SECONDS) -> None:
    """Increment a new counter for ever."""
    key = f"counters/{socket.gethostname()}/{uuid.uuid4().hex[:8]}"
    for number in itertools.count(1):
        began = time.monotonic()
        count = None
        error = ""
        try:
            count = increment(key)
        except Exception as raised:  # noqa: BLE001 - any exception is a failed call
            error = f"{type(raised).__name__}: {raised}"
        report(key=key, number=number, began=began, count=count, error=error)
        time.sleep(pause_seconds)


def with_writer(app: FastAPI, store: Store) -> FastAPI:
    """Start to write to *store*, and let *app* show all counters."""
    ReportingHandler.install()
    threading.Thread(target=write, args=(store.increment,), daemon=True).start()

    @app.get("/counters")
    def counters() -> dict[str, int]:
        stored = store.get_prefix("counters/", timeout_seconds=30)
        return {key: int(count) for key, count in stored.items()}

    return app


def beside_the_guide_s_app() -> FastAPI:
    """Return the application of docs/join.md, with a writer."""
    if os.environ.get("CRASH_HOST") == socket.gethostname():
        raise SystemExit("the program cannot start on this host")
    store = join()
    if (key := os.environ.get("CRASH_KEY")) and store.get(key, timeout_seconds=300):
        raise SystemExit("the program cannot start with this data")
    return with_writer(importlib.import_module("app").app, store)


def as_a_client() -> FastAPI:
    """Return an application that only writes to the standalone servers that SERVERS names."""
    return with_writer(FastAPI(), connect(os.environ["SERVERS"]))
