"""The SQLite storage writes a link once: when its value is accepted, or else when it is decided."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from tests.runtime.saves import (
    command_link,
    initial_state,
    query_rows,
    reload_state,
    save_after,
    set_link,
    sqlite_storage,
    with_accepted,
)

from multipaxos.chain.effects import Save
from multipaxos.chain.links import DecidedLink, NewMaster, Nothing, Updates
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage import SqliteStorage
from multipaxos.runtime.storage.link_rows import row_checksum

SET_1, SET_2, SET_3 = (
    set_link("k", "1"),
    set_link("k", "2", sequence=2),
    set_link("k", "3", sequence=3),
)


@contextmanager
def record_link_writes(disk: SqliteStorage) -> Iterator[list[str]]:
    """Yield the statements with which links are written meanwhile."""
    statements: list[str] = []
    database = disk._database  # noqa: SLF001 - what it executes is not to be seen elsewhere
    assert database is not None
    all_statements: list[str] = []
    database.set_trace_callback(all_statements.append)
    yield statements
    database.set_trace_callback(None)
    statements += [text for text in all_statements if "INTO links" in text]


def test_a_value_that_is_decided_as_it_was_accepted_is_written_once(tmp_path: Path) -> None:
    """Also if the decision came in another message: it is the text that counts."""
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=initial_state()))
        with record_link_writes(disk) as statements:
            disk.save(with_accepted(Save(state=initial_state()), SET_1))
            save = with_accepted(save_after(initial_state(), set_link("k", "1")), SET_2)
            disk.save(save)
            disk.save(save_after(save.state, SET_2))

    assert len(statements) == 2
    assert reload_state(tmp_path) == save_after(initial_state(), SET_1, SET_2).state


def test_a_value_that_is_accepted_again_is_not_written_again(tmp_path: Path) -> None:
    """A retransmitted request under a higher number brings the same value."""
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=initial_state()))
        with record_link_writes(disk) as statements:
            disk.save(with_accepted(Save(state=initial_state()), SET_1, number=2))
            again = with_accepted(Save(state=initial_state()), set_link("k", "1"), number=3)
            disk.save(again)

    assert len(statements) == 1
    assert reload_state(tmp_path) == again.state


def test_a_decided_value_replaces_an_accepted_one(tmp_path: Path) -> None:
    """A minority may have accepted another."""
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(with_accepted(Save(state=initial_state()), SET_1))
        disk.save(save_after(initial_state(), SET_2))

        assert disk.history(9) == [DecidedLink(number=0, link=SET_2)]

    assert reload_state(tmp_path) == save_after(initial_state(), SET_2).state


def test_a_later_acceptance_replaces_an_earlier_one(tmp_path: Path) -> None:
    """Under a higher number."""
    save = with_accepted(Save(state=initial_state()), SET_2, number=3)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(with_accepted(Save(state=initial_state()), SET_1, number=2))
        disk.save(save)

    assert reload_state(tmp_path) == save.state
    assert len(query_rows(tmp_path, "SELECT number FROM links")) == 1


def test_an_accepted_value_is_not_in_the_history(tmp_path: Path) -> None:
    """It is not known to be chosen, before or after a restart."""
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
    """What was resolved since the last one comes with the next acceptance."""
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
    """It says from which link on this server may vote."""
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
    """Even with a valid checksum: no acceptor can reach that state."""
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(with_accepted(Save(state=initial_state()), SET_1, number=2))
    (incarnation_checksum,) = query_rows(tmp_path, "SELECT checksum FROM life")
    (link_checksum,) = query_rows(tmp_path, "SELECT checksum FROM links")
    checksum = row_checksum((1, 0, 1, "A", 2, "A"), incarnation_checksum + link_checksum).hex()

    query_rows(tmp_path, f"UPDATE votes SET promised_number = 1, checksum = x'{checksum}'")  # noqa: S608

    with pytest.raises(
        StorageError, match="is damaged: it accepted a higher proposal than it promised"
    ):
        reload_state(tmp_path)


def test_old_links_are_deleted_in_batches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The file grows with the history that is kept, not with time."""
    monkeypatch.setattr("multipaxos.runtime.storage.link_rows.CHECKPOINT_BYTES_MIN", 1000)
    state = initial_state()
    with closing(sqlite_storage(tmp_path, history_max=5)) as disk:
        for number in range(200):
            save = save_after(state, set_link("k", str(number), sequence=number + 1))
            disk.save(save)
            state = save.state

    numbers = query_rows(tmp_path, "SELECT number FROM links ORDER BY number")
    assert numbers[-5:] == [195, 196, 197, 198, 199]
    assert len(numbers) < 5 + 16 + 20


def test_lease_renewals_are_deleted_early(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They go once no state needs them; the values between them stay, across restarts."""
    monkeypatch.setattr("multipaxos.runtime.storage.link_rows.CHECKPOINT_BYTES_MIN", 1000)
    state, history = initial_state(), list[DecidedLink]()
    for process_run in range(4):
        with closing(sqlite_storage(tmp_path, history_max=20)) as disk:
            disk.load()
            for number in range(100):
                lease = NewMaster(uid="A", lease_seconds=2.0, bid=f"{process_run}.{number}")
                link = (
                    set_link("k", str(process_run), sequence=process_run + 1)
                    if number == 50
                    else lease
                )
                save = save_after(state, link)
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
    """Ten thousand links of a megabyte would fill a disk; also after a restart."""
    package = "multipaxos.runtime.storage"
    monkeypatch.setattr(f"{package}.link_rows.CHECKPOINT_BYTES_MIN", 10_000)
    monkeypatch.setattr(f"{package}.link_rows.HISTORY_BYTES_MAX", 100_000)
    state = initial_state()
    for start in range(0, 100, 10):
        with closing(sqlite_storage(tmp_path, history_max=1000)) as disk:
            disk.load()
            for number in range(start, start + 10):
                save = save_after(state, set_link("k", "v" * 9000, sequence=number + 1))
                disk.save(save)
                state = save.state

    (size,) = query_rows(tmp_path, "SELECT sum(length(text)) FROM links")
    assert 10_000 < size < 130_000
    assert reload_state(tmp_path) == state


@pytest.mark.slow
def test_the_write_ahead_log_is_bounded(tmp_path: Path) -> None:
    """SQLite checkpoints it regularly, and truncates it after a large save."""
    log = tmp_path / "A.sqlite3-wal"
    state = initial_state()
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=state))
        for number in range(60):
            save = save_after(state, set_link(f"k{number}", "v" * 200_000, sequence=number + 1))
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
    """Another version may have proposed it: it changes nothing, and stops nothing."""
    links = [
        command_link("FLUSH", sequence=1),
        command_link("DEL", sequence=2),
        set_link("k", "v", sequence=3),
    ]
    save = save_after(initial_state(), *links)
    with closing(sqlite_storage(tmp_path)) as disk:
        disk.save(Save(state=initial_state()))
        disk.save(save)

    assert reload_state(tmp_path) == save.state
