"""Checkpoints in the SQLite storage."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from itertools import chain
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.runtime.saves import (
    INITIAL_CONFIG_LINK,
    MACHINE,
    command_link,
    initial_state,
    link_with_set,
    query_rows,
    reload_state,
    save_after,
    save_links,
    sqlite_storage,
    with_accepted,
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
from multipaxos.machines.maps import Map
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.link_rows import CheckpointTracker


def checkpoint_link(directory: Path) -> int:
    """Return the number of the first link that the checkpoint does not include."""
    (instance,) = query_rows(directory, "SELECT instance FROM snapshot")
    assert isinstance(instance, int)
    return instance


def test_saving_a_link_does_not_rewrite_the_snapshot(tmp_path: Path) -> None:
    """The cost of a write must not grow with the number of keys."""
    state = save_links(tmp_path, [link_with_set(f"k{n}", "v", sequence=n + 1) for n in range(50)])

    assert checkpoint_link(tmp_path) == 0
    assert reload_state(tmp_path) == state
    assert len(state.snapshot.value) == 50


def test_the_snapshot_is_rewritten_when_the_links_exceed_its_size(tmp_path: Path) -> None:
    """Otherwise each restart would have more links to replay."""
    links = [link_with_set(f"k{n % 4}", str(n) * 15_000, sequence=n + 1) for n in range(90)]

    state = save_links(tmp_path, links, history_max=5)

    assert checkpoint_link(tmp_path) > 10
    assert reload_state(tmp_path) == state


def test_flushing_many_keys_writes_only_what_is_left(tmp_path: Path) -> None:
    """A deferred checkpoint would list every deleted key, and free them all in one step."""
    pairs = chain.from_iterable((f"key-{n}", "v" * 99) for n in range(11_000))
    links = [
        INITIAL_CONFIG_LINK,
        command_link("MSET", *pairs),
        command_link("FLUSHDB", sequence=2),
        link_with_set("a", "1", sequence=3),
    ]

    state = save_links(tmp_path, links)

    assert checkpoint_link(tmp_path) == state.instance - 1
    # The checkpoint's entries are stored in this range of blocks.
    assert query_rows(tmp_path, "SELECT blocks_until - blocks_from FROM snapshot") == [0]
    assert reload_state(tmp_path) == state


def test_a_change_of_members_or_settings_needs_no_checkpoint(tmp_path: Path) -> None:
    """A checkpoint compares all entries, which only a new state machine version can change."""
    rule = command_link("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "8", sequence=3)
    switch = command_link("MULTIPAXOS", "RULES", "SET", "2", "machine_version", "4", sequence=4)
    links = [INITIAL_CONFIG_LINK, link_with_set("k", "\0", sequence=2), rule, switch]

    for count, instance in ((3, 1), (4, 4)):
        directory = tmp_path / str(count)
        state = save_links(directory, links[:count])

        assert (checkpoint_link(directory), reload_state(directory)) == (instance, state)
        # Version 4 of the state machine encodes this value differently.
        assert (state.snapshot.value["k"] == "\0") == (count == 3)


@pytest.mark.slow
def test_large_values_are_not_written_a_second_time_at_once(tmp_path: Path) -> None:
    """A single value above the checkpoint threshold must not double the cost of its save."""
    links = [link_with_set("k", str(n) * 2**20, sequence=n + 1) for n in range(9)]

    state = save_links(tmp_path, links, history_max=5)
    assert checkpoint_link(tmp_path) == 0
    assert reload_state(tmp_path) == state

    links += [link_with_set("k", str(n) * 2**20, sequence=n + 1) for n in range(9, 18)]
    save_links(tmp_path / "more", links, history_max=5)
    assert checkpoint_link(tmp_path / "more") > 9


def test_a_catch_up_is_saved_as_a_snapshot(tmp_path: Path) -> None:
    """After a catch-up there are no links that would lead to the state."""
    state = save_links(tmp_path, [link_with_set("k", "v")])
    caught_up = replace(
        state, instance=10**9, snapshot=replace(state.snapshot, value=MACHINE.initial())
    )
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.load()
        disk.save(Save(state=caught_up))
        save = save_after(caught_up, link_with_set("l", "w", sequence=2))
        disk.save(save)

    assert checkpoint_link(tmp_path) == 10**9
    assert reload_state(tmp_path) == save.state


def test_several_links_of_one_event_are_saved_together(tmp_path: Path) -> None:
    """A single server can decide several links at once. ``Nothing`` is a no-op link."""
    save = save_after(
        initial_state(), link_with_set("k", "v"), Nothing(), link_with_set("k", "w", sequence=2)
    )
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=initial_state()))
        disk.save(save)

    assert checkpoint_link(tmp_path) == 0
    assert reload_state(tmp_path) == save.state


def test_a_short_history_still_keeps_the_links_needed_to_load(tmp_path: Path) -> None:
    state = save_links(
        tmp_path, [link_with_set("k", str(n), sequence=n + 1) for n in range(90)], history_max=2
    )

    assert checkpoint_link(tmp_path) == 0
    assert reload_state(tmp_path, history_max=2) == state
    with closing(sqlite_storage(tmp_path, history_max=2)) as disk:
        assert [link.number for link in disk.history(99)] == [88, 89]


@pytest.mark.parametrize("number", [0, 2, 4])
def test_a_missing_link_is_reported_as_damage(tmp_path: Path, number: int) -> None:
    save_links(tmp_path, [link_with_set("k", str(n), sequence=n + 1) for n in range(5)])
    with closing(sqlite3.connect(tmp_path / "A.sqlite3")) as database:
        database.execute("DELETE FROM links WHERE number = ?", (number,))
        database.commit()

    with pytest.raises(StorageError, match="it needs the links 0 to 4, and some are missing"):
        reload_state(tmp_path)


@pytest.mark.parametrize("sessions_max", [1, 9])
def test_changing_sessions_max_does_not_alter_the_saved_state(
    tmp_path: Path, sessions_max: int
) -> None:
    links = [link_with_set("k", str(n), client=f"c{n}") for n in range(6)]
    state = save_links(tmp_path, links)

    with closing(sqlite_storage(tmp_path, sessions_max=sessions_max)) as disk:
        assert disk.load() == state
        disk.save(Save(state=replace(state, votes_from=1)))

    assert checkpoint_link(tmp_path) == state.instance
    assert reload_state(tmp_path, sessions_max=sessions_max) == replace(state, votes_from=1)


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
    since=st.integers(0, 9),  # The link in progress when the request was first sent.
)
links = (
    st.builds(Updates, updates=st.lists(updates, max_size=3).map(tuple))
    | st.just(Nothing())
    | st.builds(NewMaster, uid=st.sampled_from("AB"), lease_seconds=st.just(2.0), bid=st.just("x"))
)


@pytest.fixture
def low_thresholds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the thresholds, so that a few links trigger checkpoints and deletions."""
    package = "multipaxos.runtime.storage"
    monkeypatch.setattr(f"{package}.link_rows.CHECKPOINT_BYTES_MIN", 400)
    monkeypatch.setattr(f"{package}.link_rows.LARGE_VALUES_CHECKPOINT_BYTES", 400)
    monkeypatch.setattr(f"{package}.blocks.BLOCK_BYTES", 50)
    monkeypatch.setattr(f"{package}.blocks.GARBAGE_BYTES_MIN", 100)
    monkeypatch.setattr(f"{package}.blocks.DELETE_BATCH_SIZE", 2)
    monkeypatch.setattr(f"{package}.link_rows.DELETE_BATCH_SIZE", 2)


