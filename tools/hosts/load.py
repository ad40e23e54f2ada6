"""
The client of the host tests: ``write`` until it is stopped, or ``count`` the applied writes.

Each write increments a new key, so the key is missing after a lost write, and 2 after a duplicate.
"""

import json
import sys
import time
from pathlib import Path

from multipaxos import connect
from multipaxos.client import ClientError

CLIENTS = Path.home() / "main/clients"
RECORD = Path.home() / "writes"
"""A line for each write: when it began, which is also its key; when it ended; its outcome."""
PAUSE_SECONDS = 0.1
TIMEOUT_SECONDS = 30
BATCH = 500


def write() -> None:
    """Keep writing through one client, and replace the client only when the password changes."""
    file = CLIENTS / "app.password"
    with RECORD.open("a", buffering=1) as record:
        while password := file.read_text():
            with connect(CLIENTS / "cluster.toml", timeout_seconds=TIMEOUT_SECONDS) as store:
                while file.read_text() == password:
                    began = time.time()
                    outcome = "done"
                    try:
                        store.increment(str(began))
                    except ClientError as error:
                        outcome = repr(error)
                    record.write(json.dumps([began, time.time(), outcome]) + "\n")
                    time.sleep(PAUSE_SECONDS)


def count() -> None:
    """Print all lines of the record, each with the number of times that its write was applied."""
    writes = [json.loads(line) for line in RECORD.read_text().splitlines()]
    with connect(CLIENTS / "cluster.toml", timeout_seconds=TIMEOUT_SECONDS) as store:
        for first in range(0, len(writes), BATCH):
            batch = writes[first : first + BATCH]
            values = store.execute("MGET", *(str(began) for began, *_ in batch)).result
            for line, value in zip(batch, values, strict=True):
                print(json.dumps([*line, int(value or 0)]))


if __name__ == "__main__":
    {"write": write, "count": count}[sys.argv[1]]()
