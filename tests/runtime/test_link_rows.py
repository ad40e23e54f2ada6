"""The SQLite storage writes a link's row once: when it is accepted, or else when it is decided."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from tests.runtime.saves import (
    command_link,
    initial_state,
    link_with_set,
    query_rows,
    reload_state,
    save_after,
    sqlite_storage,
    with_accepted,
)

from multipaxos.chain.effects import Save
from multipaxos.chain.links import DecidedLink, NewMaster, Nothing, Updates
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage import SqliteStorage
from multipaxos.runtime.storage.link_rows import row_checksum

SET_1 = link_with_set("k", "1")
SET_2 = link_with_set("k", "2", sequence=2)
SET_3 = link_with_set("k", "3", sequence=3)


@contextmanager
def record_link_writes(disk: SqliteStorage) -> Iterator[list[str]]:
    """Yield a list that, after the block, holds the SQL statements that wrote links."""
    statements: list[str] = []
    database = disk._database  # noqa: SLF001 - the only way to see the statements
    assert database is not None
    all_statements: list[str] = []
    database.set_trace_callback(all_statements.append)
    yield statements
    database.set_trace_callback(None)
    statements += [text for text in all_statements if "INTO links" in text]


def test_a_value_that_is_decided_as_it_was_accepted_is_written_once(tmp_path: Path) -> None:
    """The decision may arrive as a different object, so the encoded values are compared."""
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=initial_state()))
        with record_link_writes(disk) as statements:
            disk.save(with_accepted(Save(state=initial_state()), SET_1))
            save = with_accepted(save_after(initial_state(), link_with_set("k", "1")), SET_2)
            disk.save(save)
            disk.save(save_after(save.state, SET_2))

    assert len(statements) == 2
    assert reload_state(tmp_path) == save_after(initial_state(), SET_1, SET_2).state


def test_a_value_that_is_accepted_again_is_not_written_again(tmp_path: Path) -> None:
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=initial_state()))
        with record_link_writes(disk) as statements:
            disk.save(with_accepted(Save(state=initial_state()), SET_1, number=2))
            again = with_accepted(Save(state=initial_state()), link_with_set("k", "1"), number=3)
            disk.save(again)

    assert len(statements) == 1
    assert reload_state(tmp_path) == again.state


def test_a_decided_value_replaces_an_accepted_one(tmp_path: Path) -> None:
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(with_accepted(Save(state=initial_state()), SET_1))
        disk.save(save_after(initial_state(), SET_2))

        assert disk.history(9) == [DecidedLink(number=0, link=SET_2)]

    assert reload_state(tmp_path) == save_after(initial_state(), SET_2).state


def test_a_later_acceptance_replaces_an_earlier_one(tmp_path: Path) -> None:
    save = with_accepted(Save(state=initial_state()), SET_2, number=3)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(with_accepted(Save(state=initial_state()), SET_1, number=2))
        disk.save(save)

    assert reload_state(tmp_path) == save.state
    assert len(query_rows(tmp_path, "SELECT number FROM links")) == 1


def test_an_accepted_value_is_not_in_the_history(tmp_path: Path) -> None:
    save = with_accepted(save_after(initial_state(), SET_1), SET_2)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(save)

        assert disk.history(9) == [DecidedLink(number=0, link=SET_1)]

    with closing(sqlite_storage(tmp_path)) as disk:
        assert disk.history(9) == [DecidedLink(number=0, link=SET_1)]


def test_a_catch_up_discards_an_accepted_value(tmp_path: Path) -> None:
    """A snapshot does not say whether that value was chosen."""
    save = Save(state=replace(initial_state(), instance=7))
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(with_accepted(Save(state=initial_state()), SET_1))
        disk.save(save)
        disk.save(save_after(save.state, SET_2))

        assert disk.history(9) == [DecidedLink(number=7, link=SET_2)]

    assert query_rows(tmp_path, "SELECT number FROM links") == [7]


def test_a_save_may_be_several_links_ahead(tmp_path: Path) -> None:
    before = with_accepted(Save(state=initial_state()), SET_1)
    save = with_accepted(save_after(initial_state(), SET_1, Nothing(), SET_2), SET_3)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(before)
        with record_link_writes(disk) as statements:
            disk.save(save)

        assert [decided.number for decided in disk.history(9)] == [0, 1, 2]

    assert len(statements) == 3  # All but the one that was accepted before.
    assert query_rows(tmp_path, "SELECT instance FROM snapshot") == [0]
    assert reload_state(tmp_path) == save.state


def test_a_stale_accepted_value_is_reported_as_damage(tmp_path: Path) -> None:
    """A disk that lost one of two writes has a row that is valid by itself."""
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(with_accepted(Save(state=initial_state()), SET_1, number=2))
    query_rows(tmp_path, "CREATE TABLE earlier AS SELECT * FROM links")
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.load()
        disk.save(with_accepted(Save(state=initial_state()), SET_2, number=3))

    query_rows(tmp_path, "INSERT OR REPLACE INTO links SELECT * FROM earlier")

    with pytest.raises(StorageError, match="is damaged: its checksum is wrong"):
        reload_state(tmp_path)


def test_a_stale_incarnation_row_is_reported_as_damage(tmp_path: Path) -> None:
    """The row records the first link on which the server may vote."""
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=initial_state()))
    query_rows(tmp_path, "CREATE TABLE earlier AS SELECT * FROM life")
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.load()
        disk.save(Save(state=replace(initial_state(), votes_from=9)))

    query_rows(tmp_path, "INSERT OR REPLACE INTO life SELECT * FROM earlier")

    with pytest.raises(StorageError, match="is damaged: its checksum is wrong"):
        reload_state(tmp_path)


def test_an_acceptance_above_the_promise_is_damage(tmp_path: Path) -> None:
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(with_accepted(Save(state=initial_state()), SET_1, number=2))
    (incarnation_checksum,) = query_rows(tmp_path, "SELECT checksum FROM life")
    (link_checksum,) = query_rows(tmp_path, "SELECT checksum FROM links")
    # The columns: save count, instance, promised proposal id, and accepted proposal id.
    checksum = row_checksum((1, 0, 1, "A", 2, "A"), incarnation_checksum + link_checksum).hex()

    query_rows(tmp_path, f"UPDATE votes SET promised_number = 1, checksum = x'{checksum}'")  # noqa: S608

    with pytest.raises(
        StorageError, match="is damaged: it accepted a higher proposal than it promised"
    ):
        reload_state(tmp_path)


def test_old_links_are_deleted_in_batches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("multipaxos.runtime.storage.link_rows.CHECKPOINT_BYTES_MIN", 1000)
    state = initial_state()
    with closing(sqlite_storage(tmp_path, history_max=5)) as disk:
        for number in range(200):
            save = save_after(state, link_with_set("k", str(number), sequence=number + 1))
            disk.save(save)
            state = save.state

    numbers = query_rows(tmp_path, "SELECT number FROM links ORDER BY number")
    assert numbers[-5:] == [195, 196, 197, 198, 199]
    assert len(numbers) < 5 + 16 + 20


def test_lease_renewals_are_deleted_early(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("multipaxos.runtime.storage.link_rows.CHECKPOINT_BYTES_MIN", 1000)
    state = initial_state()
    history = list[DecidedLink]()
    for process_run in range(4):
        with closing(sqlite_storage(tmp_path, history_max=20)) as disk:
            disk.load()
            for number in range(100):
                lease = NewMaster(uid="A", lease_seconds=2.0, bid=f"{process_run}.{number}")
                if number == 50:
                    write = link_with_set("k", str(process_run), sequence=process_run + 1)
                    save = save_after(state, write)
                else:
                    save = save_after(state, lease)
                disk.save(save)
                state = save.state
            history = disk.history(99)

    assert reload_state(tmp_path, history_max=20) == state
    assert len(query_rows(tmp_path, "SELECT number FROM links")) < 20 + 2 * 16 + 20
    values = [decided.number for decided in history if isinstance(decided.link, Updates)]
    assert values == [50, 150, 250, 350]
    assert [decided.number for decided in history[:3]] == [49, 50, 149]
    assert len(history) <= 20


def test_a_history_of_large_links_is_short(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ten thousand links of a megabyte each would fill a disk."""
    package = "multipaxos.runtime.storage"
    monkeypatch.setattr(f"{package}.link_rows.CHECKPOINT_BYTES_MIN", 10_000)
    monkeypatch.setattr(f"{package}.link_rows.HISTORY_BYTES_MAX", 100_000)
    state = initial_state()
    for start in range(0, 100, 10):
        with closing(sqlite_storage(tmp_path, history_max=1000)) as disk:
            disk.load()
            for number in range(start, start + 10):
                save = save_after(state, link_with_set("k", "v" * 9000, sequence=number + 1))
                disk.save(save)
                state = save.state

    (size,) = query_rows(tmp_path, "SELECT sum(length(text)) FROM links")
    assert 10_000 < size < 130_000
    assert reload_state(tmp_path) == state


