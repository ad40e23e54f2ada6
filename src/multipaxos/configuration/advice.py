"""Advice for operators. The commands that it recommends are completed, to work as printed."""

import re
import shlex
import sys
from collections.abc import Mapping, Sequence

REMOVE_COMMAND = "del" if sys.platform == "win32" else "rm"
JOIN_CLUSTER_NAME = "joined"
"""The name of every cluster of ``join``. Its users have no server options, and edit no files."""

_COMMAND = re.compile(
    r"(?<=')multipaxos (?:backup|execute|get|members|recover|rules|set|status|upgrade)\b[^']*(?=')"
)


def with_options(message: str, options: Mapping[str, object]) -> str:
    """
    Add those *options* that have a value to each quoted command in *message* that asks a cluster.

    Without them, the command would go to the built-in cluster on this machine.

    >>> with_options("Run 'multipaxos recover'.", {"--config": "main.toml", "--via": None})
    "Run 'multipaxos recover --config main.toml'."
    """
    suffix = "".join(f" {name} {shell_quote(value)}" for name, value in options.items() if value)
    # This message is the result of a link, so all releases must give it in the same words.
    message = message.replace("rules set quota_mib'", "rules set quota_mib MIB'")
    return _COMMAND.sub(lambda command: command[0] + suffix, message)


def directory_setting(cluster: str) -> str:
    """Return the name of the setting for the state directory of a server of *cluster*."""
    return "MULTIPAXOS_STATE_DIR" if cluster == JOIN_CLUSTER_NAME else "--state-dir"


def lost_quorum_advice(lost: Sequence[str]) -> str:
    """Say that the voters *lost* have left no quorum behind, and name the way out."""
    return (
        f"{', '.join(lost)} lost {'its' if len(lost) == 1 else 'their'} state, and too few voters "
        "are left to admit a server again, so waiting cannot help. Save the surviving data with "
        "'multipaxos backup FILE --stale', and continue with it by 'multipaxos recover'"
    )


def export_command(name: str, value: object) -> str:
    """Return the command that sets the variable *name*; on Windows, in PowerShell."""
    if sys.platform == "win32":
        return "$env:{} = '{}'".format(name, str(value).replace("'", "''"))
    return f"export {name}={shell_quote(value)}"


def shell_quote(argument: object) -> str:
    """Return *argument* as a shell needs it; in double quotes, since the command is in single ones."""
    text = str(argument)
    if sys.platform == "win32":
        return text if re.fullmatch(r"[\w.:/\\-]+", text) else f'"{text}"'
    return (
        text if shlex.quote(text) == text else '"{}"'.format(re.sub(r'[\\"$`]', r"\\\g<0>", text))
    )
