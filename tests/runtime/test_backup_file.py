"""Tests of the backup file format, of detecting damaged files, and of restoring from a backup."""

import gzip
import hashlib
import io
import json
from dataclasses import asdict, replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.chain.support import CLUSTER_CONFIG, ManualReplica, stored_state
from typing_extensions import override

from multipaxos.chain.links import Snapshot
from multipaxos.composition import compose
from multipaxos.machines.dictionary import Dictionary, FirstDictionary
from multipaxos.machines.json_values import is_same
from multipaxos.machines.maps import Map
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import State, StateMachine
from multipaxos.runtime.operations.restore import build_state, load_backup, load_backup_file
from multipaxos.runtime.ports import NotStartedError
from multipaxos.runtime.serving.backups import backup_chunks
from multipaxos.runtime.storage import backup_file
from multipaxos.runtime.storage.backup_file import (
    BackupError,
    BackupReader,
    open_backup,
    trailer_line,
)

STRINGS = st.text(st.characters(exclude_categories=["Cs"]), max_size=5)
SCALARS = st.none() | st.booleans() | st.integers(-(2**53), 2**53) | STRINGS
STATES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=3).map(tuple)
        | st.dictionaries(STRINGS, inner, max_size=3).map(Map)
    ),
    max_leaves=8,
)
VERSION_2_CONFIG = replace(CLUSTER_CONFIG, rules=replace(CLUSTER_CONFIG.rules, machine_version=2))
# The key "b" has an expiry time, in microseconds of the replicated clock.
SMALL_STATE: State = Map({"a": "1", "b": ("2", 9_000_000), "ß": "\U0010ffff"})


def make_backup(state: State, chunk_characters: int = 10) -> bytes:
    """Return a backup file of *state*, generated in chunks of *chunk_characters*."""
    snapshot = Snapshot(value=state, charter=VERSION_2_CONFIG, time=8_000_000)
    replica = ManualReplica(state=stored_state(instance=7, snapshot=snapshot), machine=Dictionary())
    lines = b"".join(backup_chunks(replica.replica, chunk_characters))
    return lines + trailer_line(hashlib.sha256(lines).hexdigest())


def read_state(text: bytes) -> State:
    """Return the state in a backup."""
    return build_state(
        entry for batch in BackupReader(io.BytesIO(text)).entries() for entry in batch
    )


@settings(max_examples=40)
@given(STATES)
def test_any_state_survives_the_round_trip(state: State) -> None:
    assert is_same(read_state(make_backup(state)), state)


def test_the_header_describes_the_backup() -> None:
    header = BackupReader(io.BytesIO(make_backup(SMALL_STATE))).header

    assert (header.cluster, header.chain, header.link) == ("test", "chain-1", 6)
    assert (header.machine, header.time, header.entries) == ("dictionary", 8_000_000, 3)
    assert header.rules == asdict(VERSION_2_CONFIG.rules)


@pytest.mark.slow
def test_a_file_truncated_anywhere_is_refused() -> None:
    text = make_backup(SMALL_STATE)

    for length in range(len(text)):
        with pytest.raises(BackupError):
            read_state(text[:length])
    with pytest.raises(BackupError, match="lacks the line break at its end"):
        read_state(text[:-1])


@pytest.mark.slow
def test_a_file_with_any_byte_changed_is_refused() -> None:
    text = make_backup(SMALL_STATE)

    for offset, byte in enumerate(text):
        for other in (byte ^ 1, ord("\n")):
            if other != byte:
                with pytest.raises(BackupError):
                    read_state(text[:offset] + bytes([other]) + text[offset + 1 :])


def test_a_newer_format_is_refused() -> None:
    newer = make_backup(SMALL_STATE).replace(b'"multipaxos_backup":1', b'"multipaxos_backup":2')

    with pytest.raises(BackupError, match=r"format 2, from a newer version .* reads format 1"):
        read_state(newer)


def test_a_compressed_backup_is_read_unless_it_is_truncated(tmp_path: Path) -> None:
    path = tmp_path / "b.gz"
    text = gzip.compress(make_backup(SMALL_STATE))
    path.write_bytes(text)
    with open_backup(path) as reader:
        assert sum(map(len, reader.entries())) == 3

    path.write_bytes(text[:-9])
    with pytest.raises(BackupError), open_backup(path) as reader:
        list(reader.entries())


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", " \t\n"])
@pytest.mark.parametrize("block_bytes", [601, 2**20])
def test_a_backup_is_read_with_any_line_ending_and_encoding(
    encoding: str, end: str, block_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_file, "BLOCK_BYTES", block_bytes)
    state = SMALL_STATE.update({f"text {length}": "é\r\n" * length for length in range(0, 300, 7)})
    text = f"{make_backup(state).decode()}\n".replace("\n", end)

    assert read_state(text.encode(encoding)) == state


