"""
The replicated state machines.

A *state machine*, or *machine* for short, is the code that applies commands to the replicated data.
The built-in machines have numbered versions, and a cluster may be running an older one.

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
