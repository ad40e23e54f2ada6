"""
Forwards warnings from a server's log file to the application's logger, and rotates the file.

The application has started that server, or our Redis proxy, as a background process.
"""

import json
import logging
from pathlib import Path

from multipaxos.joining.directory import LOG_FILE, ByteLocks, write_file
from multipaxos.system.fork_safe_log import log
from multipaxos.system.native import native

LOG_BYTES_MAX = 2**20
"""A longer log is rotated. Only one rotated file is kept."""
LEVELS = {"warning": logging.WARNING, "error": logging.ERROR}
POSITION_BYTES = 8


def forward_log(directory: Path, locks: ByteLocks, *, discards: bool = False) -> None:
    """
    Log the lines that no process has forwarded yet, or skip them if *discards* is true.

    *locks* are byte-range locks on a file that the application's processes share. The caller must
    hold the lock that elects the forwarder. The read position is stored in that file, so that
    another process can take over.
    """
    path = directory / LOG_FILE
    size = path.stat().st_size if path.exists() else 0
    file_calls = native.file_calls  # The implementation for this platform, POSIX or Windows.
    position = int.from_bytes(file_calls.pread(locks.descriptor, POSITION_BYTES, 0))
    if size == position:
        return
    with path.open("a+b") as file:
        start = position if position < size else 0
        file.seek(start)
        text = file.read()
        whole_lines = text[: text.rfind(b"\n") + 1]
        position = file.tell() - len(text) + len(whole_lines)
        if position > LOG_BYTES_MAX:
            file.seek(0)
            write_file(path.with_name(f"{LOG_FILE}.1"), file.read(), is_durable=False)
            # The server appends to this file, so it continues at the beginning.
            position = file.truncate(0)
    file_calls.pwrite(locks.descriptor, position.to_bytes(POSITION_BYTES), 0)
    if discards:
        return
    for line in whole_lines.decode(errors="replace").splitlines():
        _forward_line(line)


def _forward_line(line: str) -> None:
    try:
        record = json.loads(line)
        level = LEVELS.get(record["level"])
        text = str(record["text"])
        if record["event"] != "message":
            text = f"server {record['server']}: {text}".replace("server proxy:", "proxy:", 1)
    except (ValueError, KeyError, TypeError):
        # Python itself has printed this line, as in a traceback.
        level = logging.ERROR
        text = line
    if level is not None:
        log.log(level, "%s", text)
