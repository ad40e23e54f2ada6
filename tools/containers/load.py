"""
Collects and verifies the writes of a container test.

Each replica runs a writer, which keeps incrementing its own counter and reports each call.
"""

import json
import time
from collections.abc import Collection

from tools.containers.checker import Call, check_none_lost, check_writes
from tools.containers.failure import wait_until
from tools.containers.sandbox import Sandbox


class Load:
    """The calls of all writers, which scripts/collect.py appends to a file."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self._path = sandbox.logs / "writers.jsonl"
        self._offset = 0
        self._calls: list[Call] = []
        self._restored_at = 0.0
        """When the last restore was verified. It may have rolled back any earlier call."""
        self._path.touch()
        sandbox.run(
            "ip address add 192.0.2.1/32 dev lo && "
            "setsid --fork python3 /scripts/collect.py >>/logs/writers.jsonl 2>/logs/collect.log"
        )

    def calls(self) -> list[Call]:
        """Return the calls that have been reported so far."""
        with self._path.open("rb") as file:
            file.seek(self._offset)
            while (line := file.readline()).endswith(b"\n"):
                self._offset += len(line)
                report = json.loads(line)
                if "log" not in report:
                    self._calls.append(Call(**report))
        return self._calls

    def address_of(self, replica: str) -> str:
        """Return the address from which *replica* has last reported."""
        return next(call.address for call in reversed(self.calls()) if call.replica == replica)

    def wait_for(self, replicas: Collection[str]) -> None:
        """Wait until each of the *replicas* has made a new write."""
        now = time.monotonic()

        def writing() -> set[str]:
            return {call.replica for call in self.calls() if call.began > now and call.count}

        wait_until(lambda: writing() >= {*replicas}, f"all of {', '.join(replicas)} write")

    def verify_writes(self, replicas: Collection[str]) -> None:
        """Check all writes against the counters, which one of the running *replicas* reads."""
        self.wait_for(replicas)
        read_at = time.monotonic()
        stored = self._counters(min(replicas))
        self.wait_for(replicas)
        calls = (call for call in self.calls() if call.began > self._restored_at)
        check_writes(calls, stored, read_at=read_at)

    def acknowledged(self) -> list[Call]:
        """Return the calls that a backup must contain if it begins now."""
        return [call for call in self.calls() if call.began > self._restored_at and call.count]

    def verify_restore(self, replicas: Collection[str], acknowledged: Collection[Call]) -> None:
        """Check that the *acknowledged* calls survived. Other writes up to now may be lost."""
        assert acknowledged, "without any calls, an empty cluster would pass"
        self.wait_for(replicas)
        check_none_lost(acknowledged, self._counters(min(replicas)))
        self._restored_at = time.monotonic()

    def _counters(self, replica: str) -> dict[str, int]:
        url = f"{self.address_of(replica)}:8000/counters"
        return dict(json.loads(self._sandbox.run(f"curl -fsS --retry 5 --retry-connrefused {url}")))
