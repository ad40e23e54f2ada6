"""
Sends HTTP requests to the replicas of app.py during fault injection, and checks the outcomes.

Each request has a unique id, its receipt, under which the application counts it. After
each request, the same replica must find the receipt that was acknowledged last, by any replica.
"""

import json
import socket
import uuid
from collections import Counter
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from harness.writes import Clients, Ledger, Outcome, ViolationError

TIMEOUT_SECONDS = 20
OUTCOMES: dict[int | None, Outcome] = {
    HTTPStatus.OK: Outcome.ACKNOWLEDGED,
    HTTPStatus.SERVICE_UNAVAILABLE: Outcome.REFUSED,
}


class Read(NamedTuple):
    """A read at *replica* of an acknowledged *receipt*."""

    replica: str
    receipt: str
    is_found: bool


def request(address: Path, path: str) -> tuple[int | None, bytes]:
    """Return the status and the body from the gunicorn at the socket *address*, if it answers."""
    connection = HTTPConnection("localhost")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        try:
            connection.sock.settimeout(TIMEOUT_SECONDS)
            connection.sock.connect(str(address))
            connection.request("POST", path)
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, HTTPException):
            return None, b""


class Load:
    """Sends requests to each replica, even to those that the network has cut off."""

    def __init__(self, rate: float) -> None:
        """Each replica will get up to *rate* requests a second."""
        self.outcomes: dict[str, int | None] = {}
        """The status of the request with each receipt; None if there was no answer."""
        self.acknowledged: Counter[str] = Counter()
        """How many requests each replica has acknowledged."""
        self.reads: list[Read] = []
        """The reads that were answered."""
        self.newest_receipt = ""
        """The receipt that was acknowledged last."""
        self._rate = rate
        self._clients = Clients()

    def add(self, name: str, address: Path) -> None:
        """Send requests to the replica *name* from now on."""
        self._clients.repeat(partial(self._send, name, address), interval_seconds=1 / self._rate)

    def finish(self) -> None:
        """Send no more requests, and wait for the last answers."""
        self._clients.stop()

    def _send(self, name: str, address: Path) -> None:
        receipt = uuid.uuid4().hex
        status, _ = request(address, f"/{receipt}")
        self.outcomes[receipt] = status
        if status == HTTPStatus.OK:
            self.newest_receipt = receipt
            self.acknowledged[name] += 1
        self._read_newest_receipt(name, address)

    def _read_newest_receipt(self, name: str, address: Path) -> None:
        """Ask the replica *name* for a receipt that was acknowledged before this call."""
        if receipt := self.newest_receipt:
            status, body = request(address, f"/read/{receipt}")
            if status == HTTPStatus.OK:
                self.reads.append(Read(name, receipt, is_found=json.loads(body) is not None))


def check_reads(reads: list[Read]) -> None:
    """Raise ViolationError if a read has missed a write that was acknowledged before it."""
    for read in reads:
        if not read.is_found:
            raise ViolationError(f"{read.replica} has read a state from before {read.receipt}")


def check_receipts(outcomes: dict[str, int | None], stored: dict[str, int]) -> None:
    """Raise ViolationError unless the *stored* counts agree with the requests' *outcomes*."""
    ledger = Ledger()
    for receipt, status in outcomes.items():
        if status == HTTPStatus.INTERNAL_SERVER_ERROR:
            raise ViolationError(f"the request {receipt} raised an unexpected exception")
        ledger.record(receipt, OUTCOMES.get(status, Outcome.UNKNOWN))
    ledger.check(stored)


def read_leader_log(path: Path) -> list[dict[str, Any]]:
    """Return the fenced writes that the application's elected leaders have logged."""
    return [*map(json.loads, path.read_text(encoding="utf-8").split("\n")[:-1])]


def check_leader_log(leader_log: list[dict[str, Any]]) -> None:
    """Raise ViolationError if a term had two leaders, or overlapped a later term."""
    leaders: dict[int, str] = {}
    for line in leader_log:
        if leaders.setdefault(line["term"], line["who"]) != line["who"]:
            raise ViolationError(f"the term {line['term']} had two leaders")
        if line["number"] is None and line["leads"]:
            raise ViolationError(f"a process still led after a later term had written: {line}")
    writes = sorted(
        (line["number"], line["term"]) for line in leader_log if line["number"] is not None
    )
    for (number, term), (next_number, next_term) in pairwise(writes):
        if number == next_number:
            raise ViolationError(f"the fenced write {number} was lost, and made again")
        if next_term < term:
            raise ViolationError(f"the term {next_term} has written after the term {term}")
