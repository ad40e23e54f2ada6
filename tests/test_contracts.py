"""Each import-linter contract in pyproject.toml rejects an import that breaks its rule."""

import abc
import copy
import tomllib
from pathlib import Path
from typing import Any

import grimp
import pytest
from importlinter.configuration import configure
from importlinter.contracts.acyclic_siblings import AcyclicSiblingsContract
from importlinter.contracts.forbidden import ForbiddenContract
from importlinter.contracts.independence import IndependenceContract
from importlinter.contracts.layers import LayersContract
from importlinter.contracts.protected import ProtectedContract

PYPROJECT = Path(__file__).parents[1] / "pyproject.toml"
SETTINGS = tomllib.loads(PYPROJECT.read_text(encoding="utf-8"))["tool"]["importlinter"]
CONTRACTS = {contract["id"]: contract for contract in SETTINGS["contracts"]}
CONTRACT_CLASSES: dict[str, Any] = {
    "acyclic_siblings": AcyclicSiblingsContract,
    "forbidden": ForbiddenContract,
    "independence": IndependenceContract,
    "layers": LayersContract,
    "protected": ProtectedContract,
}
# Each row has a contract's id, an importing module, and a module that it must not import.
FORBIDDEN_IMPORTS = [
    ("layers", "multipaxos.client.wire", "multipaxos.runtime.ports"),
    ("library-needs-no-server", "multipaxos.stores.store", "multipaxos.runtime.ports"),
    ("layers", "multipaxos.runtime.ports", "multipaxos.client.errors"),
    ("layers", "multipaxos.cli.framework.entry_point", "multipaxos.instruments.example"),
    ("roles", "composable_paxos.paxos", "multipaxos.errors"),
    ("acyclic", "multipaxos.front_end.port.context", "multipaxos.front_end.port.port"),
    ("acyclic", "harness.virtual.clients", "harness.virtual.cluster"),
    ("support-layers", "tools.surroundings.rows", "benchmarks.rivals.hosts"),
    ("support-layers", "harness.network", "tools.storm.load"),
    ("runtime-layers", "multipaxos.runtime.node.health.status", "multipaxos.runtime.serving.info"),
    ("front-end-layers", "multipaxos.front_end.back_end", "multipaxos.front_end.port.output"),
    ("layers", "multipaxos.front_end.port.dispatch", "multipaxos.runtime.node.node"),
    (
        "deployment-layers",
        "multipaxos.cli.deployment.file_contents",
        "multipaxos.cli.deployment.folder",
    ),
    (
        "joining-layers",
        "multipaxos.joining.background.server",
        "multipaxos.joining.application.api",
    ),
    ("layers", "multipaxos.client.wire", "multipaxos.objects.loopless"),
    ("opaque-requests", "multipaxos.speed.hooks", "multipaxos.machines.pipelines"),
    ("valkey-is-a-client", "multipaxos.valkey.primary", "multipaxos.machines.pipelines"),
    ("django-stands-on-joining", "multipaxos.django.admin.overview", "multipaxos.cli.status"),
    ("machine-layers", "multipaxos.machines.keyspace.cost", "multipaxos.machines.commands.sets"),
    ("instrument-layers", "multipaxos.instruments.bench", "multipaxos.instruments.lab"),
    ("versions", "multipaxos.runtime.node.node", "multipaxos.machines.versions.conversions"),
    ("pure", "multipaxos.chain.ledger", "time"),
    ("simulated", "multipaxos.instruments.simulation", "multipaxos.runtime.codec"),
    ("strategies", "multipaxos.strategies.master", "multipaxos.strategies.sync"),
]


@pytest.fixture(scope="module")
def graph() -> grimp.ImportGraph:
    return grimp.build_graph(
        *SETTINGS["root_packages"], include_external_packages=True, cache_dir=None
    )


@pytest.fixture(autouse=True)
def readable_base_class(monkeypatch: pytest.MonkeyPatch) -> None:
    """Parts of Twisted leave an attribute on ABC that raises, and import-linter reads them all."""
    monkeypatch.setattr(abc.ABC, "__provides__", None, raising=False)


def contract_holds(name: str, graph: grimp.ImportGraph) -> bool:
    configure()
    options: dict[str, Any] = {
        key: str(value) if isinstance(value, bool) else value
        for key, value in CONTRACTS[name].items()
    }
    contract = CONTRACT_CLASSES[options["type"]](
        name, SETTINGS | {"include_external_packages": "True"}, options
    )
    return bool(contract.check(copy.deepcopy(graph), verbose=False).kept)


@pytest.mark.slow
@pytest.mark.parametrize("name, importer, imported", FORBIDDEN_IMPORTS)
def test_a_contract_rejects_a_forbidden_import(
    graph: grimp.ImportGraph, name: str, importer: str, imported: str
) -> None:
    violating_graph = copy.deepcopy(graph)
    violating_graph.add_import(
        importer=importer, imported=imported, line_number=1, line_contents=""
    )

    assert (contract_holds(name, graph), contract_holds(name, violating_graph)) == (True, False)


def test_every_contract_is_tested_with_a_forbidden_import() -> None:
    assert {name for name, _, _ in FORBIDDEN_IMPORTS} == set(CONTRACTS)
