"""The objects that are copied with ``quick_copy`` come out as with ``copy`` or ``replace``."""

from copy import copy
from dataclasses import fields, replace
from functools import cached_property

import pytest

from multipaxos.chain.links import Snapshot
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.quick_copy import quick_copy
from multipaxos.machines.register import Register


def test_a_replaced_snapshot_has_the_same_attributes_as_with_replace() -> None:
    snapshot = Snapshot(value="old", digest=1)
    snapshot.tally()

    changed = snapshot.replaced(value="newer")

    assert vars(changed) == vars(replace(snapshot, value="newer"))
    assert vars(changed).keys() == {field.name for field in fields(Snapshot)}
    assert changed.tally().state == "newer"
    assert snapshot.value == "old"


@pytest.mark.parametrize(
    "original", [Snapshot(), Dictionary(), Register(), PipelinedMachine(Dictionary())]
)
def test_the_copied_classes_have_no_slots_and_no_cached_attributes(original: object) -> None:
    classes = type(original).__mro__
    members = [member for base in classes for member in vars(base).values()]

    assert not any(isinstance(member, cached_property) for member in members)
    assert not any(getattr(base, "__slots__", ()) for base in classes)
    assert vars(quick_copy(original)) == vars(copy(original))


def test_a_users_machine_keeps_its_slots() -> None:
    class Slotted(Dictionary):
        __slots__ = ("limit",)
        limit: int

    machine = Slotted()
    machine.limit = 3

    assert machine.at(1).limit == 3
