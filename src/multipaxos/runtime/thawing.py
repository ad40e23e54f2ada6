"""
Lets a server's process make the protocol's frozen dataclasses as quickly as ordinary ones.

A frozen class refuses assignments, so its ``__init__`` has to set each field by a detour, which
takes four times as long. The refusal finds mistakes in tests, in the simulator and in the explorer.
A server that only serves drops it, as ``python -O`` drops assertions. Nothing else changes: fields,
equality and hashes stay.
"""

import dataclasses
from types import ModuleType
from typing import Any

from composable_paxos import paxos
from multipaxos.chain import effects, ledger, links, messages


def thaw_protocol() -> None:
    """Thaw the classes of messages, links, states and effects, for the rest of this process."""
    for module in (paxos, effects, ledger, links, messages):
        for frozen in _frozen_classes(module):
            thaw(frozen)


def thaw(frozen: Any) -> None:
    """Give the dataclass *frozen* the ``__init__`` that it would have if it were not frozen."""
    fields = [
        (
            each.name,
            each.type,
            dataclasses.field(
                default=each.default,
                default_factory=each.default_factory,
                init=each.init,
                kw_only=each.kw_only,
            ),
        )
        for each in dataclasses.fields(frozen)
    ]
    checks = {name: getattr(frozen, name) for name in ("__post_init__",) if hasattr(frozen, name)}
    twin: Any = dataclasses.make_dataclass(
        frozen.__name__, fields, namespace=checks, repr=False, eq=False, slots=True
    )
    frozen.__init__ = twin.__init__
    del frozen.__setattr__, frozen.__delattr__


def _frozen_classes(module: ModuleType) -> list[type]:
    return [
        each
        for each in vars(module).values()
        if dataclasses.is_dataclass(each)
        and isinstance(each, type)
        and each.__module__ == module.__name__
        and "__setattr__" in vars(each)
    ]