server_steps = st.tuples(
    st.sampled_from(["goes on", "starts again", "catches up"]),
    st.booleans(),
    st.lists(links, max_size=3),
    st.none() | links,
)
"""One step: an event, whether the accepted link is decided, other decided links, the next vote."""


@pytest.mark.slow
@settings(max_examples=50)
@given(steps=st.lists(server_steps, max_size=12))
@pytest.mark.usefixtures("low_thresholds")
def test_any_sequence_of_events_loads_as_it_was_saved(
    tmp_path_factory: pytest.TempPathFactory,
    steps: list[tuple[str, bool, list[Link], Link | None]],
) -> None:
    directory = tmp_path_factory.mktemp("data")
    # With more keys than updates between checkpoints, changed keys are looked up by name.
    keys = Map({f"key-{n}": "v" for n in range(40)})
    state = replace(initial_state(), snapshot=Snapshot(value=keys))
    history = list[DecidedLink]()
    disk = sqlite_storage(directory, history_max=1000)
    disk.save(Save(state=state))
    for event, is_resolved, decided, accepted in steps:
        value = state.acceptor.accepted_value
        resolved = [value] if is_resolved and value is not None else []
        save = save_after(state, *resolved, *decided)
        if event == "catches up":
            save = Save(state=replace(save.state, instance=save.state.instance + 1))
        if accepted is not None:
            save = with_accepted(save, accepted)
        disk.save(save)
        state = save.state
        history += save.decided
        if event == "starts again":
            disk.close()
            disk = sqlite_storage(directory, history_max=1000)
        assert disk.load() == state
        assert disk.history(1000) == history[-1000:]
    disk.close()

    loaded = reload_state(directory)
    assert loaded == state
    assert loaded is not None
    assert list(loaded.snapshot.sessions) == list(state.snapshot.sessions)


@pytest.mark.slow
def test_many_small_values_in_one_command_trigger_checkpoints(tmp_path: Path) -> None:
    """Otherwise all servers would write megabytes at the same link."""
    pairs = [[f"k{index}-{n}", "v" * 100] for n in range(60) for index in range(400)]
    links = [
        command_link("MSET", *chain.from_iterable(pairs[n * 400 : n * 400 + 400]), sequence=n + 1)
        for n in range(60)
    ]

    state = save_links(tmp_path, links)

    assert checkpoint_link(tmp_path) > 10
    assert reload_state(tmp_path) == state


def test_servers_write_checkpoints_at_different_links() -> None:
    """All servers learn the same links, and simultaneous checkpoints would stall all clients."""
    for value in ("v" * 1000, "v" * 100_000):
        due = set()
        for uid in "ABC":
            tracker = CheckpointTracker(uid=uid, is_keyed=True)
            count = 0
            while not tracker.is_due():
                tracker.record_link(link_with_set("k", value), len(value))
                count += 1
            due.add(count)

        assert len(due) == 3
