"""
A scripted cluster: the commands of a script, and the stage that they act on.

Read it in this order: setup, base, settings, clients, members, messages, servers, passing,
expecting, cut.
"""

from collections.abc import Callable

from multipaxos.instruments.simulation.stage.base import BadCommandError, Step
from multipaxos.instruments.simulation.stage.clients import ClientCommands
from multipaxos.instruments.simulation.stage.expecting import ExpectCommand
from multipaxos.instruments.simulation.stage.members import MemberCommands
from multipaxos.instruments.simulation.stage.messages import MessageCommands
from multipaxos.instruments.simulation.stage.passing import TimeCommands
from multipaxos.instruments.simulation.stage.servers import ServerCommands
from multipaxos.instruments.simulation.stage.settings import SettingCommands

__all__ = ["COMMANDS", "SETTINGS", "BadCommandError", "Stage", "Step"]


class Stage(
    SettingCommands,
    ClientCommands,
    MemberCommands,
    MessageCommands,
    ServerCommands,
    TimeCommands,
    ExpectCommand,
):
    """The stage with all its commands. See :data:`COMMANDS` for the vocabulary."""


_SETTINGS = (
    Stage.servers,
    Stage.seed,
    Stage.master,
    Stage.with_,
    Stage.without,
    Stage.bug,
    Stage.quorums,
    Stage.newcomers,
    Stage.newborn,
    Stage.automatic,
    Stage.faults,
    Stage.clients,
    Stage.state,
    Stage.set,
)

_DEEDS = (
    Stage.propose,
    Stage.read,
    Stage.ask,
    Stage.add,
    Stage.remove,
    Stage.replace,
    Stage.deliver,
    Stage.drop,
    Stage.duplicate,
    Stage.delay,
    Stage.hold,
    Stage.flow,
    Stage.partition,
    Stage.block,
    Stage.heal,
    Stage.crash,
    Stage.restart,
    Stage.wipe,
    Stage.backup,
    Stage.restore,
    Stage.pause,
    Stage.resume,
    Stage.stall,
    Stage.disk_full,
    Stage.disk_ok,
    Stage.advance,
    Stage.steps,
    Stage.after,
    Stage.fire,
    Stage.clock,
    Stage.show,
    Stage.expect,
)


def _command(method: Callable[[Stage, str], None]) -> str:
    """Return how a script writes *method*."""
    return method.__name__.rstrip("_").replace("_", "-")


COMMANDS: dict[str, Callable[[Stage, str], None]] = {
    _command(method): method for method in (*_SETTINGS, *_DEEDS)
}
"""The commands by name; the docstring of each shows how it is written."""

SETTINGS = frozenset(map(_command, _SETTINGS))
"""The commands that must come before the first event."""

Stage.commands = COMMANDS
Stage.settings = SETTINGS
Stage.silent = frozenset({"expect"})
