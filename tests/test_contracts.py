"""Each import contract refuses an import that it is meant to refuse."""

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

PYPROJECT = Path(__file__).parents[1] / "pyproject.toml"
SETTINGS = tomllib.loads(PYPROJECT.read_text(encoding="utf-8"))["tool"]["importlinter"]
CONTRACTS = {contract["id"]: contract for contract in SETTINGS["contracts"]}
CLASSES: dict[str, Any] = {
    "acyclic_siblings": AcyclicSiblingsContract,
    "forbidden": ForbiddenContract,
    "independence": IndependenceContract,
    "layers": LayersContract,
}
BREACHES = [
    ("layers", "multipaxos.client.value", "multipaxos.runtime.ports"),
    ("layers", "multipaxos.runtime.ports", "multipaxos.client.errors"),
    ("layers", "multipaxos.cli.entry", "multipaxos.instruments.example"),
    ("roles", "composable_paxos.paxos", "multipaxos.errors"),
    ("acyclic", "multipaxos.front_end.port.context", "multipaxos.front_end.port.port"),
    ("runtime-layers", "multipaxos.runtime.node.status", "multipaxos.runtime.serving.info"),
    ("front-end-layers", "multipaxos.front_end.back_end", "multipaxos.front_end.port.output"),
    ("layers", "multipaxos.front_end.port.dispatch", "multipaxos.runtime.node.node"),
    ("deployment-layers", "multipaxos.cli.deployment.plan", "multipaxos.cli.deployment.folder"),
    ("opaque-requests", "multipaxos.speed.hooks", "multipaxos.machines.pipelines"),
    ("valkey-is-a-client", "multipaxos.valkey.primary", "multipaxos.machines.pipelines"),
    ("machine-layers", "multipaxos.machines.keyspace.work", "multipaxos.machines.commands.sets"),
    ("instrument-layers", "multipaxos.instruments.bench", "multipaxos.instruments.lab"),
    ("pure", "multipaxos.chain.ledger", "time"),
    ("simulated", "multipaxos.instruments.simulation", "multipaxos.runtime.codec"),
    ("strategies", "multipaxos.strategies.master", "multipaxos.strategies.sync"),
]


@pytest.fixture(scope="module")
def graph() -> grimp.ImportGraph:
    """Give the imports of the source."""
    return grimp.build_graph(
        *SETTINGS["root_packages"], include_external_packages=True, cache_dir=None
    )


@pytest.fixture(autouse=True)
def readable_base_class(monkeypatch: pytest.MonkeyPatch) -> None:
    """Parts of Twisted leave an attribute on ABC that raises, and import-linter reads them all."""
    monkeypatch.setattr(abc.ABC, "__provides__", None, raising=False)


def is_kept(name: str, graph: grimp.ImportGraph) -> bool:
    """Check the contract *name*."""
    configure()
    options: dict[str, Any] = {
        key: str(value) if isinstance(value, bool) else value
        for key, value in CONTRACTS[name].items()
    }
    contract = CLASSES[options["type"]](
        name, SETTINGS | {"include_external_packages": "True"}, options
    )
    return bool(contract.check(copy.deepcopy(graph), verbose=False).kept)


@pytest.mark.slow
@pytest.mark.parametrize("name, importer, imported", BREACHES)
def test_a_contract_refuses_a_breach(
    graph: grimp.ImportGraph, name: str, importer: str, imported: str
) -> None:
    """And it accepts the source as it is."""
    breached = copy.deepcopy(graph)
    breached.add_import(importer=importer, imported=imported, line_number=1, line_contents="")

    assert (is_kept(name, graph), is_kept(name, breached)) == (True, False)


def test_every_contract_has_a_breach() -> None:
    """So a new one is shown to work, too."""
    assert {name for name, _, _ in BREACHES} == set(CONTRACTS)
