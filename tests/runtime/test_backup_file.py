"""The file of a backup: what is in it, and that nothing damaged passes for it."""

import gzip
import hashlib
import io
import json
from dataclasses import asdict, replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from immutables import Map
from tests.chain.support import CHARTER, Hand, stored
from typing_extensions import override

from multipaxos.chain.links import Snapshot
from multipaxos.composition import compose
from multipaxos.machines.dictionary import Dictionary, FirstDictionary
from multipaxos.machines.json_values import is_same
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import State, StateMachine
from multipaxos.runtime.operations.restore import beginning_of, read_beginning, state_of
from multipaxos.runtime.ports import NotStartedError
from multipaxos.runtime.serving.backups import parts_of
from multipaxos.runtime.storage import backup_file
from multipaxos.runtime.storage.backup_file import BackupError, BackupReader, end_line, open_backup

TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=5)
PLAIN = st.none() | st.booleans() | st.integers(-(2**53), 2**53) | TEXTS
STATES = st.recursive(
    PLAIN,
    lambda inner: (
        st.lists(inner, max_size=3).map(tuple) | st.dictionaries(TEXTS, inner, max_size=3).map(Map)
    ),
    max_leaves=8,
)
OF_SECOND_VERSION = replace(CHARTER, rules=replace(CHARTER.rules, machine_version=2))
SMALL: State = Map({"a": "1", "b": ("2", 9_000_000), "ß": "\U0010ffff"})


def backup_of(state: State, part_characters: int = 10) -> bytes:
    """Return the file of a backup of *state*, made from parts of that length."""
    snapshot = Snapshot(value=state, charter=OF_SECOND_VERSION, time=8_000_000)
    hand = Hand(state=stored(instance=7, snapshot=snapshot), machine=Dictionary())
    lines = b"".join(parts_of(hand.value, part_characters))
    return lines + end_line(hashlib.sha256(lines).hexdigest())


def state_in(text: bytes) -> State:
    """Return the state in a backup."""
    return state_of(each for some in BackupReader(io.BytesIO(text)).entries() for each in some)


@settings(max_examples=40)
@given(STATES)
def test_any_state_survives_the_round_trip(state: State) -> None:
    """Whatever a state machine may keep, with keys or without, is the same afterwards."""
    assert is_same(state_in(backup_of(state)), state)


def test_the_header_describes_the_backup() -> None:
    """It gives the cluster, the chain, the link and the rules."""
    header = BackupReader(io.BytesIO(backup_of(SMALL))).header

    assert (header.cluster, header.chain, header.link) == ("test", "chain-1", 6)
    assert (header.machine, header.time, header.entries) == ("dictionary", 8_000_000, 3)
    assert header.rules == asdict(OF_SECOND_VERSION.rules)


@pytest.mark.slow
def test_a_file_cut_anywhere_is_refused() -> None:
    """Even if only the final newline is missing."""
    text = backup_of(SMALL)

    for length in range(len(text)):
        with pytest.raises(BackupError):
            state_in(text[:length])
    with pytest.raises(BackupError, match="lacks the line break at its end"):
        state_in(text[:-1])


@pytest.mark.slow
def test_a_file_with_any_byte_changed_is_refused() -> None:
    """The checksum covers all lines before it."""
    text = backup_of(SMALL)

    for place, byte in enumerate(text):
        for other in (byte ^ 1, ord("\n")):
            if other != byte:
                with pytest.raises(BackupError):
                    state_in(text[:place] + bytes([other]) + text[place + 1 :])


def test_a_newer_format_is_refused() -> None:
    """The error names both formats."""
    newer = backup_of(SMALL).replace(b'"multipaxos_backup":1', b'"multipaxos_backup":2')

    with pytest.raises(BackupError, match=r"format 2, from a newer version .* reads format 1"):
        state_in(newer)


def test_a_compressed_backup_is_read_unless_it_is_truncated(tmp_path: Path) -> None:
    """Many pipe a backup through gzip."""
    path, text = tmp_path / "b.gz", gzip.compress(backup_of(SMALL))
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
    """Line endings within values stay as they are."""
    monkeypatch.setattr(backup_file, "BLOCK_BYTES", block_bytes)
    state = SMALL.update({f"text {length}": "é\r\n" * length for length in range(0, 300, 7)})
    text = f"{backup_of(state).decode()}\n".replace("\n", end)

    assert state_in(text.encode(encoding)) == state


