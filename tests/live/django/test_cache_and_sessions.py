"""The cache and the sessions, against a real server."""

import pytest

pytestmark = pytest.mark.live

SMALL_CACHES = """
MULTIPAXOS_CACHE_MIB = 1
CACHES["pages"] = CACHES["default"] | {"LOCATION": "pa*"}
CACHES["prefixed"] = CACHES["default"] | {"KEY_PREFIX": "shop"}
"""


def test_values_counters_and_timeouts_work_without_a_proxy(project):
    project.run_script("""
values = {"none": None, "true": True, "huge": 2**70, "bytes": b"\\xff", "k" * 9000: -1, "é": "🙂"}
assert cache.set_many(values) == []
assert repr(cache.get_many([*values, "missing"])) == repr(values)
assert (cache.add("n", 0), cache.add("n", 9), cache.get_or_set("n", 9)) == (True, False, 0)

async def count():
    await asyncio.gather(*(cache.aincr("n") for _ in range(20)))
asyncio.run(count())
assert cache.decr("n") == 19
with raises(ValueError, "not found"):
    cache.incr("missing")
with raises(TypeError, "concatenate"):
    cache.incr("é")

assert [cache.touch(key, None) for key in ("n", "n", "missing")] == [True, False, False]
assert cache.touch("n", 0.01)
wait_until(lambda: "n" not in cache)
cache.set("true", 1, timeout=0)
assert (cache.delete("true"), cache.delete("none")) == (False, True)
sessions.SessionStore().create()
""")

    assert not (project.machine.folder / ".multipaxos/proxy.lock").exists()


def test_the_cache_evicts_and_clears_only_its_own_keys(project):
    project.configure(SMALL_CACHES)

    printed = project.run_script("""
from multipaxos.django.cache import eviction as cache_eviction
import random
cache_eviction._random = random.Random(1)
database = open_database(15, 100)
database.set_many({f"own/{n}": "kept" for n in range(100)})
for n in range(400):
    cache.set(f"page{n}", "x" * 10_000)
assert 2**19 < store.status()["database_bytes"]["15"] < 1.1 * 2**20

cache.clear()
for alias in caches:
    caches[alias].set("key", alias)
cache.clear()
assert [caches[alias].get("key") for alias in caches] == [None, "pages", "prefixed"]
assert len(database.keys("own/*")) == 100

assert caches["pages"].set_many({"key": "x" * 2**20}) == ["key"]
assert "key" not in caches["pages"]
with raises(ValueError, "a quarter of MULTIPAXOS_CACHE_MIB"):
    cache.add("key", "x" * 2**20)
""")

    assert "the cache has dropped a set: its" in printed


@pytest.mark.release
def test_eviction_spares_small_added_entries_up_to_half_of_the_cache(project):
    project.configure(SMALL_CACHES)

    printed = project.run_script("""
import random
cache_eviction._random = random.Random(1)
size = lambda: store.status()["database_bytes"].get("15", 0)

def write_pages():
    for n in range(60):
        cache.set_many({f"page{n}.{part}": "x" * 10_000 for part in range(10)})

locks = [f"lock{n}" for n in range(50)]
assert all(cache.add(key, key if n % 2 else n, 3600) for n, key in enumerate(locks))
assert cache.touch("lock0", 7200)
assert cache_store.call("TTL", cache_requests.marker_of(cache._name("lock0", None))) > 3600
others = [f"{kind}{n}" for kind in ("large", "forever", "grown", "computed") for n in range(10)]
for n in range(10):
    cache.add(f"large{n}", "x" * 2000, 3600)
    cache.add(f"forever{n}", 1, None)
    cache.add(f"grown{n}", 1, 3600)
    cache.set(f"grown{n}", "x" * 2000, 3600)
    cache.get_or_set(f"computed{n}", 1, 3600)
while cache.get_many(others):
    write_pages()
assert len(cache.get_many(locks)) == 50
cache.clear()
assert size() == 0

print("now too many")
for n in range(800):
    cache.add(n, "x" * 1000, 3600)
assert size() < 1.1 * 2**20
""")

    before, _, after = printed.partition("now too many")
    assert "evicted even if they serve as locks" in after
    assert "evicted even if" not in before


