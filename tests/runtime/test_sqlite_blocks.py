"""Tests the incremental checkpoints of the SQLite storage."""

import gc
import shutil
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import ClassVar

import pytest
from tests.runtime.saves import (
    command_link,
    initial_state,
    link_with_set,
    query_rows,
    reload_state,
    save_after,
    save_links,
    sqlite_storage,
)
from typing_extensions import override

from multipaxos.chain.effects import Save
from multipaxos.chain.links import DurableState, Founding, Link, Nothing, Snapshot
from multipaxos.machines.charter import Rules
from multipaxos.machines.maps import Map
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import CommandForm, State, StateMachine
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.link_rows import CheckpointTracker, row_checksum

STORAGE_PACKAGE = "multipaxos.runtime.storage"


@pytest.fixture(autouse=True)
def _frequent_checkpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let checkpoints come after a few links."""
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.link_rows.CHECKPOINT_BYTES_MIN", 1000)


def set_links(*pairs: tuple[str, str], start: int = 1) -> Iterator[Link]:
    """Yield a link for each pair of key and value."""
    for sequence, (key, value) in enumerate(pairs, start):
        yield link_with_set(key, value, sequence=sequence)


def block_bytes(directory: Path) -> int:
    """Return how many bytes all blocks take."""
    (size,) = query_rows(directory, "SELECT total(length(text)) FROM blocks")
    return int(size)


def state_with_keys(count: int) -> DurableState:
    """Return a state with *count* keys."""
    entries = Map({f"key-{n}": f"{n:064d}" for n in range(count)})
    return replace(initial_state(), snapshot=replace(initial_state().snapshot, value=entries))


def test_a_checkpoint_saves_what_changed(tmp_path: Path) -> None:
    state = state_with_keys(1000)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state))
        before = block_bytes(tmp_path)
        for link in set_links(*[("k", str(n) * 40) for n in range(20)]):
            save = save_after(state, link)
            disk.save(save)
            state = save.state

    assert before > 64_000
    assert 0 < block_bytes(tmp_path) - before < 2000
    assert query_rows(tmp_path, "SELECT instance FROM snapshot")[0] > 5
    assert reload_state(tmp_path) == state


def test_deleted_keys_stay_deleted_after_a_reload(tmp_path: Path) -> None:
    """An older block still contains the deleted keys."""
    links = [
        *set_links(*[(f"k{n}", "v" * 100) for n in range(20)]),
        *(command_link("DEL", f"k{n}", "x" * 100, sequence=100 + n) for n in range(0, 20, 2)),
        *set_links(*[("l", "v" * 100)] * 20, start=200),
    ]

    state = save_links(tmp_path, links)

    assert reload_state(tmp_path) == state
    assert sorted(state.snapshot.value) == sorted([*(f"k{n}" for n in range(1, 20, 2)), "l"])


@pytest.mark.slow
@pytest.mark.parametrize("period", [1, 2, 1000])
def test_the_log_grows_with_the_data_and_not_with_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, period: int
) -> None:
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.GARBAGE_BYTES_MIN", 1000)
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.BLOCK_BYTES", 500)
    state = state_with_keys(100)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state))
        live_bytes = block_bytes(tmp_path)
        sizes = []
        for n in range(1500):
            link = link_with_set(f"key-{n % 7}", f"{n // 7 % period:064d}", sequence=n + 1)
            save = save_after(state, link)
            disk.save(save)
            state = save.state
            sizes.append(block_bytes(tmp_path) if n % 50 == 0 else 0)

    assert max(sizes) < 4 * live_bytes
    assert query_rows(tmp_path, "SELECT blocks_from FROM snapshot")[0] > 0
    assert reload_state(tmp_path) == state


@pytest.mark.slow
def test_garbage_is_collected_across_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.GARBAGE_BYTES_MIN", 1000)
    state = state_with_keys(20)
    for process_run in range(60):
        with closing(sqlite_storage(tmp_path)) as disk:
            disk.load()
            for n in range(12):
                link = link_with_set(
                    f"key-{n}", f"{process_run:064d}", sequence=process_run * 12 + n + 1
                )
                save = save_after(state, link)
                disk.save(save)
                state = save.state

    assert block_bytes(tmp_path) < 12_000
    assert reload_state(tmp_path) == state


def test_new_entries_do_not_count_as_garbage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.GARBAGE_BYTES_MIN", 1000)

    save_links(tmp_path, list(set_links(*[(f"key-{n}", "v" * 100) for n in range(200)])))

    assert block_bytes(tmp_path) > 15_000
    assert query_rows(tmp_path, "SELECT blocks_from FROM snapshot") == [0]


def test_a_checkpoint_includes_changes_from_before_a_restart(tmp_path: Path) -> None:
    state = state_with_keys(1000)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state))
    for n in range(12):
        with closing(sqlite_storage(tmp_path)) as disk:
            disk.load()
            save = save_after(state, link_with_set(f"key-{n}", "new" * 30, sequence=n + 1))
            disk.save(save)
            state = save.state

    assert query_rows(tmp_path, "SELECT instance FROM snapshot")[0] > 5
    assert reload_state(tmp_path) == state


def test_a_catch_up_saves_only_the_entries_that_differ(tmp_path: Path) -> None:
    """A catch-up has no links that name the changed keys, so all entries are compared."""
    state = state_with_keys(1000)
    values = state.snapshot.value.set("key-3", "other").delete("key-4").set("new", "value")
    caught_up = replace(state, instance=10**9, snapshot=replace(state.snapshot, value=values))
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state))
        before = block_bytes(tmp_path)
        disk.save(Save(state=caught_up))

    assert block_bytes(tmp_path) - before < 100
    assert reload_state(tmp_path) == caught_up


# ------------------------------------------------------------------------------------------- damage


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE blocks SET text = replace(text, 'key-7', 'key-8') WHERE number = 0",
        "UPDATE blocks SET text = x'' WHERE number = 1",
        "UPDATE blocks SET checksum = x'00'",
        "DELETE FROM blocks WHERE number = 0",
        "DELETE FROM blocks WHERE number = 1",
        "DELETE FROM blocks WHERE number = (SELECT max(number) FROM blocks)",
        "DELETE FROM blocks",
        "UPDATE OR REPLACE blocks SET number = 0 WHERE number = 1",
        "UPDATE snapshot SET blocks_from = 1",
        "UPDATE snapshot SET blocks_from = NULL",
        "UPDATE snapshot SET blocks_until = 1",
        "DROP TABLE blocks",
    ],
)
def test_altered_blocks_are_reported_as_damage(tmp_path: Path, statement: str) -> None:
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state_with_keys(3000)))
    assert len(query_rows(tmp_path, "SELECT number FROM blocks")) > 2

    query_rows(tmp_path, statement)

    with pytest.raises(StorageError, match="is damaged"):
        reload_state(tmp_path)


@pytest.mark.parametrize("text", [b"{}", b'{"set":[],"gone":[]}', b"\xff", b"[" * 50_000])
def test_a_block_with_the_right_checksum_is_still_checked(tmp_path: Path, text: bytes) -> None:
    """A checksum detects corruption, but not a bug in the writer."""
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state_with_keys(1)))
    row = f"text = x'{text.hex()}', checksum = x'{row_checksum(('block', 0), text).hex()}'"

    query_rows(tmp_path, f"UPDATE blocks SET {row} WHERE number = 0")  # noqa: S608 - trusted input

    with pytest.raises(StorageError, match="is damaged"):
        reload_state(tmp_path)


def test_an_entry_that_cannot_be_encoded_fails_the_save(tmp_path: Path) -> None:
    """A state that could not be read again is an error now, not at the next start."""
    state = state_with_keys(1)
    values = state.snapshot.value.set("k", "\ud800")
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state))
        with pytest.raises(StorageError, match="cannot save to"):
            disk.save(Save(state=replace(state, snapshot=Snapshot(value=values))))

    assert reload_state(tmp_path) == state


def test_loading_preserves_the_garbage_collector_setting(tmp_path: Path) -> None:
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state_with_keys(1)))
    was_enabled = gc.isenabled()
    try:
        for set_gc, is_on in ((gc.enable, True), (gc.disable, False)):
            set_gc()
            assert reload_state(tmp_path) == state_with_keys(1)
            assert gc.isenabled() == is_on
    finally:
        (gc.enable if was_enabled else gc.disable)()


def test_obsolete_blocks_are_not_needed_to_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.GARBAGE_BYTES_MIN", 0)
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.BLOCK_BYTES", 100)
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.DELETE_BATCH_SIZE", 1)
    state = save_links(tmp_path, list(set_links(*[(f"k{n % 9}", str(n) * 50) for n in range(200)])))

    query_rows(tmp_path, "DELETE FROM blocks WHERE number < (SELECT blocks_from FROM snapshot)")

    assert reload_state(tmp_path) == state


def test_a_kill_at_any_step_of_a_checkpoint_leaves_a_consistent_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.link_rows.CHECKPOINT_BYTES_MIN", 300)
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.GARBAGE_BYTES_MIN", 0)
    monkeypatch.setattr(f"{STORAGE_PACKAGE}.blocks.BLOCK_BYTES", 10)
    directory = tmp_path / "data"
    states = [initial_state()]
    copies = list[Path]()

    def copy(_: str) -> None:
        copies.append(shutil.copytree(directory, tmp_path / str(len(copies))))

    with closing(sqlite_storage(directory)) as disk:
        disk.save(Save(state=states[0]))
        assert disk._database is not None  # noqa: SLF001 - to trace each SQL statement
        disk._database.set_trace_callback(copy)  # noqa: SLF001
        for n in range(6):
            link = link_with_set(f"k{n % 2}", str(n) * 300, sequence=2 * n)
            save = save_after(
                states[-1], link, command_link("DEL", f"k{n % 3}", sequence=2 * n + 1)
            )
            disk.save(save)
            states.append(save.state)
        copy("")

    loaded = [reload_state(copied) for copied in copies]

    order = [states.index(state) for state in loaded if state is not None]
    assert len(order) == len(copies)
    assert order == sorted(order)
    assert set(order) == set(range(len(states)))
    assert query_rows(directory, "SELECT blocks_from FROM snapshot")[0] > 0


# ---------------------------------------------------------------------------- custom state machines


class KeyedValues(StateMachine):
    """A machine whose PUT stores a sample value, and whose TOUCH changes an undeclared key."""

    kind = "boxes"
    is_keyed = True
    # The syntax of each command.
    forms: ClassVar = {
        "PUT": CommandForm(usage="PUT key kind", arguments_min=2, arguments_max=2, first_key=0),
        "TOUCH": CommandForm(usage="TOUCH key", arguments_min=1, arguments_max=1, first_key=0),
    }
    sample_values: ClassVar[dict[str, State]] = {
        "one": 1,
        "true": True,
        "float": 1.0,
        "none": None,
        "zero": 0.0,
        "below": -0.0,
        "tuple": (1, ("a", None)),
        "map": Map({"a": Map({"b": True})}),
        "long": "v" * 900,
    }

    @override
    def initial(self) -> State:
        return Map()

    @override
    def apply(self, state: State, command: tuple[str, ...]) -> tuple[State, bool]:
        if command[0] == "TOUCH":
            return state.set("touched", command[1]), True
        return state.set(command[1], self.sample_values[command[2]]), True


class UnkeyedValues(KeyedValues):
    """Like KeyedValues, but its state is stored as a single value."""

    is_keyed = False


def put_links(kinds: list[str]) -> list[Link]:
    """Return links that store the sample values *kinds* under three keys in rotation."""
    return [command_link("PUT", f"k{n % 3}", kind, sequence=n + 1) for n, kind in enumerate(kinds)]


def test_equal_values_of_different_types_stay_distinct(tmp_path: Path) -> None:
    """Python considers 1, 1.0 and True equal."""
    machine = KeyedValues()
    for index, kinds in enumerate([["one", "true"], ["true", "float"], ["zero", "below"]]):
        state_directory = tmp_path / str(index)
        links = [command_link("PUT", "k", kind, sequence=n) for n, kind in enumerate(kinds * 9)]
        state = save_links(state_directory, links, machine)
        value = state.snapshot.value["k"]
        caught_up = replace(state, instance=100)
        with closing(sqlite_storage(state_directory, machine=machine)) as disk:
            disk.load()
            disk.save(Save(state=caught_up))

        loaded = reload_state(state_directory, machine=machine)

        assert loaded == caught_up
        assert loaded is not None
        assert repr(loaded.snapshot.value["k"]) == repr(value)


def test_any_value_can_be_stored_under_a_key(tmp_path: Path) -> None:
    machine = KeyedValues()

    state = save_links(tmp_path, put_links([*KeyedValues.sample_values] * 5), machine)

    assert query_rows(tmp_path, "SELECT instance FROM snapshot")[0] > 0
    assert reload_state(tmp_path, machine=machine) == state


def test_keys_that_a_machine_adds_without_declaring_them_are_saved(tmp_path: Path) -> None:
    machine = KeyedValues()
    commands = [("TOUCH", "key-1"), *(("PUT", f"key-{n}", "long") for n in range(20))]
    links = [
        command_link(*arguments, sequence=sequence) for sequence, arguments in enumerate(commands)
    ]
    before = state_with_keys(100)
    save = save_after(before, *links, machine=machine)
    with closing(sqlite_storage(tmp_path, machine=machine)) as disk:
        disk.save(Save(state=before))
        disk.save(save)
    state = save.state

    assert query_rows(tmp_path, "SELECT instance FROM snapshot") == [21]
    assert "touched" in state.snapshot.value
    assert reload_state(tmp_path, machine=machine) == state


def test_a_large_unkeyed_state_is_checkpointed_rarely(tmp_path: Path) -> None:
    """The state is written in full, so a checkpoint waits until the links are as large."""
    machine = UnkeyedValues()
    state = replace(state_with_keys(0), snapshot=Snapshot(value=Map({"old": "v" * 9000})))
    with closing(sqlite_storage(tmp_path, machine=machine)) as disk:
        disk.save(Save(state=state))
        for n in range(60):
            save = save_after(
                state, command_link("PUT", "k", "one", sequence=n + 1), machine=machine
            )
            disk.save(save)
            state = save.state

    (size,) = query_rows(tmp_path, "SELECT sum(length(text)) FROM links")
    assert 3000 < size < 9000
    assert query_rows(tmp_path, "SELECT instance FROM snapshot") == [0]
    assert reload_state(tmp_path, machine=machine) == state


@pytest.mark.parametrize(
    "order",
    [(KeyedValues, UnkeyedValues, KeyedValues), (UnkeyedValues, KeyedValues, UnkeyedValues)],
)
def test_a_machine_may_switch_between_keyed_and_unkeyed(
    tmp_path: Path, order: tuple[type[StateMachine], ...]
) -> None:
    state = initial_state(KeyedValues())
    for process_run, kind in enumerate(order):
        machine = kind()
        with closing(sqlite_storage(tmp_path, machine=machine)) as disk:
            assert disk.load() == (state if process_run else None)
            for n in range(6):
                link = command_link("PUT", f"k{n}", "long", sequence=process_run * 6 + n + 1)
                save = save_after(state, link, machine=machine)
                disk.save(save)
                state = save.state

    (blocks_from,) = query_rows(tmp_path, "SELECT blocks_from FROM snapshot")
    assert (blocks_from is None) == (order[-1] is UnkeyedValues)
    assert reload_state(tmp_path, machine=order[0]()) == state


def test_the_servers_write_their_checkpoints_at_different_links() -> None:
    """All servers apply the same links, so they would otherwise all pause at once."""
    checkpoints = [CheckpointTracker(uid=uid, is_keyed=True) for uid in "ABC"]

    due_at = []
    for checkpoint in checkpoints:
        links = 0
        while not checkpoint.is_due():
            checkpoint.record_link(Nothing(), 10)
            links += 1
        due_at.append(links)

    assert len(set(due_at)) == 3
    assert 100 <= min(due_at) <= max(due_at) <= 151


# Link 0, which lists the initial members and the replicated settings.
FOUNDING = Founding(
    chain_id="c",
    machine_kind="register",
    founders=(("A", "b"),),
    rules=Rules(sessions_max=9, machine_version=2),
)


@pytest.mark.parametrize("links_per_restart", [1, 4])
def test_a_register_is_stored_by_key_once_it_has_keys(
    tmp_path: Path, links_per_restart: int
) -> None:
    """A register starts with one value without a key, which later moves to the empty key."""
    machine = Register()
    commands = [
        *[("SET", "x" * 400)] * 4,
        *[("SET", f"k{n}", "v" * 400) for n in range(8)],
        ("FLUSHALL",),
        *[("SET", f"l{n}", "v" * 400) for n in range(8)],
        ("SET", "y" * 400),
        *[("DEL", f"l{n}", "x" * 300) for n in range(8)],
        *[("SET", "m", "v" * 400)] * 4,
    ]
    links: list[Link] = [
        FOUNDING,
        *(command_link(*arguments, sequence=n) for n, arguments in enumerate(commands, 1)),
    ]
    state = initial_state(machine)
    for start in range(0, len(links), links_per_restart):
        with closing(sqlite_storage(tmp_path, machine=machine)) as disk:
            assert disk.load() in (state, None)
            for link in links[start : start + links_per_restart]:
                save = save_after(state, link, machine=machine)
                disk.save(save)
                state = save.state

    assert state.snapshot.value == Map({"": "y" * 400, "m": "v" * 400})
    assert reload_state(tmp_path, machine=machine) == state
