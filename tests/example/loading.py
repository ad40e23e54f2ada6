"""Loads the example from its source, unchanged, with an injected bug, or with an added mixin."""

import sys
from functools import cache
from importlib import import_module
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

from multipaxos.instruments.example import example_folder

PROTOCOL_MODULES = ("replicated_value", "resolution_strategy", "sync_strategy", "master_strategy")
# These modules build a key-value store on the protocol, in three lessons.
STORE_MODULES = ("messages", "running", "step1_commands", "step2_retries", "step3_reads")


class Edit(NamedTuple):
    """Replaces the text *old*, which occurs once in the protocol, by *new*."""

    old: str
    new: str


@cache
def load_example(edit: Edit | None = None, extra: str = "", *, with_store: bool = False) -> Any:
    """
    Return every name that the protocol and the source *extra* define, as attributes.

    The modules do not stay in sys.modules, where their names would clash with others.
    """
    folder = example_folder()
    store = [f"store.{name}" for name in STORE_MODULES if with_store]
    sources = {
        name: (folder / f"{name.replace('.', '/')}.py").read_text(encoding="utf-8")
        for name in ("config", *PROTOCOL_MODULES, "messenger", "server", *store)
    }
    if edit is not None:
        assert sum(source.count(edit.old) for source in sources.values()) == 1, edit.old
        sources = {name: source.replace(*edit) for name, source in sources.items()}
    names: dict[str, Any] = {}
    # messenger.py would install Twisted's global reactor in the tests' process.
    for library in ("msgspec", "twisted.internet.error", "twisted.internet.protocol"):
        import_module(library)
    with patch.dict(sys.modules, {"twisted.internet.reactor": ModuleType("reactor")}):
        for name, source in {**sources, "extra": extra}.items():
            module = sys.modules[name] = ModuleType(name)
            module.__package__ = name.rpartition(".")[0]
            module.__file__ = str(folder / f"{name}.py")
            exec(compile(source, module.__file__, "exec"), vars(module))  # noqa: S102
            names |= vars(module)
    return SimpleNamespace(**names)


def load_with_mixin(source: str, name: str) -> Any:
    """Return the example with the class *name* of *source* as its servers' outermost mixin."""
    return load_example(
        extra=f"{source}\nimport server\n"
        f"class Server({name}, server.Server): pass\n"
        "class MasterServer(Server, server.MasterStrategy): pass\n"
    )
