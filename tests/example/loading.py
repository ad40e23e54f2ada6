"""Loads the example's protocol from its source, as it is or with a mistake planted in it."""

import sys
from functools import cache
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

from multipaxos.instruments.example import example_folder

PROTOCOL = ("replicated_value", "resolution_strategy", "sync_strategy", "master_strategy")


class Edit(NamedTuple):
    """Replaces the text *right*, which occurs once in the protocol, by *wrong*."""

    right: str
    wrong: str


@cache
def load(edit: Edit | None = None, extra: str = "") -> Any:
    """
    Return every name that the protocol and the source *extra* define, as attributes.

    The modules do not stay in sys.modules, where their names would clash with others.
    """
    folder = example_folder()
    sources = {
        name: (folder / f"{name}.py").read_text(encoding="utf-8")
        for name in ("config", *PROTOCOL, "server")
    }
    if edit is not None:
        assert sum(source.count(edit.right) for source in sources.values()) == 1, edit.right
        sources = {name: source.replace(*edit) for name, source in sources.items()}
    names: dict[str, Any] = {}
    # The real messenger would install Twisted's global reactor in the tests' process.
    with patch.dict(sys.modules, messenger=SimpleNamespace(Messenger=None)):
        for name, source in {**sources, "extra": extra}.items():
            module = sys.modules[name] = ModuleType(name)
            module.__file__ = str(folder / f"{name}.py")
            exec(compile(source, module.__file__, "exec"), vars(module))  # noqa: S102
            names |= vars(module)
    return SimpleNamespace(**names)
