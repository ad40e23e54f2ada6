"""The SQLite storage saves links, not states: what it loads is what they lead to."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from itertools import chain
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from immutables import Map
from tests.runtime.saves import (
    BEGIN,
    MACHINE,
    accepting,
    after,
    command,
    first,
    put,
    reloaded,
    rows,
    saved,
    storage,
)

from multipaxos.chain.effects import Save
from multipaxos.chain.links import (
    DecidedLink,
    Link,
    NewMaster,
    Nothing,
    RequestID,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.link_rows import Checkpoint


def checkpoint(directory: Path) -> int:
    """Return the link in progress where the snapshot on disk was written."""
    (instance,) = rows(directory, "SELECT instance FROM snapshot")
    assert isinstance(instance, int)
    return instance


def test_a_link_saves_itself_and_not_the_state(tmp_path: Path) -> None:
    """What a write costs does not grow with the number of keys."""
    state = saved(tmp_path, [put(f"k{n}", "v", sequence=n + 1) for n in range(50)])

    assert checkpoint(tmp_path) == 0
    assert reloaded(tmp_path) == state
    assert len(state.snapshot.value) == 50


def test_the_snapshot_is_rewritten_when_the_links_outweigh_it(tmp_path: Path) -> None:
    """Otherwise the start would take longer and longer."""
    links = [put(f"k{n % 4}", str(n) * 15_000, sequence=n + 1) for n in range(90)]

    state = saved(tmp_path, links, history_max=5)

    assert checkpoint(tmp_path) > 10
    assert reloaded(tmp_path) == state


def test_flushing_many_keys_writes_only_what_is_left(tmp_path: Path) -> None:
    """And at once. A later checkpoint would list every deleted key, and free them in one step."""
    pairs = chain.from_iterable((f"key-{n}", "v" * 99) for n in range(11_000))
    links = [
        BEGIN,
        command("MSET", *pairs),
        command("FLUSHDB", sequence=2),
        put("a", "1", sequence=3),
    ]

    state = saved(tmp_path, links)

    assert checkpoint(tmp_path) == state.instance - 1
    assert rows(tmp_path, "SELECT blocks_until - blocks_from FROM snapshot") == [0]
    assert reloaded(tmp_path) == state


def test_a_change_of_members_or_rules_needs_no_checkpoint(tmp_path: Path) -> None:
    """It would compare all entries. Only a new version of the machine can change them."""
    rule = command("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "8", sequence=3)
    switch = command("MULTIPAXOS", "RULES", "SET", "2", "machine_version", "4", sequence=4)
    links = [BEGIN, put("k", "\0", sequence=2), rule, switch]

    for count, instance in ((3, 1), (4, 4)):
        state = saved(directory := tmp_path / str(count), links[:count])

        assert (checkpoint(directory), reloaded(directory)) == (instance, state)
        assert (state.snapshot.value["k"] == "\0") == (count == 3)


@pytest.mark.slow
def test_large_values_are_not_written_a_second_time_at_once(tmp_path: Path) -> None:
    """A value that is larger than all that a checkpoint waits for must not double its own save."""
    links = [put("k", str(n) * 2**20, sequence=n + 1) for n in range(9)]

    state = saved(tmp_path, links, history_max=5)
    assert checkpoint(tmp_path) == 0
    assert reloaded(tmp_path) == state

    links += [put("k", str(n) * 2**20, sequence=n + 1) for n in range(9, 18)]
    saved(tmp_path / "more", links, history_max=5)
    assert checkpoint(tmp_path / "more") > 9


def test_a_catch_up_is_saved_as_a_snapshot(tmp_path: Path) -> None:
    """After a catch-up there are no links that would lead to the state."""
    state = saved(tmp_path, [put("k", "v")])
    far = replace(state, instance=10**9, snapshot=replace(state.snapshot, value=MACHINE.initial()))
    with closing(storage(tmp_path)) as disk:
        disk.load()
        disk.save(Save(state=far))
        save = after(far, put("l", "w", sequence=2))
        disk.save(save)

    assert checkpoint(tmp_path) == 10**9
    assert reloaded(tmp_path) == save.state


def test_several_links_of_one_event_are_saved_together(tmp_path: Path) -> None:
    """A single server can decide several links at once."""
    save = after(first(), put("k", "v"), Nothing(), put("k", "w", sequence=2))
    with closing(storage(tmp_path)) as disk:
        disk.save(Save(state=first()))
        disk.save(save)

    assert checkpoint(tmp_path) == 0
    assert reloaded(tmp_path) == save.state


def test_a_short_history_still_keeps_the_links_needed_to_load(tmp_path: Path) -> None:
    """Only the configured number is shown."""
    state = saved(tmp_path, [put("k", str(n), sequence=n + 1) for n in range(90)], history_max=2)

    assert checkpoint(tmp_path) == 0
    assert reloaded(tmp_path, history_max=2) == state
    with closing(storage(tmp_path, history_max=2)) as disk:
        assert [link.number for link in disk.history(99)] == [88, 89]


@pytest.mark.parametrize("number", [0, 2, 4])
def test_a_missing_link_is_reported_as_damage(tmp_path: Path, number: int) -> None:
    """The state cannot be rebuilt, so the server must get it from the others."""
    saved(tmp_path, [put("k", str(n), sequence=n + 1) for n in range(5)])
    with closing(sqlite3.connect(tmp_path / "A.sqlite3")) as database:
        database.execute("DELETE FROM links WHERE number = ?", (number,))
        database.commit()

    with pytest.raises(StorageError, match="it needs the links 0 to 4, and some are missing"):
        reloaded(tmp_path)


@pytest.mark.parametrize("sessions_max", [1, 9])
def test_changing_sessions_max_does_not_alter_the_saved_state(
    tmp_path: Path, sessions_max: int
) -> None:
    """The links were applied under the old setting; the next save uses the new one."""
    links = [put("k", str(n), client=f"c{n}") for n in range(6)]
    state = saved(tmp_path, links)

    with closing(storage(tmp_path, sessions_max=sessions_max)) as disk:
        assert disk.load() == state
        disk.save(Save(state=replace(state, votes_from=1)))

    assert checkpoint(tmp_path) == state.instance
    assert reloaded(tmp_path, sessions_max=sessions_max) == replace(state, votes_from=1)


commands = st.sampled_from(
    [
        ("SET", "k", "v"),
        ("SET", "l", "w", "GET"),
        ("INCR", "n"),
        ("APPEND", "k", "x" * 2000),
        ("DEL", "k", "l"),
        ("GET", "k"),
        ("INCR", "k"),
    ]
)
updates = st.builds(
    Update,
    request_id=st.builds(RequestID, st.sampled_from("abcde"), st.integers(1, 9)),
    command=commands,
    since=st.integers(0, 9),
)
links = (
    st.builds(Updates, updates=st.lists(updates, max_size=3).map(tuple))
    | st.just(Nothing())
    | st.builds(NewMaster, uid=st.sampled_from("AB"), lease_seconds=st.just(2.0), bid=st.just("x"))
)


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the storage do in a few links what it does in many."""
    storages = "multipaxos.runtime.storage"
    monkeypatch.setattr(f"{storages}.link_rows.CHECKPOINT_BYTES_MIN", 400)
    monkeypatch.setattr(f"{storages}.link_rows.CHECKPOINT_BYTES_OF_LARGE", 400)
    monkeypatch.setattr(f"{storages}.blocks.BLOCK_BYTES", 50)
    monkeypatch.setattr(f"{storages}.blocks.GARBAGE_BYTES_MIN", 100)
    monkeypatch.setattr(f"{storages}.blocks.DELETED_TOGETHER", 2)
    monkeypatch.setattr(f"{storages}.link_rows.DELETED_TOGETHER", 2)


