"""Prints a stand-alone server's log messages for the operator, each with a timestamp."""

import logging
import sys
from datetime import UTC, datetime

from typing_extensions import override

from multipaxos.errors import capitalized
from multipaxos.runtime.node.operator_log import LOGGER
from multipaxos.runtime.operations.json_log import MESSAGE, JsonLines


def print_log() -> None:
    """Print the log from now on, in the format of the server's other output: text or JSON."""
    LOGGER.handlers = [_Printer()]
    LOGGER.setLevel(logging.INFO)
    LOGGER.propagate = False


class _Printer(logging.Handler):
    @override
    def emit(self, record: logging.LogRecord) -> None:
        level, told = record.levelname.lower(), vars(record)
        # A record without an event is a free-form error message. It may span lines, and goes to
        # standard error.
        stream = sys.stdout if "event" in told else sys.stderr
        message = capitalized(record.getMessage())
        if isinstance(stream, JsonLines):
            text = told.get("text", message)
            stream.say(told.get("event", MESSAGE), text, level=level, fields=told.get("fields"))
        else:
            time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
            stream.write(f"{time} {level:<7} {message}\n")
