"""Listings, counts and pages from a real server's index, through the real client."""

from collections import Counter
from functools import partial
from hashlib import sha256
from random import Random

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.store import connect_store
from tests.runtime.test_slow_disks import slow_down_disks

from multipaxos import RefusedError, ReplicatedDict
from multipaxos.client.multiplexing.coalescing import pack_batch
from multipaxos.machines.declaring.declarations import run_to_completion
from multipaxos.machines.keyspace import sorted_set
from multipaxos.machines.keyspace.working_copy import WorkingCopy
from multipaxos.machines.pipelines import expect_result, pack_conditional_transaction
from multipaxos.machines.texts import BASE64_PREFIX
from multipaxos.objects import listings
from multipaxos.objects.atomic.requests import reservation_key
from multipaxos.recipes import Election, Party
from multipaxos.recipes.queueing.inspection import find_queues
from multipaxos.runtime.node.requests import key_orders
from multipaxos.runtime.node.requests.costly_reads import CostlyReads
from multipaxos.runtime.serving.backups import backup_chunks
from multipaxos.runtime.storage.backup_file import trailer_line
from multipaxos.strategies.expiry import removal

PREFIXES = ("d/", "é/", "*[\\/", BASE64_PREFIX)
PIECES = ("", "a", "b", "\0", "/", "é", "\uffff", "😀", "\udcc3", "\udcff", "\U0010ffff")
"""A lone surrogate stands for a byte that is not UTF-8."""


def as_bytes(key):
    return key.encode(errors="surrogateescape")


@pytest.fixture
def counts(monkeypatch):
    """How many keys the servers have visited, and how many indexes they have built."""
    counts = Counter()
    raw_value = WorkingCopy.raw_value
    build = key_orders.KeyOrders._build  # noqa: SLF001

    def counting_raw_value(keyspace, key):
        counts["visits"] += 1
        return raw_value(keyspace, key)

    def counting_build(*arguments):
        counts["builds"] += 1
        return build(*arguments)

    as_latin1 = key_orders.Keyspace.as_latin1

    def counting_as_latin1(keyspace, keys):
        counts["visits"] += len(keys)
        return as_latin1(keyspace, keys)

    monkeypatch.setattr(WorkingCopy, "raw_value", counting_raw_value)
    monkeypatch.setattr(key_orders.Keyspace, "as_latin1", counting_as_latin1)
    monkeypatch.setattr(key_orders.KeyOrders, "_build", counting_build)
    return counts


