"""Completes the commands that a message recommends, so that they work as printed."""

import re
import shlex
from collections.abc import Mapping

_COMMAND = re.compile(
    r"(?<=')multipaxos (?:backup|execute|get|members|recover|rules|set|status)\b[^']*(?=')"
)


def with_options(message: str, options: Mapping[str, object]) -> str:
    """
    Add those *options* that have a value to each quoted command in *message* that asks a cluster.

    Without them, the command would go to the built-in cluster on this machine.

    >>> with_options("Run 'multipaxos recover'.", {"--config": "main.toml", "--via": None})
    "Run 'multipaxos recover --config main.toml'."
    """
    typed = "".join(
        f" {name} {shlex.quote(str(value))}" for name, value in options.items() if value is not None
    )
    return _COMMAND.sub(lambda command: command[0] + typed, message)