@pytest.mark.release
def test_eviction_spares_locks_where_earlier_rounds_have_left_nothing_else(project):
    project.configure(SMALL_CACHES)

    project.run_script("""
from unittest.mock import Mock
cache_eviction._random = Mock(random=lambda: 0, getrandbits=lambda _: 0)
locks = [f"lock{n}" for n in range(50)]
assert all(cache.add(key, 1, 3600) for key in locks)
cache.set_many(dict.fromkeys(range(8000), 1))
assert len(cache.get_many(locks)) == 50
""")


def test_eviction_leaves_an_entry_that_becomes_a_lock_during_the_round(project):
    project.run_script("""
delete = cache_eviction._delete_unless_added

def add_first(*victims):
    cache.delete("a")
    assert cache.add("a", 1, 3600)
    delete(*victims)

cache_eviction._delete_unless_added = add_first
for _ in ("without a marker", "with a marker"):
    cache.set("a", "x" * 2000)
    cache_eviction._evict_from([cache._name("a", None)], 2**20)
    assert cache.get("a") == 1
""")


def test_an_atomic_function_may_not_add_or_count(project):
    project.run_script("""
cache.set("n", 1)
for call in (lambda: cache.add("a", 1), lambda: cache.incr("n"), lambda: cache.decr("n")):
    with raises(TypeError, "would repeat cache"):
        store.atomic(call)()
assert store.atomic(lambda: cache.get_or_set("b", 2))() == 2
assert cache.get_many("abn") == dict(b=2, n=1)
""")


@pytest.mark.release
def test_a_set_that_the_quota_refuses_leaves_no_old_value(project):
    project.run_script("""
cache.set_many({"a": "old", "b": "old", "c": "old"})
store.set_rule("quota_mib", 1)
cache.set("a", "x" * 2**21, timeout=None)
assert cache.set_many({"small": 1, "b": "x" * 2**21}, timeout=None)
assert cache.get_many("abc") == {"c": "old"}
""")


def test_a_session_is_gone_after_its_date_or_a_logout(project):
    project.run_script("""
import time_machine
from django.contrib.sessions.backends.base import UpdateError
session = sessions.SessionStore()
session["who"] = "Ada"
session.save()
with time_machine.travel(time.time() + 15 * 86400):
    assert "who" not in sessions.SessionStore(session.session_key)
sessions.SessionStore(session.session_key).flush()
with raises(UpdateError, "^$"):
    session.save()
for cookie in ("x" * 9000, "\\udcff" * 32):
    assert sessions.SessionStore(cookie).load() == {}
""")


def test_the_stored_forms_of_release_0_13_are_read(project):
    project.configure("SECRET_KEY = 'fixed'")

    project.run_script("""
signed = "eyJ3aG8iOiJBZGEifQ:1xkDht:GFJPfE6oviFmInitdjm0KNfd6NjifP-vcmYiVUd3YSg"
open_database(14, 100).set("django-session/abcdefgh", "9999999999.000 " + signed)
open_database(15, 100).set("django-cache///:1:n", "7")
assert (sessions.SessionStore("abcdefgh")["who"], cache.get("n")) == ("Ada", 7)
""")


def test_a_large_value_may_take_longer_than_a_small_one(project):
    project.run_script("""
from multipaxos import UnknownOutcomeError
execute = cache_store.execute

def execute_slowly(*command, timeout_seconds=None):
    if command[0] == "SET" and timeout_seconds is None:
        raise UnknownOutcomeError("no answer in time")
    return execute(*command, timeout_seconds=timeout_seconds)

cache_store.execute = execute_slowly
cache.set("page", "x" * 2**21)
assert len(cache.get("page")) == 2**21
""")