class Play:
    """Changes a cluster and a plain dict alike, and compares their listings."""

    def __init__(self, seed, directory):
        self.rng = Random(seed)
        self.directory = directory
        self.cluster = Cluster(directory / "first", seed=seed)
        self.store = connect_store(self.cluster, 30)
        self.model = {}

    def name(self):
        return "".join(self.rng.choices(PIECES, k=2))

    def key(self):
        return self.rng.choice(PREFIXES) + self.name()

    def write(self):
        items = {self.key(): self.rng.randrange(99) for _ in range(self.rng.choice((1, 9, 40)))}
        self.store.set_many(items)
        self.model |= items

    def delete(self):
        keys = self.rng.sample(sorted(self.model), len(self.model) // 4)
        self.store.delete(*keys)
        self.model = {key: self.model[key] for key in self.model.keys() - keys}

    def rename(self):
        if self.model:
            old, new = self.rng.choice(sorted(self.model)), self.key()
            self.store.call("RENAME", old, new)
            self.model[new] = self.model.pop(old)

    def expire(self):
        """Let keys expire together, so that most are still stored when the listing comes."""
        keys = self.rng.sample(sorted(self.model), len(self.model) // 3)
        self.store.transaction({}, *(("PEXPIRE", key, "1") for key in keys))
        self.cluster.run(0.01)
        self.store.set("tick", 1)
        self.model = {key: self.model[key] for key in self.model.keys() - keys}

    def fail_transaction(self):
        assert self.store.transaction({"missing": "1"}, ("SET", self.key(), "1")) is None

    def add_what_must_not_show(self):
        reservation = reservation_key(self.key())
        self.store.call("SADD", reservation, "1")
        self.store.call("RPUSH", "list", *["x" * 100] * 100)
        self.cluster.connect(self.cluster.master, "SELECT 1").ask("SET", as_bytes(self.key()), "1")

    def flush(self):
        key = self.key()
        database = self.rng.choice("01")
        client = self.cluster.connect(self.cluster.master)
        flush = [("SELECT", database), ("FLUSHDB",), ("SELECT", "0")]
        client.ask_all(["MULTI"], *flush, ("SET", as_bytes(key), "1"), ["EXEC"])
        self.model = (self.model if database == "1" else {}) | {key: 1}

    def catch_up(self):
        follower = self.cluster.followers[0]
        self.cluster.cut_off = {follower}
        self.write()
        self.delete()
        self.cluster.discard_recent_links()
        self.cluster.cut_off = set()
        self.cluster.run(2)

    def restore(self):
        self.cluster.run(1)
        backup = b"".join(backup_chunks(self.cluster.server.replica, chunk_characters=10**6))
        self.cluster.close()
        self.directory /= "restored"
        self.directory.mkdir()
        trailer = trailer_line(sha256(backup).hexdigest())
        (self.directory / "A.backup").write_bytes(backup + trailer)
        self.cluster = Cluster(self.directory)
        self.store = connect_store(self.cluster, 30)

    def compare(self):
        rng = self.rng
        prefix = rng.choice(PREFIXES)
        names = sorted((key for key in self.model if key.startswith(prefix)), key=as_bytes)
        items = [(key.removeprefix(prefix), self.model[key]) for key in names]
        numbers = ReplicatedDict(self.store, prefix, type=int, allow_overlap=True)
        start, after = rng.choice(PIECES), rng.choice((None, self.name()))
        limit, reverse = rng.choice((1, 3, 100)), rng.random() < 0.5
        page = [item for item in items if as_bytes(item[0]).startswith(as_bytes(start))]
        if after is not None:
            lower = [item for item in page if as_bytes(item[0]) < as_bytes(after)]
            higher = [item for item in page if as_bytes(item[0]) > as_bytes(after)]
            page = lower if reverse else higher
        page = page[:: -1 if reverse else 1][:limit]

        def read():
            return len(numbers), [*numbers.page(start, after, limit, reverse).items()]

        assert read() == self.store.atomic(read)() == (len(items), page)
        assert [*numbers.copy().items()] == items
        assert [*numbers] == [key for key, _ in items]
        pattern = listings.prefix_pattern(prefix)
        assert listings.visible_keys(self.store.scan(pattern)) == names
        for uid in self.cluster.followers:
            assert self.cluster.connect(uid).ask("COUNTPREFIX", as_bytes(prefix)) == len(items)


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 12))]
)
def test_listings_and_pages_agree_with_a_sorted_dict(seed, tmp_path, monkeypatch, counts):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))  # The client records the restore there.
    monkeypatch.setattr(sorted_set, "LEAF_ITEMS_MAX", 4)
    monkeypatch.setattr(listings, "KEYS_PER_BATCH", 7)
    monkeypatch.setattr(removal, "REMOVALS_PER_LINK_MAX", 1)
    monkeypatch.setattr(key_orders, "EXPIRED_KEYS_MAX", (1000, 3)[seed % 2])
    play = Play(seed, tmp_path)
    usual = [Play.write, Play.write, Play.delete, Play.rename, Play.expire, Play.fail_transaction]
    rare = [Play.add_what_must_not_show, Play.flush]
    steps = [*usual * 4, *rare * 3, Play.catch_up, Play.restore]
    play.rng.shuffle(steps)

    for step in steps:
        step(play)
        play.compare()

    # Each server builds its index at first, after the restore, and after at most three flushes.
    assert counts["builds"] <= 3 * 5 + 1


@pytest.fixture
def store():
    """A store with 2,000 keys under ``big/`` and ten under ``small/``, and an index."""
    cluster = Cluster()
    store = connect_store(cluster)
    store.set_many({f"big/{number:04}": 1 for number in range(2000)})
    store.set_many({f"small/{number}": 1 for number in range(10)})
    store.keys("small/*")
    cluster.run()
    store.cluster = cluster
    return store


def small(store):
    return ReplicatedDict(store, "small/")


def big(store):
    return ReplicatedDict(store, "big/")