class EndlessFile(io.BytesIO):
    """A file that repeats *filler* forever after *prefix*, like a decompression bomb."""

    def __init__(self, prefix: bytes, filler: bytes) -> None:
        super().__init__(prefix)
        self._filler = filler

    @override
    def read(self, size: int | None = -1) -> bytes:
        return super().read(size) or self._filler * 10_000


@pytest.mark.parametrize(
    "filler, entries, message",
    [
        (b"x", 3, "a line of more than 96 MiB"),
        (b"\n", 3, "more lines than its 3 entries need"),
        (b'["k","v"]\n', 3, "more lines than its 3 entries need"),
        (b'["k","v"]\n', 10**15, "too large for this server's .* MiB of memory"),
    ],
)
def test_an_endless_backup_is_refused_before_it_fills_the_memory(
    filler: bytes, entries: int, message: str
) -> None:
    header = make_backup(SMALL_STATE).splitlines(keepends=True)[0]
    file = EndlessFile(header.replace(b'"entries":3', b'"entries":%d' % entries), filler)

    with pytest.raises(BackupError, match=message):
        load_backup(BackupReader(file), Dictionary(), now_microseconds=0)


def test_a_backup_can_be_parsed_with_the_json_module_alone() -> None:
    header, *entries, _ = map(json.loads, make_backup(SMALL_STATE).splitlines())

    seconds_left = {
        key: (item[1] - header["time"]) / 1e6 for key, item in entries if isinstance(item, list)
    }
    assert seconds_left == {"b": 1.0}


# ------------------------------------------------------------------------------------ a new chain


def test_a_restored_chain_has_the_state_and_higher_link_numbers(tmp_path: Path) -> None:
    """The chain's clock continues, and no link number or old request is reused."""
    path = tmp_path / "A.backup"
    path.write_bytes(make_backup(SMALL_STATE))

    with open_backup(path) as reader:
        backup = load_backup(reader, Dictionary(), now_microseconds=10**15)

    assert (backup.chain_id, backup.instance) == ("chain-1", 10**15)
    assert backup.taken_at == f"at {reader.header.taken_at}, after link {reader.header.link}"
    assert backup.sessions_max == CLUSTER_CONFIG.rules.sessions_max
    # The client sessions of all links below *forgotten_before* count as evicted.
    expected = Snapshot(value=SMALL_STATE, forgotten_before=10**15, time=8_000_000)
    assert backup.snapshot == expected
    assert load_backup_file(tmp_path / "B.backup", Dictionary()) is None


@pytest.mark.parametrize("version, pinned", [(3, None), (10, None), (11, 11)])
def test_a_restore_with_hold_version_keeps_the_version_of_the_backup_if_it_is_served(
    version: int, pinned: int | None
) -> None:
    """A restore must not make an upgrade irreversible."""
    old_backup = make_backup(SMALL_STATE).replace(b'"version":2', b'"version":%d' % version)
    *lines, _ = old_backup.splitlines(keepends=True)
    text = b"".join([*lines, trailer_line(hashlib.sha256(b"".join(lines)).hexdigest())])
    bootstrapping_class = compose(("rejoin",))  # Only the mixin that creates or joins a chain.
    replica = ManualReplica(bootstrapping_class, empty_disk=True, machine=Dictionary())

    reader = BackupReader(io.BytesIO(text))
    replica.replica.backup = load_backup(
        reader, Dictionary(), now_microseconds=0, holds_version=True
    )

    assert replica.replica.backup.pinned_version == pinned
    assert replica.replica.first_rules().machine_version == 11


def test_an_older_version_of_the_state_is_converted(tmp_path: Path) -> None:

    class Third(Dictionary):
        version = 3
        earlier = Dictionary  # The class of the previous version.

        @override
        def upgraded(self, state: State) -> State:
            return state.set("upgraded", "yes")

    path = tmp_path / "A.backup"
    path.write_bytes(make_backup(SMALL_STATE))

    backup = load_backup_file(path, Third())

    assert backup is not None
    assert backup.snapshot.value["upgraded"] == "yes"


@pytest.mark.parametrize(
    "machine, message",
    [
        (Register(), "state machine dictionary, and this server was started with register"),
        (FirstDictionary(), "version 2 of the state machine dictionary, and this program has"),
    ],
)
def test_a_backup_for_an_incompatible_state_machine_is_refused(
    tmp_path: Path, machine: StateMachine, message: str
) -> None:
    path = tmp_path / "A.backup"
    path.write_bytes(make_backup(SMALL_STATE))

    with pytest.raises(NotStartedError, match=message):
        load_backup_file(path, machine)
