"""Formats advice for operators, so that the commands that it recommends work as printed."""

import re
import shlex
import sys
from collections.abc import Mapping, Sequence

REMOVE_COMMAND = "del" if sys.platform == "win32" else "rm"
JOIN_CLUSTER_NAME = "joined"
"""The name of clusters that programs embed with ``multipaxos.join()``, without options or files."""
TOO_OLD_RELEASES = "release 0.14.0 or earlier"
UPGRADE_TOGETHER = "stop all servers, proxies and programs, and upgrade them together"

_COMMAND = re.compile(
    r"(?<=')multipaxos (?:backup|execute|get|members|recover|rules|set|status|upgrade)\b[^']*(?=')"
)


def add_options_to_commands(message: str, options: Mapping[str, object]) -> str:
    """
    Append the *options* that have a value to each quoted client command in *message*.

    Without them, the command would go to the default cluster on localhost.

    >>> add_options_to_commands(
    ...     "Run 'multipaxos recover'.", {"--config": "main.toml", "--via": None}
    ... )
    "Run 'multipaxos recover --config main.toml'."
    >>> add_options_to_commands("Run 'multipaxos status --config a'.", {"--config": "b"})
    "Run 'multipaxos status --config a'."
    """

    def complete(command: re.Match[str]) -> str:
        words = command[0].split()
        lacking = {name: value for name, value in options.items() if value and name not in words}
        return command[0] + "".join(f" {name} {shell_quote(v)}" for name, v in lacking.items())

    # This message is a replicated result, which must be the same in all releases. So amend it here.
    message = message.replace("rules set quota_mib'", "rules set quota_mib MIB'")
    return _COMMAND.sub(complete, message)


def directory_setting(cluster: str) -> str:
    """Return the name of the setting for the state directory of a server of *cluster*."""
    return "MULTIPAXOS_STATE_DIR" if cluster == JOIN_CLUSTER_NAME else "--state-dir"


def lost_quorum_advice(lost: Sequence[str]) -> str:
    """Explain how to force a new cluster when disk losses at the voters *lost* leave no quorum."""
    pronoun = "its" if len(lost) == 1 else "their"
    return (
        f"{', '.join(lost)} lost {pronoun} state, and too few voters "
        "are left to admit a server again, so waiting cannot help. Save the surviving data with "
        "'multipaxos backup FILE --stale', and continue with it by 'multipaxos recover'"
    )


def two_voters_warning(cluster: str) -> str:
    """Explain why *cluster* should not have exactly two voters."""
    cure = "add a third server"
    if cluster == JOIN_CLUSTER_NAME:
        cure = "add a third replica to MULTIPAXOS_PEERS, which may be a small host"
    return (
        "two voters survive no failure: while either is down, even for a deployment, the other "
        f"cannot serve. To survive one, {cure}"
    )


def export_command(name: str, value: object) -> str:
    """Return the command that sets the variable *name*; on Windows, in PowerShell."""
    if sys.platform == "win32":
        return "$env:{} = '{}'".format(name, str(value).replace("'", "''"))
    return f"export {name}={shell_quote(value)}"


def shell_quote(argument: object) -> str:
    """Quote *argument* for a shell. Use double quotes: messages put commands in single quotes."""
    text = str(argument)
    if sys.platform == "win32":
        return text if re.fullmatch(r"[\w.:/\\-]+", text) else f'"{text}"'
    if shlex.quote(text) == text:
        return text
    escaped = re.sub(r'[\\"$`]', r"\\\g<0>", text)
    return f'"{escaped}"'
