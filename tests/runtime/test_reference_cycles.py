"""A server collects garbage rarely, so a request must leave no value in a reference cycle."""

import gc

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.runtime.node import slow_link_thread
from multipaxos.system.gc_suspension import no_garbage_collection

VALUE = "x" * 500_000


def values_in_garbage():
    """Count the references from unreachable objects to large values."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        strings = [
            referent for referent in gc.get_referents(*gc.garbage) if type(referent) in (str, bytes)
        ]
        return sum(len(string) >= len(VALUE) for string in strings)
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


@pytest.mark.parametrize(
    "command",
    [
        ("APPEND", "text", VALUE),
        ("RPUSH", "list", VALUE),
        ("RPUSH", "text", VALUE),
        ("GET", "text"),
        ("EVAL", "redis.call('RPUSH', KEYS[1], ARGV[1])", 1, "list", VALUE),
    ],
    ids=["string", "list", "wrong type", "read", "script"],
)
def test_a_request_to_a_slow_server_leaves_no_value_as_garbage(command, monkeypatch):
    """A slow write is interrupted by an exception, whose traceback refers to the state."""
    # Treat every write as too slow for the event loop, so that a thread applies it.
    monkeypatch.setattr(slow_link_thread, "INLINE_SECONDS_MAX", -1)
    with Cluster() as cluster, no_garbage_collection():
        client = cluster.connect(cluster.followers[0])
        client.ask("SET", "text", VALUE)
        gc.collect()

        client.ask(*command)
        cluster.run()

        assert values_in_garbage() == 0
