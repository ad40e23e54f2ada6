"""
Tests the replies to Lua scripts whose link a server skips by catching up from a snapshot.

The server then looks up each reply in the snapshot's client sessions, which keep only short
replies.
"""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.machines.requests import PIPELINED_RESULTS_MAX, POPPED_RESULT_BYTES_MAX
from multipaxos.machines.texts.sizes import RESULT_LOST

SHORT_REPLY_EVAL = ["EVAL", "return redis.call('incr', 'n')", 0]
# This reply exceeds the size up to which a session caches a result.
LONG_REPLY_EVAL = [
    "EVAL",
    f"redis.call('incr', 'n') return ('x'):rep({POPPED_RESULT_BYTES_MAX})",
    0,
]
RESULT_LOST_REPLY = f"-UNKNOWN {RESULT_LOST}"
MANY_REPLIES = PIPELINED_RESULTS_MAX - 1
"""With this many more replies, a session keeps no part of a long result."""


def replies_after_skipped_link(
    cluster: Cluster, *pipelines: Sequence[Sequence[object]]
) -> list[Any]:
    """Have a client send each pipeline to a follower, which then skips their link."""
    cluster.run(0.1)  # Until it knows the master, it forwards nothing.
    uid = cluster.followers[0]
    clients = [cluster.connect(uid) for _ in pipelines]
    for client, commands in zip(clients, pipelines, strict=True):
        client.send(*commands)
    cluster.force_snapshot_catch_up(uid)
    cluster.run_until(
        lambda: all(client.connection.submitter.pending is None for client in clients)
    )
    return [reply for client in clients for reply in client.read()]


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "pipelines, replies, count",
    [
        ([[LONG_REPLY_EVAL]], [RESULT_LOST_REPLY], 1),
        ([[SHORT_REPLY_EVAL, LONG_REPLY_EVAL, SHORT_REPLY_EVAL]], [1, RESULT_LOST_REPLY, 3], 3),
        ([[SHORT_REPLY_EVAL], [LONG_REPLY_EVAL], [SHORT_REPLY_EVAL]], [1, RESULT_LOST_REPLY, 3], 3),
        (
            [[["MULTI"], SHORT_REPLY_EVAL, LONG_REPLY_EVAL, ["EXEC"]]],
            ["OK", "QUEUED", "QUEUED", [1, RESULT_LOST_REPLY]],
            2,
        ),
        (
            [[LONG_REPLY_EVAL, *[SHORT_REPLY_EVAL] * MANY_REPLIES]],
            [RESULT_LOST_REPLY] * (MANY_REPLIES + 1),
            MANY_REPLIES + 1,
        ),
        (
            [[LONG_REPLY_EVAL], [SHORT_REPLY_EVAL] * MANY_REPLIES],
            [RESULT_LOST_REPLY] * (MANY_REPLIES + 1),
            MANY_REPLIES + 1,
        ),
    ],
    ids=["alone", "pipeline", "clients", "transaction", "long pipeline", "many"],
)
def test_a_script_whose_reply_is_lost_runs_once(
    cluster: Cluster, pipelines: list[Any], replies: list[Any], count: int
) -> None:
    """The client gets UNKNOWN, because any other error would invite a retry."""
    actual = replies_after_skipped_link(cluster, *pipelines)

    assert cluster.connect().ask("GET", "n") == str(count)
    assert actual == replies


def test_a_script_whose_list_of_writes_is_lost_is_in_the_audit_log_with_its_keys(
    tmp_path: Path,
) -> None:
    cluster = Cluster(audit_file=tmp_path / "audit")
    script = "for i = 1, 200 do redis.call('incr', KEYS[1] .. ('x'):rep(100)) end return 7"

    replies = replies_after_skipped_link(cluster, [["EVAL", script, 1, "k"]])

    line = json.loads((tmp_path / "audit").read_text())
    assert (replies, line["command"], line["keys"]) == ([7], "EVAL", ["k"])
