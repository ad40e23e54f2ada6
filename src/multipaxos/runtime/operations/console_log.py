"""Prints the log of a server process or of our Redis proxy, each line with a timestamp."""

import logging
import sys
from datetime import UTC, datetime

from typing_extensions import override

from multipaxos.errors import capitalized
from multipaxos.runtime.node.operator_log import LOGGER
from multipaxos.runtime.operations.json_log import (
    MESSAGE_EVENT,
    JsonLines,
    format_json_line,
    switch_output_to_json,
)
from multipaxos.runtime.operations.log_output import make_output_nonblocking


def start_console_log(name: str, log_format: str) -> None:
    """
    Print the log of the server or proxy *name* from now on, and never block on a full pipe.

    *log_format* is "text" or "json". It applies to all other output of the process too.
    """
    if log_format == "json":
        make_output_nonblocking(
            lambda message: format_json_line(name, "warning", MESSAGE_EVENT, message, {})
        )
        switch_output_to_json(name)
    else:
        make_output_nonblocking()
    LOGGER.handlers = [_Printer()]
    LOGGER.setLevel(logging.INFO)
    LOGGER.propagate = False


class _Printer(logging.Handler):
    @override
    def emit(self, record: logging.LogRecord) -> None:
        level = record.levelname.lower()
        attributes = vars(record)
        # Structured records have an "event", a fixed name for what happened. Any other record is a
        # free-form error message. It may span lines, and goes to standard error.
        stream = sys.stdout if "event" in attributes else sys.stderr
        message = capitalized(record.getMessage())
        if isinstance(stream, JsonLines):
            text = attributes.get("text", message)
            stream.log(
                attributes.get("event", MESSAGE_EVENT),
                text,
                level=level,
                fields=attributes.get("fields"),
            )
        else:
            time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
            stream.write(f"{time} {level:<7} {message}\n")
