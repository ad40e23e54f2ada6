"""Tests of ``find_machine``, which loads a state machine by its name or as ``module:Class``."""

from typing import ClassVar

import pytest
from typing_extensions import override

from multipaxos import machines
from multipaxos.machines import UnknownMachineError, find_machine, loader
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, CommandForm, Result, State, StateMachine


class Mine(StateMachine):
    """A minimal custom state machine."""

    kind = "mine"
    forms: ClassVar = {"LOOK": CommandForm(usage="LOOK", reads=True)}

    @override
    def initial(self) -> State:
        return None

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        return state, None


class Unfinished(StateMachine):
    """A state machine that defines none of the required members."""


def test_built_in_machines_are_found_by_name() -> None:
    assert isinstance(unwrap_machine(find_machine("register")), Register)
    assert isinstance(unwrap_machine(find_machine("dictionary")), Dictionary)


def test_every_machine_supports_pipelines() -> None:
    for name, command, result in (
        ("register", ("SET", "x"), True),
        ("dictionary", ("INCR", "n"), 1),
        (f"{__name__}:Mine", ("LOOK",), None),
    ):
        machine = find_machine(name)
        _, results = machine.apply(machine.initial(), pack_pipeline([command], reads=False))
        assert results == (result,)


def test_a_custom_machine_is_imported_by_name() -> None:
    guarded = unwrap_machine(find_machine(f"{__name__}:Mine"))

    assert isinstance(guarded, GuardedMachine)
    assert type(guarded.machine).__name__ == "Mine"


@pytest.mark.parametrize(
    "name, expected_error",
    [
        ("list", "there is no state machine 'list': use register or dictionary, or a class"),
        ("", "there is no state machine ''"),
        ("a:", "there is no state machine 'a:'"),
        (":B", "there is no state machine ':B'"),
        ("no_such_module:B", "cannot import no_such_module: No module named"),
        ("json:JSON", "module json has no class JSON"),
        ("json:JSONDecoder", "json:JSONDecoder is not a subclass of multipaxos.StateMachine"),
        ("json:loads", "json:loads is not a subclass"),
    ],
)
def test_an_invalid_machine_name_is_refused(name: str, expected_error: str) -> None:
    with pytest.raises(UnknownMachineError, match=expected_error):
        find_machine(name)


def test_an_unfinished_class_is_refused() -> None:
    with pytest.raises(UnknownMachineError, match="does not define kind, forms, apply, initial"):
        find_machine(f"{__name__}:Unfinished")


class Ill(Mine):
    """A state machine whose initial state cannot be serialized."""

    @override
    def initial(self) -> State:
        return {1, 2}


def test_a_machine_with_an_unserializable_initial_state_is_refused() -> None:
    with pytest.raises(
        UnknownMachineError, match="Ill is not a valid state machine: the first state"
    ):
        find_machine(f"{__name__}:Ill")


@pytest.mark.parametrize(
    "name, value, expected_error",
    [
        ("kind", "my kind", "its kind must be 1 to 32 letters, digits"),
        ("kind", 7, "its kind must be 1 to 32 letters, digits"),
        ("kind", "register", "its kind 'register' is the name of a built-in machine"),
        ("is_keyed", "yes", "its is_keyed must be True or False, not 'yes'"),
        ("forms", ["GET"], "its forms must be a dict of CommandForms by name"),
        ("forms", {"GET": {}}, "its forms must be a dict of CommandForms by name"),
        ("forms", {"get": CommandForm(usage="get")}, "written in capitals, not 'get'"),
    ],
)
def test_a_machine_with_invalid_class_attributes_is_refused(
    name: str, value: object, expected_error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Mine, name, value)

    with pytest.raises(UnknownMachineError, match=expected_error):
        find_machine(f"{__name__}:Mine")


def test_the_package_s_lazy_import_refuses_unknown_names() -> None:
    assert machines.find_machine is loader.find_machine
    with pytest.raises(AttributeError, match="no attribute 'nonsense'"):
        machines.nonsense  # noqa: B018 - the attribute access is under test
