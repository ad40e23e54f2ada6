"""Real servers replicate values that are too large for a datagram, and catch up on large states."""

import socket
from pathlib import Path
from typing import Any

import hiredis
import pytest
from harness.live.cluster import (
    SHORT_TIMEOUT_SETTINGS,
    UIDS,
    WAIT_SECONDS_MAX,
    LiveCluster,
    running_cluster,
)

from multipaxos.client import Chosen, Refused
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.machines.texts.sizes import VALUE_BYTES_DEFAULT

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

LARGE_VALUE_BYTES = 8 * 2**20
SLOW_SECONDS_MAX = 60.0
VERY_LONG_TIMEOUTS = {
    "retransmit_seconds": 5.0,
    "takeover_seconds": 10.0,
    "lease_seconds": 20.0,
    "renewal_head_start_seconds": 10.0,
    "election_seconds_max": 0.2,
}
"""Deciding a value of LARGE_VALUE_BYTES takes seconds on a busy machine."""
LONG_TIMEOUTS = {
    **SHORT_TIMEOUT_SETTINGS,
    "retransmit_seconds": 2.0,
    "takeover_seconds": 5.0,
    "lease_seconds": 4.0,
    "renewal_head_start_seconds": 2.0,
}
"""Retransmitting a large message before its reply can arrive would only add load."""


def mebibyte_value(letter: str) -> str:
    """Return the largest value that an earlier release accepted by default."""
    return letter * (VALUE_BYTES_DEFAULT - len('""'))


@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_value_of_a_mebibyte_is_read_at_every_server(tmp_path: Path, *, master: bool) -> None:
    with running_cluster(tmp_path, master=master, settings=LONG_TIMEOUTS) as cluster:
        for uid in UIDS:
            cluster.propose(uid, mebibyte_value(uid))

            assert {cluster.get(reader) for reader in UIDS} == {mebibyte_value(uid)}
        assert all(
            not set(cluster.status(uid)["refused_by_reason"]) & {"unsendable", "malformed"}
            for uid in UIDS
        )


@pytest.mark.parametrize("keeps_state", [True, False], ids=["down", "without memory"])
def test_server_that_missed_large_values_catches_up(tmp_path: Path, *, keeps_state: bool) -> None:
    with running_cluster(tmp_path, master=False, settings=LONG_TIMEOUTS) as cluster:
        cluster.propose("A", "before")
        cluster.kill("C")
        if not keeps_state:
            for path in cluster.state_directory.glob("C*"):
                path.unlink()
        for letter in "xyz":
            last = cluster.propose("A", mebibyte_value(letter))

        cluster.start("C")
        cluster.wait_for_status("C", lambda status: status.get("link", 0) >= last.link)

        assert cluster.status("C")["value"] == mebibyte_value("z")
        assert cluster.get("C") == mebibyte_value("z")


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_a_configured_limit_allows_a_value_of_many_megabytes(
    tmp_path: Path, *, master: bool
) -> None:
    cluster = LiveCluster(tmp_path, master=master, settings=VERY_LONG_TIMEOUTS)
    with cluster.config_path.open("a") as config:
        config.write(f"[limits]\nvalue_bytes_max = {LARGE_VALUE_BYTES}\n")
    value = "x" * LARGE_VALUE_BYTES
    try:
        cluster.start(*UIDS, options=["--quiet"])
        with cluster.client("A") as client:
            outcome = client.propose(value, timeout_seconds=SLOW_SECONDS_MAX)
            assert isinstance(outcome, Chosen), outcome
            refused = client.propose(value + "x", timeout_seconds=SLOW_SECONDS_MAX)
            assert isinstance(refused, Refused)
            assert "raise limits.value_bytes_max" in refused.reason
        for uid in UIDS:
            with cluster.client(uid) as client:
                read = client.get(timeout_seconds=SLOW_SECONDS_MAX)
                assert isinstance(read, Chosen), read
                assert read.result == value
        cluster.propose("B", "small")
        assert {cluster.get(uid) for uid in UIDS} == {"small"}
    finally:
        cluster.close()


def test_a_server_that_lost_a_large_state_fetches_a_chunked_snapshot(tmp_path: Path) -> None:
    """A and B are restarted too, so that C can catch up only from a snapshot."""
    keys = [f"key-{number}" for number in range(4_000)]
    server_options = [
        "--state-machine",
        "dictionary",
        "--quiet",
    ]  # Use the key-value state machine.
    cluster = LiveCluster(tmp_path, master=True, settings=LONG_TIMEOUTS)
    try:
        cluster.start(*UIDS, options=server_options)
        cluster.wait_until_serving(*UIDS)
        for offset in range(0, len(keys), 500):
            pairs = [text for key in keys[offset : offset + 500] for text in (key, key * 100)]
            assert redis_command(cluster, "A", "MSET", *pairs) is not None
        cluster.kill(*UIDS)
        for path in cluster.state_directory.glob("C*"):
            path.unlink()
        cluster.start("A", "B", options=server_options)
        assert redis_command(cluster, "A", "SET", "one", "more") is not None
        trace = tmp_path / "C.jsonl"

        cluster.start("C", options=[*server_options, "--trace", str(trace)])
        assert redis_command(cluster, "C", "DBSIZE") == len(keys) + 1
        cluster.wait_for_status("C", lambda status: status.get("link", 0) > 0)
        has_caught_up = wait_until(
            lambda: '"kind": "caught up"' in trace.read_text(), seconds=WAIT_SECONDS_MAX
        )

        assert has_caught_up
        assert trace.read_text().count('"type": "SnapshotPart"') > 2
        assert redis_command(cluster, "C", "GET", keys[-1]) == keys[-1].encode().decode() * 100
    finally:
        cluster.close()


def test_server_that_was_down_catches_up_with_a_state_of_many_megabytes(tmp_path: Path) -> None:
    keys = [f"key-{number}" for number in range(10)]
    server_options = ["--state-machine", "dictionary", "--quiet"]
    cluster = LiveCluster(tmp_path, master=False, settings=LONG_TIMEOUTS)
    try:
        cluster.start(*UIDS, options=server_options)
        cluster.wait_until_serving(*UIDS)
        for key in keys[:2]:
            assert redis_command(cluster, "B", "SET", key, "before") is not None
        cluster.kill("C")
        for key in keys:
            assert redis_command(cluster, "A", "SET", key, mebibyte_value(key[-1])) is not None
        last = cluster.status("A")["link"]

        cluster.start("C", options=server_options)
        cluster.wait_for_status("C", lambda status: status.get("link", 0) >= last)
        cluster.kill("A")
        values = [redis_command(cluster, "C", "GET", key) for key in keys]

        assert values == [mebibyte_value(key[-1]) for key in keys]
    finally:
        cluster.close()


def redis_command(cluster: LiveCluster, uid: str, *request: str) -> Any:
    address = cluster.config.servers[uid].client
    reader = hiredis.Reader(encoding="utf-8")
    with socket.create_connection(
        (address.host, address.port), timeout=WAIT_SECONDS_MAX
    ) as connection:
        connection.sendall(hiredis.pack_command(request))  # type: ignore[arg-type]
        while (reply := reader.gets()) is False:
            chunk = connection.recv(2**16)
            assert chunk, "the connection was closed"
            reader.feed(chunk)
    assert not isinstance(reply, hiredis.ReplyError), reply
    return reply