@pytest.mark.slow
def test_the_write_ahead_log_is_bounded(tmp_path: Path) -> None:
    log = tmp_path / "A.sqlite3-wal"
    state = initial_state()
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state))
        for number in range(60):
            save = save_after(
                state, link_with_set(f"k{number}", "v" * 200_000, sequence=number + 1)
            )
            disk.save(save)
            state = save.state
            assert log.stat().st_size < 8_000_000
        values = state.snapshot.value
        for number in range(30):
            values = values.set(f"l{number}", "v" * 1_000_000)
        caught_up = replace(state, instance=10**6, snapshot=replace(state.snapshot, value=values))
        disk.save(Save(state=caught_up))
        assert log.stat().st_size > 30_000_000
        for number in range(3):
            disk.save(Save(state=replace(caught_up, votes_from=number)))

        assert log.stat().st_size <= 16 * 1024 * 1024


def test_an_invalid_command_in_a_link_is_saved_without_error(tmp_path: Path) -> None:
    """Another release may have proposed the command."""
    links = [
        command_link("FLUSH", sequence=1),
        command_link("DEL", sequence=2),
        link_with_set("k", "v", sequence=3),
    ]
    save = save_after(initial_state(), *links)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=initial_state()))
        disk.save(save)

    assert reload_state(tmp_path) == save.state
