"""Text takes about as much memory as the quota charges, however it has reached a server."""

import sys
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.cluster import Cluster
from msgspec.structs import replace
from tests.commands.test_packed_text import TEXT, packed_keys
from tests.runtime.saves import initial_state
from tests.runtime.test_backup_file import make_backup
from tests.runtime.test_log_storage import open_storage

from multipaxos.chain.effects import Save
from multipaxos.chain.links import DurableState, Snapshot
from multipaxos.machines import find_machine
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.databases import qualify_key
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.machines.maps import Map
from multipaxos.machines.packed_text import PackedText
from multipaxos.runtime.codec.chunked_json import to_json
from multipaxos.runtime.codec.conversions import snapshot_to_wire
from multipaxos.runtime.node import change_log
from multipaxos.runtime.operations.restore import load_backup
from multipaxos.runtime.storage.backup_file import BackupReader, entry_lines
from multipaxos.runtime.storage.blocks import encode_blocks

OWN_MACHINE = f"{__name__}:Own"
LONG_TEXT = TEXT * 400
"""Three of these are too long for one chunk of a snapshot."""


class Own(Dictionary):
    kind = "own"


@pytest.mark.parametrize("machine", ["dictionary", OWN_MACHINE])
def test_only_a_built_in_machine_packs_what_is_written_or_caught_up(machine: str) -> None:
    cluster = Cluster(options={"state": machine})
    lagging = cluster.followers[0]
    cluster.stop(lagging)
    client = cluster.connect(cluster.master)
    client.ask_all(*(("SET", key, LONG_TEXT) for key in "abc"), ("SETEX", "d", 999, TEXT))

    cluster.discard_recent_links()
    cluster.start(lagging)
    cluster.run_until_serving()

    for server in cluster.servers.values():
        expected = set() if machine == OWN_MACHINE else {*"abcd"}
        assert packed_keys(server.replica.snapshot.value) == expected
    assert cluster.connect(lagging).ask("MGET", "a", "d") == [LONG_TEXT, TEXT]


def test_the_values_of_a_script_in_another_database_are_packed() -> None:
    cluster = Cluster()
    client = cluster.connect(cluster.master, "SELECT 3")
    cluster.run()
    client.read()
    client.ask("SET", "a", TEXT)

    reply = client.eval("return redis.call('set', KEYS[2], redis.call('get', KEYS[1]))", "a", "b")
    cluster.run(1)

    assert (reply, client.ask("GET", "b")) == ("OK", TEXT)
    for server in cluster.servers.values():
        assert packed_keys(server.replica.snapshot.value) == {qualify_key(3, key) for key in "ab"}


def test_a_trace_shows_a_packed_value_as_text(tmp_path: Path) -> None:
    with Cluster(tmp_path, is_traced=True) as cluster:
        lagging = cluster.followers[0]
        cluster.stop(lagging)
        cluster.connect(cluster.master).ask_all(*(("SET", key, LONG_TEXT) for key in "abc"))

        cluster.discard_recent_links()
        cluster.start(lagging)
        cluster.run_until_serving()

    assert f'"c":"{"x" * 600}' in (tmp_path / f"{lagging}.trace").read_text().replace('": "', '":"')


@pytest.mark.parametrize("name", ["dictionary", OWN_MACHINE])
def test_only_a_built_in_machine_packs_what_it_loads(tmp_path: Path, name: str) -> None:
    machine = find_machine(name)
    entries = Map(plain=TEXT, expiring=(TEXT, 9), short="é")
    with open_storage(tmp_path, machine=machine) as storage:
        storage.save(Save(state=DurableState(birth="b", snapshot=Snapshot(value=entries))))

    with open_storage(tmp_path, machine=machine) as storage:
        loaded = (storage.load() or initial_state()).snapshot.value

    assert loaded == entries
    assert packed_keys(loaded) == (set() if name == OWN_MACHINE else {"plain", "expiring"})


@pytest.mark.parametrize("name", ["dictionary", OWN_MACHINE])
def test_only_a_built_in_machine_packs_what_it_restores(name: str) -> None:
    machine = find_machine(name)
    reader = BackupReader(BytesIO(make_backup(Map(key=PackedText(TEXT)))))
    reader.header = replace(reader.header, machine=machine.kind, version=machine.version)

    restored = load_backup(reader, machine, now_microseconds=0).snapshot.value

    assert restored == Map(key=TEXT)
    assert packed_keys(restored) == (set() if name == OWN_MACHINE else {"key"})


@pytest.mark.parametrize(
    "encode",
    [
        lambda entries: [*encode_blocks(entries)],
        lambda entries: entry_lines([*flatten_databases(entries).items()]),
        lambda entries: to_json(snapshot_to_wire(Snapshot(value=entries))),
    ],
    ids=["checkpoint", "backup", "message"],
)
def test_encoding_leaves_no_second_form_attached_to_a_string(encode: Any) -> None:
    """The pages and headers of collections are such strings."""
    texts = [chr(200 + number) * 999 for number in range(2)]
    sizes = [*map(sys.getsizeof, texts)]

    encode(Map(header=texts[0]))
    encode(Map(page=(texts[1], 0)))

    assert [*map(sys.getsizeof, texts)] == sizes


@pytest.mark.parametrize("deletion", ["FLUSHALL", "DEL k0 k1 k2"])
def test_deleted_values_are_not_kept_for_watchers_until_the_next_write(
    monkeypatch: pytest.MonkeyPatch, deletion: str
) -> None:
    monkeypatch.setattr(change_log, "CHARACTERS_MAX", 2000)
    cluster = Cluster(uids="A")
    for number in range(3):
        cluster.ask(f"SET k{number} {'x' * 1000}")

    cluster.ask(deletion)

    # A link whose changes are still to be computed holds the whole state before it.
    assert cluster.server.change_log.is_computed
