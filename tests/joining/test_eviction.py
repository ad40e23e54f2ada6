"""Eviction and claims, through a proxy in virtual time."""

import re
from contextlib import nullcontext

import hiredis
import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness

from multipaxos.joining.redis_cache.claims import CLAIM_SECONDS, ClaimedError, DatabaseClaim
from multipaxos.joining.redis_cache.eviction import Evictor
from multipaxos.joining.redis_cache.proxy_connection import ProxyConnector


class Cache:
    """Database 1, which begins with 1,000 keys of 200 bytes."""

    def __init__(self):
        self.cluster = Cluster(uids="A")
        self._proxy = ProxyHarness(self.cluster)
        self.ask = self.cluster.connect().ask
        self.ask("SELECT", 1)
        # A key's size is its name, its value, and 128 bytes of overhead.
        self.ask("MSET", *(argument for n in range(1000) for argument in (f"{n:04}", "x" * 68)))

    def connect(self, edit_info=bytes, **before):
        """Return a pipeline. It calls ``before[NAME]`` before it sends the command NAME."""
        client = self._proxy.connect()
        client.decode = lambda reply: reply

        def pipeline(*commands):
            name = commands[0][0] if commands else ""
            before.get(name, lambda: None)()
            replies = client.ask_all(*commands)
            assert not any(isinstance(reply, hiredis.ReplyError) for reply in replies), replies
            return [edit_info(replies[0])] if name == "INFO" else replies

        return pipeline

    def claim(self, claim):
        proxy = ProxyConnector.__new__(ProxyConnector)
        proxy.connect = lambda: nullcontext(self.connect())
        claim.renew(proxy)

    def evict(self, bytes_max, rounds=20, **options):
        """Return how many keys were reported as evicted."""
        evictor = Evictor(database=1, bytes_max=bytes_max, cursor=3 * 2**30)
        pipeline = self.connect(**options)
        return sum(evictor.evict_some(pipeline) or 0 for _ in range(rounds))


@pytest.fixture
def cache():
    return Cache()


def with_limit(limit):
    return lambda info: re.sub(rb"maxmemory:\d+", b"maxmemory:%d" % limit, info)


@pytest.mark.parametrize(
    "bytes_max, keys_min", [(200_000, 1000), (199_999, 950), (50_000, 225), (1, 0)]
)
def test_eviction_stops_just_below_the_size_limit(cache, bytes_max, keys_min):
    evicted_count = cache.evict(bytes_max)

    assert keys_min <= cache.ask("DBSIZE") <= bytes_max // 200
    assert evicted_count == 1000 - cache.ask("DBSIZE")


@pytest.mark.parametrize("limit, is_emptied", [(300_000, True), (500_000, False)])
def test_a_cache_far_above_its_limit_is_flushed_if_free_space_is_low(
    cache, monkeypatch, limit, is_emptied
):
    """Writers of small keys can outrun SCAN."""
    monkeypatch.setattr("multipaxos.joining.eviction_policy.KEYS_PER_ROUND_MAX", 100)
    monkeypatch.setattr("multipaxos.joining.redis_cache.eviction.KEYS_PER_ROUND_MAX", 100)
    monkeypatch.setattr("multipaxos.joining.redis_cache.eviction.STRING_BYTES_MAX", 1000)

    cache.evict(50_000, edit_info=with_limit(limit))

    assert (cache.ask("DBSIZE") == 0) == is_emptied


def test_a_cache_is_checked_rarely_until_its_size_changes(cache):
    evictor = Evictor(database=1, bytes_max=300_000, cursor=0)
    pipeline = cache.connect()

    def next_pause():
        assert evictor.evict_some(pipeline) is None
        return evictor.pause_seconds

    pauses_at_rest = [next_pause() for _ in range(6)]
    cache.ask("SET", "new", "value")

    assert pauses_at_rest == [0.2, 0.4, 0.8, 1.6, 2.5, 2.5]
    assert next_pause() == 0.2


