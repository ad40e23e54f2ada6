"""What a link amounts to depends on the chain alone, and on the program's version."""

from dataclasses import fields, replace

import pytest
from tests.chain.support import CHARTER, Hand, link_of, request, stored

from multipaxos.chain.links import NewMaster, Snapshot, Update
from multipaxos.chain.settings import Settings
from multipaxos.machines import charter, requests, state_machine
from multipaxos.machines.collections import kinds, tree
from multipaxos.machines.commands import all_keys, numbers, selections, sorted_sets, strings
from multipaxos.machines.declaring import syntax
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution import running
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.keyspace import allowances, page_store, pages, work
from multipaxos.machines.pipelines import pack
from multipaxos.machines.state_machine import Command

COMMANDS: tuple[Command, ...] = (
    ("SET", "a", "1"),
    ("INCR", "a"),
    ("APPEND", "a", "x" * 2000, "1000"),
    ("APPEND", "a", "x" * 2000),
    ("SET", "a", "y", "GET"),
    ("MSET", "b", "2", "c", "3"),
    ("CAS", "b", "2", "4"),
    ("DEL", "c", "d"),
    ("SCAN", "0", "COUNT", "1"),
    pack([("SET", "e", "5"), ("GET", "e")], reads=False),
    ("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "3"),
    ("NONSENSE",),
)


def other_than(settings: Settings) -> Settings:
    """Return settings of which each is another."""
    changed = {each.name: getattr(settings, each.name) * 2 + 1 for each in fields(settings)}
    return replace(settings, **changed)


def snapshot_with(settings: Settings) -> Snapshot:
    """Return what a server with *settings* makes of some links."""
    state = stored(snapshot=Snapshot(value=Dictionary().initial(), charter=CHARTER))
    hand = Hand(state=state, settings=settings, machine=Pipelined(Dictionary()))
    for number, command in enumerate(COMMANDS, 1):
        update = Update(request_id=request(1, f"client-{number}"), command=command, since=number)
        hand.decide(link_of(update))
    hand.decide(NewMaster(uid="B", lease_seconds=2.0, bid="b"))
    return hand.value.snapshot


def test_no_server_setting_affects_the_state() -> None:
    """Two servers that are configured differently in everything have the same state."""
    usual, strange = snapshot_with(Settings()), snapshot_with(other_than(Settings()))

    assert usual == strange
    assert list(usual.sessions) == list(strange.sessions)
    assert len(usual.sessions) == 3


@pytest.mark.parametrize(
    "module, name, value",
    [
        (requests, "RESULT_CHARACTERS_MAX", 1024),
        (requests, "TAKEN_BYTES_MAX", 16 * 1024),
        (requests, "PIPELINED_CHARACTERS_MAX", 64),
        (requests, "PIPELINED_RESULTS_MAX", 128),
        (syntax, "KEY_CHARACTERS_MAX", 4096),
        (syntax, "PATTERN_CHARACTERS_MAX", 1024),
        (strings, "INTEGER_MAX", 2**63 - 1),
        (strings, "STRING_BYTES_MAX", 512 * 1024 * 1024),
        (numbers, "FLOAT_CHARACTERS_MAX", 5 * 1024),
        (numbers, "FLOAT_EXPONENT_MAX", 4932),
        (numbers, "FLOAT_DIGITS", 17),
        (all_keys, "SCAN_COUNT", 10),
        (all_keys, "SCAN_STEPS_MAX", 64),
        (state_machine, "RESULT_DEPTH_MAX", 16),
        (state_machine, "DIGESTED_MAX", 512),
        (work, "WORK_MAX", 17_000_000_000),
        (work, "BRIEF_WORK", 150_000_000),
        (work, "HELD_BYTES_MAX", 512 * 2**20),
        (work, "OBJECT_BYTES", 100),
        (running, "BUILT_BYTES_MAX", 300_000_000),
        (running, "MEASURED_TOGETHER", 16),
        (running, "SERIES_COMMANDS_MAX", 16 * 1024),
        (allowances, "WORK_OF_LONGEST", 15_000_000_000),
        (allowances, "PAID_CHARACTERS", 64 * 1024),
        (work, "KEY_WORK", 600),
        (work, "FOUND_WORK", 500),
        (work, "WIDE_WORK", 6),
        (work, "PAGE_WORK", 4000),
        (allowances, "CHARGE_MAX", 150_000_000),
        (allowances, "GIVEN_WORK", 25),
        (page_store, "FREED_TOGETHER", 2000),
        (page_store, "WAITING_MAX", 256),
        (pages, "CHILD_BYTES", 32),
        (tree, "RECORDS_MAX", 128),
        (tree, "LEAF_CHARACTERS_MAX", 4096),
        (tree, "CHILDREN_MAX", 256),
        (tree, "BOUNDS_CHARACTERS_MAX", 32 * 1024),
        (tree, "SEARCH_WORK", 8000),
        (tree, "CHANGE_WORK", 20_000),
        (tree, "RECORD_WORK", 1500),
        (kinds, "ELEMENT_BYTES_MAX", 4 * 2**20),
        (kinds, "ELEMENT_WORK", 500),
        (kinds, "BINARY_WORK", 2000),
        (kinds, "BYTE_WORK", 10),
        (numbers, "DIGIT_WORK", 30),
        (selections, "DRAW_WORK", 5000),
        (selections, "FEW", 4),
        (selections, "READ_TOGETHER", 256),
        (sorted_sets, "SORT_WORK", 2000),
        (charter, "MEMBERS_MAX", 9),
    ],
)
def test_constants_that_affect_the_state_are_pinned(module: object, name: str, value: int) -> None:
    """
    Servers are started anew one by one: with another number, they would differ meanwhile.

    Whoever changes one makes it a rule of the chain, or gives the state machine another version.
    """
    assert getattr(module, name) == value
