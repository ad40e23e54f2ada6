"""WATCH notices a change that was undone. arq's workers claim their jobs in this way."""

from typing import Any

import pytest
from tests.users.server import Client
from tests.waiting.cluster import Cluster

CLAIM = ("MULTI",), ("SET", "claim", "mine"), ("EXEC",)


def worker_at(cluster: Cluster, uid: str, database: str = "0") -> Client:
    """Return a worker that has found a job, which nobody has claimed."""
    worker = cluster.connect(uid)
    worker.ask_all(("SELECT", database), ("ZADD", "queue", "1", "job"), ("WATCH", "claim"))
    assert worker.ask_all(("EXISTS", "claim"), ("ZSCORE", "queue", "job")) == [0, "1"]
    return worker


def claimed_by(worker: Client) -> Any:
    """Return the reply to its transaction."""
    return worker.ask_all(*CLAIM)[-1]


@pytest.mark.parametrize("database", ["0", "3"])
@pytest.mark.parametrize("lag", ["none", "links", "snapshot"])
def test_a_finished_job_is_not_claimed_again(cluster: Cluster, lag: str, database: str) -> None:
    """Not even if the worker's server hears of the other worker only after EXEC was sent."""
    uid = cluster.followers[0]
    worker, other = worker_at(cluster, uid, database), cluster.connect(cluster.master)

    cluster.deaf = set() if lag == "none" else {uid}
    other.ask_all(("SELECT", database), ("SET", "claim", "theirs"))
    other.ask_all(("DEL", "claim"), ("ZREM", "queue", "job"))
    cluster.run()
    if lag == "snapshot":
        cluster.forget_links()
    cluster.deaf.clear()

    assert claimed_by(worker) is None
    assert other.ask("GET", "claim") is None


def test_an_undone_change_fails_only_earlier_watches(cluster: Cluster) -> None:
    """To watch the key a second time does not help, but to begin again does."""
    worker = worker_at(cluster, cluster.master)
    cluster.ask("SET claim theirs")
    cluster.ask("DEL claim")

    worker.ask("WATCH", "claim")
    assert claimed_by(worker) is None
    worker.ask("WATCH", "claim")
    assert claimed_by(worker) == ["OK"]


def test_a_key_that_was_only_read_may_change(cluster: Cluster) -> None:
    """As in Redis. Nor does a write count that leaves the watched key as it is."""
    worker = worker_at(cluster, cluster.followers[0])

    cluster.ask("DEL queue claim")

    assert claimed_by(worker) == ["OK"]
