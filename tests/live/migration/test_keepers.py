"""``multipaxos migrate`` from a cluster that also stores a Valkey."""

import re
from collections.abc import Iterator
from typing import Any

import pytest
from harness.live.keepers import KeeperProcess
from tests.live.migration.servers import (
    PYTEST_MARKS,
    database_client,
    migrate,
    url_of,
)
from tests.live.migration.test_stale_or_partial_copies import run_after_first_comparison

from multipaxos.testing import temporary_store
from multipaxos.valkey.stored_format import LogHead, encode_head

pytestmark = PYTEST_MARKS


@pytest.fixture
def valkey(cluster: Any) -> Iterator[Any]:
    """Yield a client of a Valkey that *cluster* stores."""
    keeper = KeeperProcess(["--via", url_of(cluster)])
    keeper.start()
    try:
        keeper.wait_until_ready()
        with keeper.client() as client:
            yield client
    finally:
        keeper.close()


@pytest.mark.sampled(every=6)
@pytest.mark.parametrize("database", [0, 1])
@pytest.mark.parametrize("written_key", [None, "orders", "new"])
def test_only_a_programs_write_fails_a_copy_into_the_clusters_own_valkey(
    database: int,
    written_key: str | None,
    cluster: Any,
    valkey: Any,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    source = database_client(cluster, database)
    source.set("orders", 1)

    def write() -> None:
        database_client(valkey, 2).incr("logged")  # The keeper appends to its log.
        if written_key:
            source.incr(written_key)

    run_after_first_comparison(monkeypatch, write)

    migration = migrate(f"{url_of(cluster)}/{database}", f"{url_of(valkey)}/{database}")

    assert migration.exit_code == (1 if written_key else 0), migration.output
    blames_writer = re.search("programs that write|program still writes", migration.output)
    assert bool(blames_writer) == bool(written_key)
    assert database_client(valkey, database).keys() == [b"orders"]


def test_a_stored_valkey_is_copied_only_to_a_cluster(cluster: Any, redis: Any) -> None:
    stored = {"valkey/shop/head": encode_head(LogHead()), "valkey/shop/log/0": "writes"}
    lookalikes = {"valkey/notes/head": "a", "valkey/notes/log/0": "b", "valkey/shop/owner": "c"}
    cluster.mset(stored | lookalikes)

    to_redis = migrate(cluster, redis)
    with temporary_store() as other:
        to_cluster = migrate(cluster, f"redis://{other.addresses[0]}")

    assert (to_redis.exit_code, {*map(bytes.decode, redis.keys())}) == (0, {*lookalikes})
    assert "the Valkey shop" in to_redis.output
    assert (to_cluster.exit_code, "has all 5 keys" in to_cluster.output) == (0, True)
