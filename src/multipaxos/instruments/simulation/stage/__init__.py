"""
``Stage``, a simulated cluster that a script controls, and the commands that scripts can use.

A script is a text file with one command per line, such as ``deliver A->B Prepare``. The commands
are the public methods of the mixins of ``Stage``, and their argument *rest* is the rest of the
line.

Read the modules in this order: ``setup``, ``base``, ``settings``, ``clients``, ``messages``,
``servers``, ``time_commands``, ``expectations``, ``narration``, ``truncation``.
"""

from collections.abc import Callable

from multipaxos.instruments.simulation.stage.base import BadCommandError, StageBase, Step
from multipaxos.instruments.simulation.stage.clients import ClientCommands
from multipaxos.instruments.simulation.stage.expectations import ExpectCommand
from multipaxos.instruments.simulation.stage.messages import MessageCommands
from multipaxos.instruments.simulation.stage.servers import ServerCommands
from multipaxos.instruments.simulation.stage.settings import SettingCommands
from multipaxos.instruments.simulation.stage.time_commands import TimeCommands

__all__ = ["COMMANDS", "SETTINGS", "BadCommandError", "Stage", "Step"]


class Stage(
    SettingCommands,
    ClientCommands,
    MessageCommands,
    ServerCommands,
    TimeCommands,
    ExpectCommand,
):
    """A scripted cluster with all script commands, which :data:`COMMANDS` lists."""


def _collect_commands(*groups: type[StageBase]) -> dict[str, Callable[[Stage, str], None]]:
    """Return the public methods of the classes in *groups*, keyed by their names in scripts."""
    return {
        name.rstrip("_").replace("_", "-"): method
        for group in groups
        for name, method in vars(group).items()
        if not name.startswith("_")
    }


COMMANDS = _collect_commands(*Stage.__bases__)
"""The commands by name; the docstring of each shows how it is written."""

SETTINGS = frozenset(_collect_commands(SettingCommands))
"""The names of the commands that configure the cluster. They must precede all other commands."""

Stage.commands = COMMANDS
Stage.settings = SETTINGS
Stage.silent = frozenset({"expect"})  # Assertions are not echoed in the output.
