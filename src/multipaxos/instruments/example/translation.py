"""
Keeps the checker independent of the Paxos in a user's copy, which may be wrong.

The copy's servers get their own module ``composable_paxos``. The checker reads their messages and
votes by the names of the fields, and compares them as instances of the installed classes.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import fields
from functools import cache
from types import SimpleNamespace
from typing import Any, get_args

from composable_paxos import AcceptorState, Message, ProposalID

MESSAGE_CLASSES = {cls.__name__: cls for cls in get_args(Message)}


@contextmanager
def installed_paxos_hidden() -> Iterator[None]:
    """Let imports search the path for ``composable_paxos`` anew, and keep what they find there."""
    installed = {
        name: sys.modules.pop(name)
        for name in [*sys.modules]
        if name.partition(".")[0] == "composable_paxos"
    }
    try:
        yield
    finally:
        sys.modules.update(installed)


def translate_message(message: Any) -> Any:
    """Return a message of Paxos as an instance of the installed class, and any other unchanged."""
    cls = _installed_class(message.__class__)
    return message if cls is None else cls(**_read_fields(message, cls))


def translate_votes(state: Any) -> Any:
    """Return an acceptor's *state*. It may be one that ``AcceptorState`` would refuse."""
    return SimpleNamespace(**_read_fields(state, AcceptorState))


@cache
def _installed_class(cls: Any) -> Any:
    """Return the installed counterpart of a class of the copy's Paxos, or of a subclass."""
    for base in cls.__mro__:
        if base.__module__.startswith("composable_paxos") and base.__name__ in MESSAGE_CLASSES:
            return MESSAGE_CLASSES[base.__name__]
    return None


def _read_fields(record: Any, cls: Any) -> dict[str, Any]:
    values = {field.name: getattr(record, field.name) for field in fields(cls)}
    for name, value in values.items():
        if name.endswith("_id"):
            values[name] = ProposalID(value.number, value.uid)
    return values
