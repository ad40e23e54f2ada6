"""Reads the log that a replica's server and proxy share. It answers even when they are too busy."""

import json
import re
from contextlib import suppress
from typing import Any

PID = re.compile(r"of cluster \w+, process (\d+)")
PROXY = "proxy"


class ServerLog:
    """The *text* of the log of the replica *name*, whose server we killed *kill_count* times."""

    def __init__(self, text: str, *, name: str, kill_count: int) -> None:
        self._text = text
        self._name = name
        self._planned_starts = 1 + kill_count
        self._records: list[dict[str, Any]] = []
        for line in text.splitlines():
            if line.startswith("{"):
                with suppress(json.JSONDecodeError):
                    self._records.append(json.loads(line))

    def pid(self) -> int:
        """Return the id of the latest server process, as the replica sees it."""
        return int(PID.findall(self._text)[-1])

    def is_serving(self) -> bool:
        """Return whether the server has come back from each kill, and takes part in decisions."""
        events = self._events(self._name)
        changes = [event for event in events if event in {"start", "serving", "halt"}]
        return events.count("start") >= self._planned_starts and changes[-1] == "serving"

    def latest_master(self) -> tuple[str, str]:
        """Return when the server last learned of a master, and that master's name."""
        reports = [(r["time"], r["master"]) for r in self._records if r.get("master")]
        return max(reports, default=("", ""))

    def halts(self) -> list[str]:
        """Return the halts of the server and the proxy, even if a restart has hidden them."""
        server_events = self._events(self._name)
        halts = []
        if halt_count := server_events.count("halt"):
            halts.append(f"halted on {self._name} ({halt_count} in its log)")
        # A process that crashes, or runs out of memory, logs no halt.
        elif server_events.count("start") > self._planned_starts:
            halts.append(f"had to restart its server on {self._name}")
        if self._events(PROXY).count("start") > 1:
            halts.append(f"had to restart its proxy on {self._name}")
        return halts

    def _events(self, process: str) -> list[str]:
        return [record["event"] for record in self._records if record["server"] == process]