CALLS = {
    "len": lambda store: len(small(store)),
    "len of many": lambda store: len(big(store)),
    "bool": lambda store: bool(big(store)),
    "list": lambda store: list(small(store)),
    "items": lambda store: dict(small(store).items()),
    "page": lambda store: big(store).page(after="1000", limit=10, reverse=True),
    "popitem": lambda store: big(store).popitem(),
    "clear": lambda store: small(store).clear(),
    "atomic": lambda store: store.atomic(lambda: (len(big(store)), big(store).page(limit=5)))(),
    "atomic list": lambda store: store.atomic(lambda: sorted(small(store)))(),
    "keys": lambda store: store.keys("small/[12]"),
    "scan": lambda store: list(store.scan("small/*")),
    "members": lambda store: Party(store, key="party").members(),
    "candidates": lambda store: Election(store, key="election").candidates(),
    "queues": lambda store: find_queues(store, "mails"),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_a_listing_visits_only_what_it_returns(call, counts, store):
    counts.clear()

    call(store)

    assert counts["visits"] < 200


def test_the_search_for_all_queues_visits_each_key_once(counts, store):
    store.call("RPUSH", "mails/#waiting", "item")
    store.set("not a queue: failed", 1)
    counts.clear()

    assert find_queues(store) == ["mails"]
    assert 2000 < counts["visits"] < 2200


def test_deleted_keys_leave_the_index(counts, store):
    store.delete_prefix("big/")
    store.cluster.run()
    counts.clear()

    assert store.keys("big/*") == []
    assert counts == {}


def test_a_flush_of_another_database_keeps_the_index(counts, store):
    store.cluster.connect(store.cluster.master, "SELECT 1", "SET a 1", "FLUSHDB")

    assert store.call("COUNTPREFIX", "big/") == 2000
    assert counts["builds"] == 1


@pytest.mark.parametrize("database", [0, 1])
def test_a_large_write_keeps_the_index(counts, store, monkeypatch, database):
    monkeypatch.setattr(key_orders, "CHUNK_ITEMS", 100)
    client = store.cluster.connect(store.cluster.master, f"SELECT {database}")

    client.ask("MSET", *(word for number in range(1500) for word in (f"big/new {number}", 1)))
    store.cluster.run()
    counts["visits"] = 0

    assert store.call("COUNTPREFIX", "big/") == (2000 if database else 3500)
    assert (counts["builds"], counts["visits"]) == (1, 0)


def test_a_listing_does_not_wait_for_the_index(monkeypatch):
    cluster = Cluster()
    cluster.ask("MSET a/1 1 a/2 2 b 3")
    monkeypatch.setattr(key_orders.KeyOrders, "_start_job", lambda *_: None)

    assert cluster.ask("COUNTPREFIX a/") == 2
    assert cluster.ask("KEYPAGE a/* 1 REV WITHVALUES") == ["a/2", "2"]


def test_a_long_listing_keeps_its_instant_while_the_index_moves_on(store):
    server = store.cluster.servers[store.cluster.master]
    steps = server.incremental_stale_read(("KEYPAGE", "big/*", "5000"))
    next(steps)

    store.delete_prefix("big/1")
    store.set("big/new", 1)
    assert store.call("COUNTPREFIX", "big/") == 1001

    assert run_to_completion(steps).result == tuple(f"big/{number:04}" for number in range(2000))


def test_the_index_keeps_up_while_saves_run_in_the_background(counts, store):
    cluster = store.cluster
    slow_down_disks(cluster)
    server = cluster.servers[cluster.master]
    for number in range(5):
        writer = cluster.connect(cluster.master)
        write = partial(writer.send, ("SET", f"small/new {number}", 1))
        cluster.reactor.callLater(0.15 * number, write)

    def count_and_check():
        outcome = run_to_completion(server.incremental_stale_read(("COUNTPREFIX", "small/")))
        assert outcome.result == len(server.replica.snapshot.value) - 2000
        return outcome.result

    cluster.run_until(lambda: count_and_check() == 15)

    assert counts["builds"] == 1


@pytest.mark.parametrize("read", [("COUNTPREFIX", "a"), ("KEYPAGE", "a*", "1")], ids=" ".join)
def test_no_link_has_a_command_that_the_last_release_lacks(read):
    """Its servers would compute another result, and their states would diverge."""
    cluster = Cluster()
    store = connect_store(cluster)
    write = ("SET", "a", "1")
    client = cluster.connect(cluster.followers[0])

    with pytest.raises(RefusedError, match="cannot be part of a transaction"):
        store.transaction({}, read, write)
    with pytest.raises(RefusedError, match="cannot be part of a transaction"):
        store.call(*pack_conditional_transaction([expect_result(read, 0)], [write]))
    with pytest.raises(RefusedError, match="cannot be part of a transaction"):
        store.call(*pack_batch([read, write]))
    assert "cannot be part of" in client.ask_all(["MULTI"], read, write, ["EXEC"])[-1]
    assert client.ask_all(write, read, write)[1] in (1, ["a"])
    script = f"redis.call('SET', 'b', 1) return redis.call{read!r}"
    assert client.eval(script) in (1, ["a"])

    assert not any(read[0] in str(link) for link in cluster.links["A"])
    assert store.transaction({}, ("SET", "a", read[0])) == [True]


@pytest.mark.parametrize("read", [("COUNTPREFIX", "a"), ("KEYS", "a*")], ids=" ".join)
def test_a_client_waits_for_a_server_that_needs_long_to_scan(read, monkeypatch):
    """Another server would need just as long."""
    cluster = Cluster()
    store = connect_store(cluster)
    store.set("a", 1)
    after_barrier = CostlyReads._run_after_barrier  # noqa: SLF001

    def run_slowly(reads, on_failure, begin):
        return after_barrier(
            reads, on_failure, lambda: cluster.reactor.callLater(4, begin) and None
        )

    monkeypatch.setattr(CostlyReads, "_run_after_barrier", run_slowly)

    assert store.call(*read) in (1, ("a",))
