"""Aliases for modules that have moved: the old name imports the same module object."""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "bench": "instruments.bench",
    "chain.charter": "machines.charter",
    "chain.dictionary": "machines.dictionary",
    "chain.durable": "chain.links",
    "chain.effect_collector": "chain.position",
    "chain.fields": "chain.message_fields",
    "chain.guard": "machines.guard",
    "chain.history": "runtime.storage.history",
    "chain.patterns": "machines.texts.patterns",
    "chain.pipelines": "machines.pipelines",
    "chain.refusals": "chain.events",
    "chain.register": "machines.register",
    "chain.renewals": "runtime.storage.history",
    "chain.requests": "chain.links",
    "chain.state_machine": "machines.state_machine",
    "chain.transfer": "speed.transfer",
    "chain.voting": "chain.replicated_value",
    "exploration": "instruments.exploration",
    "instruments.diagram.reading": "instruments.diagram.trace_merge",
    "instruments.diagram.staging": "instruments.diagram.scene_builder",
    "instruments.invariants.conformance.source": "instruments.invariants.conformance.trace_files",
    "instruments.invariants.linearizability.reading": (
        "instruments.invariants.linearizability.history_files"
    ),
    "instruments.invariants.records": "instruments.invariants.vote_records",
    "instruments.simulation.garbage": "instruments.simulation.gc_tuning",
    "invariants": "instruments.invariants",
    "joining.stores": "joining.api",
    "lab": "instruments.lab",
    "recipes.leases": "recipes.leasing.leases",
    "recipes.recipe": "recipes.base.recipe",
    "runtime.client_port": "front_end.port",
    "runtime.client_port.intake": "front_end.request_input",
    "runtime.codec.link_texts": "runtime.codec.conversions",
    "runtime.codec.parts": "runtime.codec.conversions",
    "runtime.codec.text": "runtime.codec.chunked_json",
    "runtime.config": "configuration.config",
    "runtime.messenger": "runtime.peers",
    "runtime.messenger.backoff": "runtime.peers.stream_sender",
    "runtime.messenger.udp": "runtime.peers.frames",
    "simulation": "instruments.simulation",
    "strategies.batching": "speed.batching",
    "strategies.brevity": "speed.brevity",
    "strategies.broken": "instruments.bugs",
    "strategies.group_commit": "speed.group_commit",
    "strategies.parts": "speed.parts",
    "strategies.replay": "speed.replay",
    "trace.diagram": "instruments.diagram",
    "trace.words": "trace.descriptions",
}
"""Old and new names, without ``multipaxos``. A package's submodules move with it."""

PACKAGE = f"{__name__.partition('.')[0]}."


def new_name(name: str) -> str | None:
    """Return the current name of the module that was called *name*; None if it has not moved."""
    if not name.startswith(PACKAGE):
        return None
    # Find the longest prefix that has moved.
    prefix = name.removeprefix(PACKAGE)
    suffix = ""
    while prefix and prefix not in MOVED:
        prefix, _, component = prefix.rpartition(".")
        suffix = f".{component}{suffix}"
    if not prefix:
        return None
    return f"{PACKAGE}{MOVED[prefix]}{suffix}"


class _MovedModules:
    """
    Finds modules under their old names.

    It must be the first finder: the path finder would load a moved package's submodules a second
    time. It does without the base classes in ``importlib.abc``, which are slow to import.
    """

    def __init__(self) -> None:
        self._specs: dict[str, ModuleSpec | None] = {}

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return a spec for the old name *fullname*, or None if it has not moved."""
        del path, target
        if new_name(fullname) is None:
            return None
        return ModuleSpec(fullname, self)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Return the module under its current name."""
        name = new_name(spec.name)
        assert name is not None, "only what has moved is looked for here"
        module = import_module(name)
        self._specs[spec.name] = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore the spec of *module*, which the import system replaced with the alias's."""
        assert module.__spec__ is not None, "the import system has just set it"
        module.__spec__ = self._specs.pop(module.__spec__.name)


def install_module_aliases() -> None:
    """Make the old names importable."""
    if not any(isinstance(finder, _MovedModules) for finder in sys.meta_path):
        sys.meta_path.insert(0, _MovedModules())
