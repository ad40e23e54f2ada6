"""
The replicated state machines.

*Machine* is short for state machine. The built-in machines have numbered versions, of which the
older ones only replay stored links. Commands run in a *keyspace*, which is a private working copy
of the state. A collection, such as a list or a hash, is stored as a B+ tree, whose nodes are called
*pages*.

The names below are loaded on first use, because a client needs only a few modules of this package.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from multipaxos.machines.loader import MACHINES as MACHINES
    from multipaxos.machines.loader import UnknownMachineError as UnknownMachineError
    from multipaxos.machines.loader import find_machine as find_machine


def __getattr__(name: str) -> Any:
    """Load *name*, and with it the built-in machines."""
    if name not in {"MACHINES", "UnknownMachineError", "find_machine"}:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.loader"), name)
