"""The cache's calls ``ttl``, ``delete_pattern`` and ``lock``."""

import pytest

pytestmark = pytest.mark.live

ALIASES = """
MULTIPAXOS_CACHE_MIB = 0.1
CACHES["pages"] = CACHES["default"] | {"LOCATION": "pa*"}
CACHES["odd"] = CACHES["default"] | {"KEY_PREFIX": "[s]h*p\\\\"}
"""


def test_ttl_tells_a_missing_key_from_one_that_never_expires(project):
    project.run_script("""
cache.set("hour", 1, 3600)
cache.set("ever", 1, None, version=2)
assert 3000 < cache.ttl("hour") <= 3600
assert (cache.ttl("ever", version=2), cache.ttl("ever")) == (None, 0)
with raises(TypeError, "client"):
    cache.ttl("hour", client=object())
""")


def test_delete_pattern_deletes_the_matches_and_long_keys_of_its_alias_and_version(project):
    project.configure(ALIASES)

    project.run_script("""
cache_requests.KEYS_PER_SCAN = 2
keys = ["user:1", "user:22", "user:é", "other", "x" * 300]
for alias in caches:
    caches[alias].set_many(dict.fromkeys(keys, 1))
    caches[alias].set("user:1", 1, version=2)

for alias in caches:
    assert [*caches[alias].get_many(keys)] == keys
    assert caches[alias].delete_pattern("user:*", itersize=10) == 3
    assert [*caches[alias].get_many(keys)] == ["other"]
    assert caches[alias].delete_pattern("us?r:[12]", version=2) == 1
with raises(ValueError, "cannot reach the prefix"):
    cache.delete_pattern("*", prefix="*")
""")


def test_a_lock_excludes_others_and_raises_the_errors_of_redis_py(project):
    project.configure(ALIASES)

    project.run_script("""
from concurrent.futures import ThreadPoolExecutor
from redis.exceptions import LockError
with cache.lock("report#token") as lock:
    assert store.exists("django-lock///:1:report%23token")
    assert lock.locked() and not lock.acquire(blocking=False)
    assert not cache.lock("report#token").acquire(blocking_timeout=0.2)
    with raises(LockError, "could not be acquired"), cache.lock("report#token", blocking=False):
        pass
    with caches["pages"].lock("report#token"), cache.lock("report#token", version=2):
        pass
    for number in range(50):
        cache.set(number, "x" * 20_000)
    cache.delete_pattern("*")
    cache.clear()
    assert lock.locked()
with raises(LockError, "was not acquired"):
    lock.release()

lock = cache.lock("report", thread_local=False)
assert lock.acquire()
ThreadPoolExecutor().submit(lock.release).result()
assert not lock.locked()

def count(_):
    with lock:
        store.set("count", str(int(store.get("count") or 0) + 1))
lock = cache.lock("count", sleep=0.01)
[*ThreadPoolExecutor(4).map(count, range(20))]
assert store.get("count") == "20"

with raises(ValueError, "at least 0.1 seconds"):
    cache.lock("report", timeout=0.001)
with raises(TypeError, "token"):
    lock.acquire(token="mine")
""")


def test_a_lock_with_a_timeout_ends_while_one_without_is_renewed(project):
    printed = project.run_script("""
from redis.exceptions import LockNotOwnedError
assert cache.lock("renewed").acquire()
key = "django-lock///:1:renewed"
wait_until(lambda: store.call("TTL", key) < 26)
wait_until(lambda: store.call("TTL", key) > 26)
timed = cache.lock("timed", timeout=1)
with raises(LockNotOwnedError, "has timed out"), timed:
    assert cache.lock("timed").acquire()
assert timed.locked() and cache.lock("renewed").locked()
""")

    assert "is lost" not in printed


def test_only_a_lock_with_a_timeout_outlasts_its_process(project):
    project.run_script("cache.lock('hourly', timeout=3600).acquire(); cache.lock('a').acquire()")

    project.run_script("""
seconds_left = [store.call("TTL", f"django-lock///:1:{name}") for name in ("a", "hourly")]
assert seconds_left[0] <= 30 < seconds_left[1]
""")


def test_a_release_raises_in_an_outage_and_is_finished_afterwards(project):
    project.run_script("""
lock = cache.lock("a", timeout=3600)
assert lock.acquire()
with outage(), raises(ClientError, "."):
    lock.release()
wait_until(lambda: not lock.locked())
""")


def test_a_lock_needs_no_redis_py(project):
    project.run_script("""
import sys
del sys.modules["multipaxos.django.cache_lock"]
sys.modules["redis"] = sys.modules["redis.exceptions"] = None
with cache.lock("a"), raises(ValueError, "could not be acquired"), cache.lock("a", blocking=False):
    pass
""")
