"""Converts the events of a simulator run into the traces of real servers."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from multipaxos.trace import TraceEvent
from multipaxos.trace.file import format_line

SERVER_NAMES = ("A", "B", "C")
NEVER_TRACED_BY_SERVERS = {"trace", "chosen", "dropped", "violated"}


def write_per_server_traces(
    events: Sequence[TraceEvent], directory: Path, *, about: Any = None
) -> list[Path]:
    """Write *events* as three servers would, with the metadata *about*; return the files."""
    paths = []
    header = {
        "time": 0.0,
        "kind": "trace",
        "version": 3,
        "engine": "server",
        "cluster": "test",
        "servers": list(SERVER_NAMES),
        "clock": "boot-1",
        "about": about or {},
    }
    for name in SERVER_NAMES:
        lines: list[dict[str, object]] = [{**header, "server": name}]
        for event in events:
            if event.server == name and event.kind not in NEVER_TRACED_BY_SERVERS:
                fields = json.loads(format_line(event))
                fields.pop("id", None)  # Real servers do not number their messages.
                lines.append(fields)
        path = directory / f"{name}.ndjson"
        path.write_text("".join(json.dumps(line) + "\n" for line in lines), encoding="ascii")
        paths.append(path)
    return paths
