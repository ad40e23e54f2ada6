"""Modules that have moved can still be imported by the names that earlier releases used."""

from importlib import import_module

import pytest

from multipaxos.moved import MOVED, new_name

OLD_NAMES = {
    "multipaxos.bench.figures": "multipaxos.instruments.bench.figures",
    "multipaxos.chain.dictionary": "multipaxos.machines.dictionary",
    "multipaxos.chain.register": "multipaxos.machines.register",
    "multipaxos.chain.state_machine": "multipaxos.machines.state_machine",
    "multipaxos.exploration.engine": "multipaxos.instruments.exploration.engine",
    "multipaxos.exploration.model": "multipaxos.instruments.exploration.model",
    "multipaxos.invariants.linearizability": "multipaxos.instruments.invariants.linearizability",
    "multipaxos.lab": "multipaxos.instruments.lab",
    "multipaxos.runtime.client_port.intake": "multipaxos.front_end.request_input",
    "multipaxos.runtime.messenger.udp": "multipaxos.runtime.peers.frames",
    "multipaxos.simulation.cluster": "multipaxos.instruments.simulation.cluster",
    "multipaxos.simulation.scenario": "multipaxos.instruments.simulation.scenario",
    "multipaxos.strategies.batching": "multipaxos.speed.batching",
    "multipaxos.strategies.broken": "multipaxos.instruments.bugs",
    "multipaxos.trace.diagram": "multipaxos.instruments.diagram",
}


@pytest.mark.parametrize("old", OLD_NAMES)
def test_an_old_name_is_the_very_same_module(old: str) -> None:
    """A second copy of the module would have distinct classes."""
    new = import_module(OLD_NAMES[old])
    assert import_module(old) is new
    assert new.__name__ == OLD_NAMES[old]
    assert new.__spec__ is not None
    assert new.__spec__.name == OLD_NAMES[old]


@pytest.mark.parametrize("old", MOVED)
def test_each_old_module_name_can_be_imported(old: str) -> None:
    assert import_module(f"multipaxos.{old}") is import_module(f"multipaxos.{MOVED[old]}")


@pytest.mark.parametrize(
    "name, value",
    [
        ("runtime.client_port.intake.PIPELINE_CHARACTERS_MAX", 16_384),
        ("runtime.client_port.intake.PIPELINE_COMMANDS_MAX", 128),
        ("runtime.codec.link_texts.LINKS_MAX", 8),
        ("runtime.messenger.backoff.RETRY_SECONDS_MAX", 1.0),
        ("runtime.messenger.backoff.RETRY_SECONDS_MIN", 0.05),
        ("runtime.messenger.udp.DATAGRAM_BYTES_MAX", 65_507),
    ],
)
def test_the_limits_of_modules_that_were_merged_are_found(name: str, value: float) -> None:
    """Earlier manuals documented the limits by these names."""
    module, _, limit = name.rpartition(".")

    assert getattr(import_module(f"multipaxos.{module}"), limit) == value


@pytest.mark.parametrize("name", ["multipaxos.labyrinth", "multipaxos.chain.ledger", "lab", "os"])
def test_names_that_never_moved_are_not_redirected(name: str) -> None:
    assert new_name(name) is None


def test_a_module_that_never_existed_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError):
        import_module("multipaxos.lab.nowhere")


@pytest.mark.parametrize(
    "module, name",
    [
        ("chain.fields", "is_client_id"),
        ("composition", "describe"),
        ("instruments.invariants.conformance.source", "BadTracesError"),
        ("instruments.invariants.records", "ChosenLink"),
        ("invariants.records", "ChosenLink"),
        ("joining.stores", "join"),
        ("runtime.codec.text", "MalformedDatagramError"),
        ("trace.words.values", "printable"),
    ],
)
def test_a_name_is_found_where_release_0_11_defined_it(module: str, name: str) -> None:
    """A pickle names that module."""
    assert callable(getattr(import_module(f"multipaxos.{module}"), name))
