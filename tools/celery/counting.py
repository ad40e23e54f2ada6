"""A Celery application whose only task records that it ran. Workers get its settings as JSON."""

import json
import os
import time
from pathlib import Path
from typing import Any

from celery import Celery
from tools.celery import celery_multipaxos

SETTINGS = "settings.json"
HAS_ADAPTER = "has_adapter"
"""A setting of our own: whether to install celery_multipaxos."""
RUNS = "runs.txt"
"""A line for each run of a task: its number, its worker's name, and the time."""


def note(number: int) -> int:
    """Append a line to the file of runs, which no fault of the servers affects."""
    with Path(RUNS).open("a") as runs:
        runs.write(f"{number} {os.environ['WORKER']} {time.monotonic()}\n")
    return number


def application(settings: dict[str, Any]) -> Any:
    """Return the application, with these *settings*."""
    if settings[HAS_ADAPTER]:
        celery_multipaxos.install()
    app = Celery(config_source=settings, set_as_current=False)
    app.task(name="note", shared=False)(note)
    return app


if __name__ == "__main__":
    worker = ["worker", "--concurrency", "1", "--hostname", os.environ["WORKER"]]
    application(json.loads(Path(SETTINGS).read_text())).worker_main(worker)
