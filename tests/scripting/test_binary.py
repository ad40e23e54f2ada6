"""Binary values and keys, from the client's port to the state and back."""

from collections.abc import Callable

import pytest
from immutables import Map
from tests.servers.cluster import Cluster

from multipaxos.configuration.limits import VALUE_BYTES_MAX
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import command_from
from multipaxos.machines.keyspace.entries import by_key
from multipaxos.machines.register import Register
from multipaxos.machines.texts import text_of, value_of
from multipaxos.runtime.peers.frames import MESSAGE_BYTES_MAX
from multipaxos.runtime.storage.backup_file import LINE_BYTES_MAX
from multipaxos.strategies.upgrade import Upgrading

KEY, DATA = b"\xffkey", b"\x80\0data"
ESCAPED_KEY, ESCAPED, PACKED = text_of(KEY), text_of(DATA), value_of(DATA)
ID = ("MULTIPAXOS", "PROPOSE", "c", "1", "0")
TOGETHER = f'[["SET", "{ESCAPED_KEY}", "%s"]]'
WAYS: dict[str, list[tuple[str | bytes, ...]]] = {
    "alone": [("SET", KEY, DATA)],
    "in pieces": [("APPEND", KEY, DATA[:1]), ("SETRANGE", KEY, "2", DATA[2:])],
    "multi": [("MULTI",), ("MSET", "other", "", KEY, DATA), ("DEL", "other"), ("EXEC",)],
    "script": [("EVAL", "redis.call('set', KEYS[1], ARGV[1])", "1", KEY, DATA)],
    "transaction": [(*ID, "TRANSACTION", "2", "WATCHED", KEY, "3", "SET", KEY, DATA)],
    "older batch": [(*ID, "MULTIPAXOS", "TOGETHER", TOGETHER % ESCAPED.replace("\0", "\\u0000"))],
    "batch": [(*ID, "MULTIPAXOS", "TOGETHER", TOGETHER % f"\\u0000{PACKED[1:]}", "PACKED")],
}


def asking(cluster: Cluster) -> Callable[..., object]:
    """Return a function that sends a request to *cluster*, and returns the reply in bytes."""
    client = cluster.connect()
    client.decode = lambda reply: reply
    return client.ask


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("version, stored", [(3, ESCAPED), (4, PACKED)])
def test_bytes_are_one_value_by_whatever_way_they_come(
    monkeypatch: pytest.MonkeyPatch, cluster: Cluster, way: str, version: int, stored: str
) -> None:
    """They are packed only once all members know that form. Keys never are."""
    monkeypatch.setattr(Upgrading, "_next_step", lambda _: None)
    cluster.set_rules(machine_version=version)
    ask = asking(cluster)

    for words in WAYS[way]:
        ask(*words)

    assert ask("GET", KEY) == ask("EVAL", "return redis.call('get', KEYS[1])", "1", KEY) == DATA
    assert by_key(cluster.servers["A"].replica.snapshot.value) == Map({ESCAPED_KEY: stored})
    assert ask("KEYS", b"\xff?e*") == [KEY]
    assert ask("CAS", KEY, DATA, "new") == b"OK"


@pytest.mark.slow
def test_a_binary_value_may_be_as_long_as_a_text(cluster: Cluster) -> None:
    """The limit counts its bytes."""
    ask, longest = asking(cluster), b"\xff" * cluster.servers["A"].value_bytes_max

    assert ask("SET", "k", longest) == b"OK"
    assert "too large" in str(ask("SET", "k", longest + b"x"))
    assert "too large" in str(ask("APPEND", "k", "x"))


def test_only_a_built_in_machine_gets_packed_values() -> None:
    """A user's machine sees what it always saw."""

    class Own(Dictionary):
        pass

    assert command_from(Own(), "SET", [KEY, DATA]) == ("SET", ESCAPED_KEY, ESCAPED)
    assert command_from(Register(), "SET", [KEY, DATA]) == ("SET", ESCAPED_KEY, PACKED)
    assert command_from(Register(), "CAS", [DATA, DATA]) == ("CAS", PACKED, PACKED)


def test_a_lock_with_binary_holders_is_handed_over() -> None:
    """Its line cuts and joins values."""
    machine, heir = Dictionary(), text_of(b"\xfe:1")
    lock = ("LOCK", "k", "line", f"line/{heir}", PACKED, "10")
    unlock = ("UNLOCK", "k", "line", "line/a:1", text_of(KEY), "free")
    before, _ = machine.apply(Map({"k": value_of(KEY)}), lock)

    after, _ = machine.apply(before, unlock)

    assert after["k"][0] == PACKED
    assert machine.changes(before, after, unlock)[-2] == (f"k#bell/{heir[0]}", heir)


def test_the_longest_binary_value_can_be_sent_and_backed_up() -> None:
    """APPEND can build it, and an earlier release may have stored it."""
    assert min(MESSAGE_BYTES_MAX, LINE_BYTES_MAX) >= VALUE_BYTES_MAX * 4 // 3 + 2**20