OVERSIZED_WRITES = {
    "barely": ("SET", "huge", "x" * 200_001),
    "by far": ("SET", "huge", "x" * 2_000_000),
    "two": ("MSET", "huge", "x" * 300_000, "vast", "x" * 300_000),
    "binary": ("SET", "huge", b"\xff" * 160_000),
    "a set": ("SADD", "huge", *range(20_000)),
}


@pytest.mark.parametrize("name", OVERSIZED_WRITES)
def test_a_value_that_is_larger_than_a_full_cache_is_the_only_victim(cache, name):
    cache.ask(*OVERSIZED_WRITES[name])

    cache.evict(200_000)

    assert (cache.ask("EXISTS", "huge", "vast"), cache.ask("DBSIZE")) == (0, 1000)


def test_a_cache_of_ordinary_keys_is_only_sampled(cache):
    """Measuring a key takes longer than writing it."""
    cache.ask("MSET", *(argument for n in range(1000) for argument in (f"{n:04}", "x" * 1000)))
    batches = []

    assert cache.evict(200_000, rounds=1, MEMORY=lambda: batches.append(1)) > 100
    assert len(batches) == 1


def test_nothing_is_evicted_if_another_replica_finds_the_oversized_value_first(cache):
    cache.ask(*OVERSIZED_WRITES["by far"])

    assert cache.evict(200_000, SCAN=lambda: cache.ask("DEL", "huge")) == 0


@pytest.mark.slow
def test_eviction_pauses_until_the_last_renewal_of_a_claim_has_expired(cache):
    claim = DatabaseClaim(1)
    cache.claim(claim)
    cache.cluster.run(100)
    cache.claim(claim)
    cache.cluster.run(CLAIM_SECONDS - 1)

    with pytest.raises(ClaimedError, match=r"process \d+ on .* a database of its own"):
        cache.evict(1)
    cache.cluster.run(30)

    assert cache.evict(1) == 1000


def test_a_claim_on_another_database_does_not_pause_eviction(cache):
    cache.claim(DatabaseClaim(2))

    assert cache.evict(1) == 1000


@pytest.mark.parametrize("limit", [300_000, 500_000], ids=["FLUSHDB", "DEL"])
def test_a_claim_stops_a_round_that_has_begun(cache, monkeypatch, limit):
    """The evicting process may be frozen for any time between its check and its deletion."""
    monkeypatch.setattr("multipaxos.joining.eviction_policy.KEYS_PER_ROUND_MAX", 100)
    monkeypatch.setattr("multipaxos.joining.redis_cache.eviction.KEYS_PER_ROUND_MAX", 100)
    monkeypatch.setattr("multipaxos.joining.redis_cache.eviction.STRING_BYTES_MAX", 1000)

    with pytest.raises(ClaimedError):
        cache.evict(
            50_000, edit_info=with_limit(limit), MULTI=lambda: cache.claim(DatabaseClaim(1))
        )

    assert cache.ask("DBSIZE") == 1000


def test_claims_and_eviction_work_beyond_the_quota(cache):
    cache.ask("SET", "huge", "x" * 2_000_000)
    cache.ask("MULTIPAXOS", "RULES", "SET", 0, "quota_mib", 1)
    assert cache.ask("SET", "more", "x").startswith("-OOM")

    cache.claim(DatabaseClaim(2))

    assert cache.connect()(("DBSIZE",)) == [1]
    assert cache.evict(200_000) == 1


def test_a_process_with_a_longer_name_renews_a_claim_without_needing_space(cache, monkeypatch):
    def used_bytes():
        return re.search(r"database_0_bytes:(\d+)", cache.ask("INFO", "multipaxos"))[1]

    cache.claim(DatabaseClaim(2))
    before = used_bytes()

    monkeypatch.setattr("socket.gethostname", lambda: "long" * 60)
    cache.claim(DatabaseClaim(2))

    assert used_bytes() == before
