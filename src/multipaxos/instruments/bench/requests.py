"""The benchmark's Redis requests and their expected replies, encoded before the load starts."""

import random
from collections.abc import Iterator
from typing import NamedTuple

from multipaxos.client.wire import encode_resp
from multipaxos.instruments.bench.plan import DataSet, Load

BATCHES_MAX = 2048
ALL_BATCHES_BYTES_MAX = 1 << 26
OK = b"+OK\r\n"
OK_REPLY = b"OK"


class RequestBatch(NamedTuple):
    """
    One batch of requests, with the expected replies.

    *replies* is *expected* in parsed form. Both are None for a batch of INCRs, whose replies are
    not known in advance.
    """

    request: bytes
    expected: bytes | None
    replies: tuple[bytes, ...] | None
    reads: int
    writes: int

    @property
    def size(self) -> int:
        """The number of requests in the batch."""
        return self.reads + self.writes


def generate_batches(load: Load, data_set: DataSet, rng: random.Random) -> list[RequestBatch]:
    """Return the random batches that the clients of *load* cycle through."""
    batches_that_fit = ALL_BATCHES_BYTES_MAX // max(1, data_set.value_bytes * load.pipeline)
    length = max(4, min(BATCHES_MAX, batches_that_fit))
    return [_random_batch(load, data_set, rng) for _ in range(length)]


def increment_batch(pipeline: int, key: bytes) -> RequestBatch:
    """Return *pipeline* increments of *key*."""
    request = encode_resp(b"INCR", key) * pipeline
    return RequestBatch(request, expected=None, replies=None, reads=0, writes=pipeline)


def preload_commands(data_set: DataSet, bytes_max: int = 1 << 19) -> Iterator[tuple[bytes, ...]]:
    """Yield the commands that write every key once, in batches."""
    if data_set.state == "register":  # This state machine holds a single value, without a key.
        yield (b"SET", b"", data_set.value(0))
        return
    key_overhead_bytes = 64
    keys_per_command = max(1, bytes_max // (data_set.value_bytes + key_overhead_bytes))
    for first in range(0, data_set.keys, keys_per_command):
        numbers = range(first, min(first + keys_per_command, data_set.keys))
        pairs = [(data_set.key(number), data_set.value(number)) for number in numbers]
        yield (b"MSET", *(part for pair in pairs for part in pair))


def _random_batch(load: Load, data_set: DataSet, rng: random.Random) -> RequestBatch:
    requests = []
    expected = []
    replies = []
    reads = 0
    read_fraction = load.reads
    for _ in range(load.pipeline):
        number = rng.randrange(data_set.keys)
        key = b"" if data_set.state == "register" else data_set.key(number)
        value = data_set.value(number)
        if rng.random() < read_fraction:
            reads += 1
            requests.append(encode_resp(b"GET", key))
            expected.append(b"$%d\r\n%b\r\n" % (len(value), value))
            replies.append(value)
        else:
            requests.append(encode_resp(b"SET", key, value))
            expected.append(OK)
            replies.append(OK_REPLY)
    writes = load.pipeline - reads
    return RequestBatch(b"".join(requests), b"".join(expected), tuple(replies), reads, writes)
