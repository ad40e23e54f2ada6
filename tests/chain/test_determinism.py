"""Tests that the replicated state depends only on the links, never on a server's local settings."""

from dataclasses import fields, replace

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    ManualReplica,
    link_with_updates,
    make_request_id,
    stored_state,
)

from multipaxos.chain.links import NewMaster, Snapshot, Update
from multipaxos.chain.settings import Settings
from multipaxos.machines import charter, requests, state_machine
from multipaxos.machines.collections import data_types, tree
from multipaxos.machines.commands import all_keys, collection_access, numbers, sorted_sets, strings
from multipaxos.machines.declaring import command_parser
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution import running
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace import cost, legacy_cost_limits, page_store, pages
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.state_machine import Command

COMMANDS: tuple[Command, ...] = (
    ("SET", "a", "1"),
    ("INCR", "a"),
    # APPEND's extra argument is a limit on the value's size.
    ("APPEND", "a", "x" * 2000, "1000"),
    ("APPEND", "a", "x" * 2000),
    ("SET", "a", "y", "GET"),
    ("MSET", "b", "2", "c", "3"),
    ("CAS", "b", "2", "4"),
    ("DEL", "c", "d"),
    ("SCAN", "0", "COUNT", "1"),
    pack_pipeline([("SET", "e", "5"), ("GET", "e")], reads=False),
    # Change a replicated setting, if the configuration's version is still 0.
    ("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "3"),
    ("NONSENSE",),
)


def with_all_fields_changed(settings: Settings) -> Settings:
    changed = {field.name: getattr(settings, field.name) * 2 + 1 for field in fields(settings)}
    return replace(settings, **changed)


def snapshot_with(settings: Settings) -> Snapshot:
    """Return the state of a server with *settings* after it has applied COMMANDS."""
    state = stored_state(snapshot=Snapshot(value=Dictionary().initial(), charter=CLUSTER_CONFIG))
    server = ManualReplica(state=state, settings=settings, machine=PipelinedMachine(Dictionary()))
    for number, command in enumerate(COMMANDS, 1):
        # `since` is the earliest link that could hold the request.
        update = Update(
            request_id=make_request_id(1, f"client-{number}"), command=command, since=number
        )
        server.decide(link_with_updates(update))
    # `bid` identifies B's proposal to become master.
    server.decide(NewMaster(uid="B", lease_seconds=2.0, bid="b"))
    return server.replica.snapshot


def test_no_server_setting_affects_the_state() -> None:
    with_defaults = snapshot_with(Settings())
    with_changes = snapshot_with(with_all_fields_changed(Settings()))

    assert with_defaults == with_changes
    assert list(with_defaults.sessions) == list(with_changes.sessions)
    assert len(with_defaults.sessions) == 3


@pytest.mark.parametrize(
    "module, name, value",
    [
        (requests, "RESULT_CHARACTERS_MAX", 1024),
        (requests, "POPPED_RESULT_BYTES_MAX", 16 * 1024),
        (requests, "PIPELINED_CHARACTERS_MAX", 64),
        (requests, "PIPELINED_RESULTS_MAX", 128),
        (command_parser, "KEY_CHARACTERS_MAX", 4096),
        (command_parser, "PATTERN_CHARACTERS_MAX", 1024),
        (strings, "INTEGER_MAX", 2**63 - 1),
        (strings, "STRING_BYTES_MAX", 512 * 1024 * 1024),
        (numbers, "FLOAT_CHARACTERS_MAX", 5 * 1024),
        (numbers, "FLOAT_EXPONENT_MAX", 4932),
        (numbers, "FLOAT_DIGITS", 17),
        (all_keys, "SCAN_COUNT_DEFAULT", 10),
        (all_keys, "SCAN_STEPS_MAX", 64),
        (state_machine, "RESULT_DEPTH_MAX", 16),
        (state_machine, "DIGEST_CHARACTERS_MAX", 512),
        (cost, "REQUEST_COST_MAX", 17_000_000_000),
        (cost, "QUICK_COST_MAX", 150_000_000),
        (cost, "COMMAND_MEMORY_BYTES_MAX", 512 * 2**20),
        (cost, "OBJECT_BYTES", 100),
        (running, "ALLOCATED_BYTES_MAX", 300_000_000),
        (running, "COMMANDS_PER_SIZE_CHECK", 16),
        (running, "BATCH_COMMANDS_MAX", 16 * 1024),
        (legacy_cost_limits, "TRANSACTION_COST_MAX", 15_000_000_000),
        (legacy_cost_limits, "CHARACTERS_PER_COST_STEP", 64 * 1024),
        (cost, "KEY_COST", 600),
        (cost, "PATTERN_MATCH_COST", 500),
        (cost, "NON_ASCII_COST", 6),
        (cost, "PAGE_COST", 4000),
        (legacy_cost_limits, "COMMAND_COST_MAX", 150_000_000),
        (legacy_cost_limits, "CREDIT_PER_CHARACTER", 25),
        (page_store, "PAGES_FREED_PER_WRITE", 2000),
        (page_store, "GARBAGE_ROOTS_MAX", 256),
        (pages, "CHILD_BYTES", 32),
        (tree, "LEAF_RECORDS_MAX", 128),
        (tree, "LEAF_CHARACTERS_MAX", 4096),
        (tree, "CHILDREN_MAX", 256),
        (tree, "SEPARATOR_CHARACTERS_MAX", 32 * 1024),
        (tree, "SEARCH_COST", 8000),
        (tree, "CHANGE_COST", 20_000),
        (tree, "RECORD_COST", 1500),
        (data_types, "ELEMENT_BYTES_MAX", 4 * 2**20),
        (data_types, "ELEMENT_COST", 500),
        (data_types, "BINARY_ELEMENT_COST", 2000),
        (data_types, "BINARY_BYTE_COST", 10),
        (numbers, "DIGIT_COST", 30),
        (collection_access, "RANDOM_PICK_COST", 5000),
        (collection_access, "REBUILD_DIVISOR", 4),
        (collection_access, "READ_BATCH_SIZE", 256),
        (sorted_sets, "SORT_COST", 2000),
        (charter, "MEMBERS_MAX", 9),
    ],
)
def test_constants_that_affect_the_state_are_pinned(module: object, name: str, value: int) -> None:
    """
    If a constant changed, the servers' states would diverge during a rolling upgrade.

    To change a constant, make it a replicated setting, or add a version of the state machine.
    """
    assert getattr(module, name) == value
