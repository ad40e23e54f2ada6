"""The protocol's messages, links and effects are values: servers share them without a copy."""

from dataclasses import fields, is_dataclass
from importlib import import_module
from pkgutil import iter_modules
from typing import Any, get_args

import pytest

from multipaxos import chain, speed, strategies
from multipaxos.chain.effects import Outbox
from multipaxos.chain.events import Refusal
from multipaxos.chain.links import Link, Snapshot, Update
from multipaxos.chain.strategy import Strategy

RECORDS = [
    item
    for package in (chain, strategies, speed)
    for module in iter_modules(package.__path__, f"{package.__name__}.")
    for item in vars(import_module(module.name)).values()
    if isinstance(item, type) and is_dataclass(item) and item.__module__ == module.name
]


@pytest.mark.parametrize("record", RECORDS)
def test_a_record_is_immutable_and_compact_and_names_its_fields(record: Any) -> None:
    """Only an outbox is filled step by step. Only two records take arguments by position."""
    parameters = record.__dataclass_params__
    assert (parameters.frozen or parameters.unsafe_hash) is (record is not Outbox)
    assert "__slots__" in vars(record)
    assert all(field.kw_only for field in fields(record)) is (record not in (Refusal, Strategy))


@pytest.mark.parametrize("record", [*get_args(Link), Snapshot, Update])
def test_a_public_record_is_frozen_at_run_time_too(record: Any) -> None:
    """A user's strategy may be written without a type checker."""
    assert record.__dataclass_params__.frozen