steps = st.tuples(
    st.sampled_from(["goes on", "starts again", "catches up"]),
    st.booleans(),
    st.lists(links, max_size=3),
    st.none() | links,
)
"""What a server does next: whether it resolves what it accepted, and more; what it accepts next."""


@pytest.mark.slow
@settings(max_examples=50)
@given(run=st.lists(steps, max_size=12))
@pytest.mark.usefixtures("hasty")
def test_any_sequence_of_events_loads_as_it_was_saved(
    tmp_path_factory: pytest.TempPathFactory,
    run: list[tuple[str, bool, list[Link], Link | None]],
) -> None:
    """Sessions that are forgotten, repeated requests, reads, failures, values never decided."""
    directory = tmp_path_factory.mktemp("data")
    # More keys than updates between two checkpoints: these are looked for by their names.
    keys = Map({f"key-{n}": "v" for n in range(40)})
    state, history = replace(first(), snapshot=Snapshot(value=keys)), list[DecidedLink]()
    disk = storage(directory, history_max=1000)
    disk.save(Save(state=state))
    for event, is_resolved, decided, accepted in run:
        value = state.acceptor.accepted_value
        save = after(state, *[value] * (is_resolved and value is not None), *decided)
        if event == "catches up":
            save = Save(state=replace(save.state, instance=save.state.instance + 1))
        if accepted is not None:
            save = accepting(save, accepted)
        disk.save(save)
        state = save.state
        history += save.decided
        if event == "starts again":
            disk.close()
            disk = storage(directory, history_max=1000)
        assert disk.load() == state
        assert disk.history(1000) == history[-1000:]
    disk.close()

    found = reloaded(directory)
    assert found == state
    assert found is not None
    assert list(found.snapshot.sessions) == list(state.snapshot.sessions)


@pytest.mark.slow
def test_many_small_values_in_one_command_trigger_checkpoints(tmp_path: Path) -> None:
    """Otherwise all servers would write megabytes at the same link."""
    texts = [[f"k{place}-{n}", "v" * 100] for n in range(60) for place in range(400)]
    links = [
        command("MSET", *chain.from_iterable(texts[n * 400 : n * 400 + 400]), sequence=n + 1)
        for n in range(60)
    ]

    state = saved(tmp_path, links)

    assert checkpoint(tmp_path) > 10
    assert reloaded(tmp_path) == state


def test_servers_write_checkpoints_at_different_links() -> None:
    """All learn the same links: if all wrote at one of them, their clients would wait."""
    for value in ("v" * 1000, "v" * 100_000):
        due = set()
        for uid in "ABC":
            state = Checkpoint(uid=uid, is_keyed=True)
            count = 0
            while not state.is_due():
                state.follow(put("k", value), len(value))
                count += 1
            due.add(count)

        assert len(due) == 3
