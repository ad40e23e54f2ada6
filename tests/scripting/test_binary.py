"""Tests binary keys and values on their way from a client to the state and back."""

from collections.abc import Callable

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.configuration.limits import VALUE_BYTES_MAX
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import decode_command
from multipaxos.machines.keyspace.entries import as_entries
from multipaxos.machines.maps import Map
from multipaxos.machines.register import Register
from multipaxos.machines.texts import text_of, value_from_bytes
from multipaxos.runtime.peers.frames import MESSAGE_BYTES_MAX
from multipaxos.runtime.storage.backup_file import LINE_BYTES_MAX

KEY = b"\xffkey"
VALUE = b"\x80\0data"
ESCAPED_KEY = text_of(KEY)
ESCAPED_VALUE = text_of(VALUE)
BASE64_VALUE = value_from_bytes(VALUE)
# The client id, the sequence number, and the earliest link that could contain the request.
PROPOSE_WITH_ID = ("MULTIPAXOS", "PROPOSE", "c", "1", "0")
BATCH_TEMPLATE = f'[["SET", "{ESCAPED_KEY}", "%s"]]'
REQUEST_PATHS: dict[str, list[tuple[str | bytes, ...]]] = {
    "alone": [("SET", KEY, VALUE)],
    "in pieces": [("APPEND", KEY, VALUE[:1]), ("SETRANGE", KEY, "2", VALUE[2:])],
    "multi": [("MULTI",), ("MSET", "other", "", KEY, VALUE), ("DEL", "other"), ("EXEC",)],
    "script": [("EVAL", "redis.call('set', KEYS[1], ARGV[1])", "1", KEY, VALUE)],
    # Our internal transaction format: each condition or command follows its number of arguments.
    "transaction": [(*PROPOSE_WITH_ID, "TRANSACTION", "2", "WATCHED", KEY, "3", "SET", KEY, VALUE)],
    "older batch": [
        (
            *PROPOSE_WITH_ID,
            "MULTIPAXOS",
            "TOGETHER",
            BATCH_TEMPLATE % ESCAPED_VALUE.replace("\0", "\\u0000"),
        )
    ],
    "batch": [
        (
            *PROPOSE_WITH_ID,
            "MULTIPAXOS",
            "TOGETHER",
            BATCH_TEMPLATE % f"\\u0000{BASE64_VALUE[1:]}",
            "PACKED",
        )
    ],
}


def raw_requester(cluster: Cluster) -> Callable[..., object]:
    """Return a function that sends a request to *cluster*, and returns the reply in bytes."""
    client = cluster.connect()
    client.decode = lambda reply: reply
    return client.ask


@pytest.mark.slow
@pytest.mark.parametrize("request_path", REQUEST_PATHS)
def test_a_binary_value_is_stored_alike_on_every_request_path(
    cluster: Cluster, request_path: str
) -> None:
    call = raw_requester(cluster)

    for command in REQUEST_PATHS[request_path]:
        call(*command)

    assert call("GET", KEY) == call("EVAL", "return redis.call('get', KEYS[1])", "1", KEY) == VALUE
    assert as_entries(cluster.servers["A"].replica.snapshot.value) == Map(
        {ESCAPED_KEY: BASE64_VALUE}
    )
    assert call("KEYS", b"\xff?e*") == [KEY]
    assert call("CAS", KEY, VALUE, "new") == b"OK"


@pytest.mark.slow
def test_a_binary_value_may_be_as_long_as_a_text(cluster: Cluster) -> None:
    call = raw_requester(cluster)
    longest = b"\xff" * cluster.servers["A"].value_bytes_max

    assert call("SET", "k", longest) == b"OK"
    assert "too large" in str(call("SET", "k", longest + b"x"))
    assert "too large" in str(call("APPEND", "k", "x"))


def test_only_a_built_in_machine_gets_base64_values() -> None:
    class CustomMachine(Dictionary):
        pass

    assert decode_command(CustomMachine(), "SET", [KEY, VALUE]) == (
        "SET",
        ESCAPED_KEY,
        ESCAPED_VALUE,
    )
    assert decode_command(Register(), "SET", [KEY, VALUE]) == ("SET", ESCAPED_KEY, BASE64_VALUE)
    assert decode_command(Register(), "CAS", [VALUE, VALUE]) == ("CAS", BASE64_VALUE, BASE64_VALUE)


def test_a_lock_with_binary_holders_is_handed_over() -> None:
    """The lock's wait queue ("line") splits and joins values. "#bell" marks a wake-up key."""
    machine = Dictionary()
    next_waiter = text_of(b"\xfe:1")
    lock = ("LOCK", "k", "line", f"line/{next_waiter}", BASE64_VALUE, "10")
    unlock = ("UNLOCK", "k", "line", "line/a:1", text_of(KEY), "free")
    before, _ = machine.apply(Map({"k": value_from_bytes(KEY)}), lock)

    after, _ = machine.apply(before, unlock)

    assert after["k"][0] == BASE64_VALUE
    assert machine.changes(before, after, unlock)[-2] == (f"k#bell/{next_waiter[0]}", next_waiter)


def test_the_longest_binary_value_can_be_sent_and_backed_up() -> None:
    """APPEND can build such a value, and an earlier release may have stored one."""
    assert min(MESSAGE_BYTES_MAX, LINE_BYTES_MAX) >= VALUE_BYTES_MAX * 4 // 3 + 2**20