class Endless(io.BytesIO):
    """A file that goes on for ever with *more*, as a small compressed one nearly can."""

    def __init__(self, beginning: bytes, more: bytes) -> None:
        """Begin with *beginning*."""
        super().__init__(beginning)
        self._more = more

    @override
    def read(self, size: int | None = -1) -> bytes:
        return super().read(size) or self._more * 10_000


@pytest.mark.parametrize(
    "more, entries, words",
    [
        (b"x", 3, "a line of more than 96 MiB"),
        (b"\n", 3, "more lines than its 3 entries need"),
        (b'["k","v"]\n', 3, "more lines than its 3 entries need"),
        (b'["k","v"]\n', 10**15, "too large for this server's .* MiB of memory"),
    ],
)
def test_an_endless_backup_is_refused_before_it_fills_the_memory(
    more: bytes, entries: int, words: str
) -> None:
    """Whatever its first line claims."""
    header = backup_of(SMALL).splitlines(keepends=True)[0]
    file = Endless(header.replace(b'"entries":3', b'"entries":%d' % entries), more)

    with pytest.raises(BackupError, match=words):
        beginning_of(BackupReader(file), Dictionary(), now_microseconds=0)


def test_a_backup_can_be_parsed_with_the_json_module_alone() -> None:
    """Each line is JSON; an expiring entry includes its expiry time."""
    header, *entries, _ = map(json.loads, backup_of(SMALL).splitlines())

    seconds_left = {
        key: (item[1] - header["time"]) / 1e6 for key, item in entries if isinstance(item, list)
    }
    assert seconds_left == {"b": 1.0}


# ------------------------------------------------------------------------------------ a new chain


def test_a_restored_chain_has_the_state_and_higher_link_numbers(tmp_path: Path) -> None:
    """Its time continues, and no link number or old request is reused."""
    path = tmp_path / "A.backup"
    path.write_bytes(backup_of(SMALL))

    with open_backup(path) as reader:
        found = beginning_of(reader, Dictionary(), now_microseconds=10**15)

    assert (found.chain_id, found.instance) == ("chain-1", 10**15)
    assert found.taken == f"at {reader.header.taken_at}, after link {reader.header.link}"
    assert found.sessions_max == CHARTER.rules.sessions_max
    expected = Snapshot(value=SMALL, forgotten_before=10**15, time=8_000_000)
    assert found.snapshot == expected
    assert read_beginning(tmp_path / "B.backup", Dictionary()) is None


def test_a_held_chain_is_restored_in_the_version_of_its_backup() -> None:
    """So a disaster does not make an upgrade final."""
    *lines, _ = backup_of(SMALL).replace(b'"version":2', b'"version":3').splitlines(keepends=True)
    text = b"".join([*lines, end_line(hashlib.sha256(b"".join(lines)).hexdigest())])
    hand = Hand(compose(("rejoin",)), memoryless=True, machine=Dictionary())

    reader = BackupReader(io.BytesIO(text))
    hand.value.backup = beginning_of(reader, Dictionary(), now_microseconds=0, is_held=True)

    assert hand.value.first_rules().machine_version == 3


def test_an_older_version_of_the_state_is_converted(tmp_path: Path) -> None:
    """As it would have been by a rule of the chain."""

    class Third(Dictionary):
        version = 3
        earlier = Dictionary

        @override
        def upgraded(self, state: State) -> State:
            return state.set("upgraded", "yes")

    path = tmp_path / "A.backup"
    path.write_bytes(backup_of(SMALL))

    found = read_beginning(path, Third())

    assert found is not None
    assert found.snapshot.value["upgraded"] == "yes"


@pytest.mark.parametrize(
    "machine, words",
    [
        (Register(), "state machine dictionary, and this server was started with register"),
        (FirstDictionary(), "version 2 of the state machine dictionary, and this program has"),
    ],
)
def test_a_backup_for_an_incompatible_state_machine_is_refused(
    tmp_path: Path, machine: StateMachine, words: str
) -> None:
    """The server does not start, and says what is wrong."""
    path = tmp_path / "A.backup"
    path.write_bytes(backup_of(SMALL))

    with pytest.raises(NotStartedError, match=words):
        read_beginning(path, machine)
