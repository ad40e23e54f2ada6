"""
The replicated state machines.

A *state machine*, or *machine* for short, is the code that applies commands to the replicated data.
The built-in machines have numbered versions, and a cluster may be running an older one.

The names below are loaded on first use, because a client needs only a few modules of this package.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from multipaxos.machines.finding import MACHINES, UnknownMachineError, find_machine

__all__ = ["MACHINES", "UnknownMachineError", "find_machine"]


def __getattr__(name: str) -> Any:
    """Load *name*, and with it the built-in machines."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.finding"), name)
