"""Tests the pre-encoded requests of ``multipaxos bench``, and their expected replies."""

import random
from itertools import starmap
from typing import Any

import hiredis

from multipaxos.client.wire import encode_resp
from multipaxos.instruments.bench.plan import DataSet, Load
from multipaxos.instruments.bench.requests import (
    RequestBatch,
    generate_batches,
    increment_batch,
    preload_commands,
)


def parse_resp(data: bytes) -> list[Any]:
    """Return everything in *data*, as hiredis reads it."""
    reader = hiredis.Reader()
    reader.feed(data)
    items = []
    while (item := reader.gets()) is not False:
        items.append(item)
    return items


def execute_batch(batch: RequestBatch, store: dict[bytes, bytes]) -> list[bytes | None]:
    """Apply *batch* to the dict *store*, and return the replies."""
    replies: list[bytes | None] = []
    for command in parse_resp(batch.request):
        match command:
            case [b"SET", key, value]:
                store[key] = value
                replies.append(b"OK")
            case [b"GET", key]:
                replies.append(store.get(key))
    return replies


def preloaded_store(data_set: DataSet) -> dict[bytes, bytes]:
    """Return the keys and values that preloading *data_set* writes."""
    store: dict[bytes, bytes] = {}
    for request in starmap(encode_resp, preload_commands(data_set)):
        [[name, *pairs]] = parse_resp(request)
        assert name == b"MSET"
        store.update(zip(pairs[::2], pairs[1::2], strict=True))
    return store


def test_expected_replies_are_precomputed() -> None:
    """Replies are predictable because all clients write the same value to a given key."""
    data_set = DataSet(keys=50, value_bytes=20)
    batches = generate_batches(Load(pipeline=7, reads=0.5), data_set, random.Random(1))
    store = preloaded_store(data_set)

    for batch in batches:
        replies = execute_batch(batch, store)

        assert batch.replies == tuple(replies)
        assert batch.expected is not None
        assert parse_resp(batch.expected) == replies
        assert (batch.reads, batch.writes) == (7 - replies.count(b"OK"), replies.count(b"OK"))
        assert batch.size == 7


def test_different_keys_have_different_values() -> None:
    """Distinct values expose a reply that belongs to another key."""
    store = preloaded_store(DataSet(keys=300, value_bytes=10))

    assert len(store) == len(set(store.values())) == 300
    assert {len(value) for value in store.values()} == {10}


def test_batches_have_the_requested_read_fraction() -> None:
    for fraction, least, most in ((0.0, 0.0, 0.0), (1.0, 1.0, 1.0), (0.25, 0.2, 0.3)):
        batches = generate_batches(Load(reads=fraction), DataSet(), random.Random(1))

        reads = sum(batch.reads for batch in batches) / len(batches)

        assert least <= reads <= most


def test_a_register_has_one_value() -> None:
    """The register state machine holds a single value, whose key is empty."""
    data_set = DataSet(state="register", value_bytes=8)

    batches = generate_batches(Load(pipeline=2, reads=0.5), data_set, random.Random(1))

    commands = {tuple(command) for batch in batches for command in parse_resp(batch.request)}
    assert commands == {(b"SET", b"", data_set.value(0)), (b"GET", b"")}
    assert [*preload_commands(data_set)] == [(b"SET", b"", data_set.value(0))]


def test_large_values_are_preloaded_in_several_commands() -> None:
    data_set = DataSet(keys=10, value_bytes=200_000)

    requests = list(starmap(encode_resp, preload_commands(data_set)))

    assert all(len(request) < 1_000_000 for request in requests)
    assert len(preloaded_store(data_set)) == 10


def test_an_increment_batch_has_no_expected_replies() -> None:
    batch = increment_batch(3, b"k")

    assert parse_resp(batch.request) == [[b"INCR", b"k"]] * 3
    assert batch.expected is None
    assert batch.replies is None
    assert batch.size == batch.writes == 3


def test_commands_are_encoded_as_resp() -> None:
    encoded = encode_resp(b"SET", b"k", "é".encode())

    assert encoded == b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\n\xc3\xa9\r\n"
