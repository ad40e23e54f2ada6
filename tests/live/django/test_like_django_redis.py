"""The cache's results and timeouts, and its calls ``ttl``, ``delete_pattern`` and ``lock``."""

import pytest

pytestmark = pytest.mark.live

ALIASES = """
MULTIPAXOS_CACHE_MIB = 0.1
CACHES["pages"] = CACHES["default"] | {"LOCATION": "pa*"}
CACHES["odd"] = CACHES["default"] | {"KEY_PREFIX": "[s]h*p\\\\"}
"""


def test_calls_return_what_django_redis_returns_and_keep_timeouts(project):
    project.run_script("""
assert (cache.set("a", 1), cache.set("a", 1, 0), cache.set("a", 1, 0)) == (True, True, False)
assert cache.set_many(dict(half=0.5, huge=2**63 - 1, n=1), 3600) == []
assert (cache.incr("half"), cache.incr("huge"), cache.decr("n", 0.5)) == (1.5, 2**63, 0.5)
assert (cache.incr_version("n"), asyncio.run(cache.aincr_version("n", version=2))) == (2, 3)
assert min(cache.ttl("half"), cache.ttl("huge"), cache.ttl("n", version=3)) > 3000
assert (cache.delete_many(["half", "huge", "n"]), cache.delete_many([])) == (2, None)
with raises(ValueError, "^Key not found$"):
    cache.incr_version("n")
""")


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
from multipaxos.objects import listings

cache_requests.KEYS_PER_DELETE = listings.KEYS_PER_BATCH = 2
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


def test_only_its_owner_extends_or_releases_a_lock(project):
    project.run_script("""
from concurrent.futures import ThreadPoolExecutor
from redis.exceptions import LockError, LockNotOwnedError
key = "django-lock///:1:a"
lock = cache.lock("a", timeout=1000)
assert not lock.owned() and lock.acquire() and lock.owned()
assert lock.extend(2000) and 2500 < store.call("TTL", key) <= 3000
assert lock.extend(2000, replace_ttl=True) and 1500 < store.call("TTL", key) <= 2000
assert lock.reacquire() and 500 < store.call("TTL", key) <= 1000

calls = lock.reacquire, lambda: lock.extend(1), lock.release
with ThreadPoolExecutor() as other_thread:
    assert not other_thread.submit(lock.owned).result()
    for call in calls:
        with raises(LockError, "was not acquired"):
            other_thread.submit(call).result()

store.delete(key)  # As an operator frees the lock of a dead worker.
with cache.lock("a") as rival:
    assert not lock.owned()
    for call in calls:
        with raises(LockNotOwnedError, "was lost"):
            call()
    with raises(LockError, "without a timeout"):
        rival.extend(1)
    assert rival.owned()
""")


def test_an_extended_lock_can_be_released_after_its_first_timeout(project):
    printed = project.run_script("""
from redis.exceptions import LockNotOwnedError
lock = cache.lock("a", timeout=1)
while lock.acquire():
    with contextlib.suppress(LockNotOwnedError):  # The machine may be too busy.
        lock.extend(3600)
        break
cache.set("later", 1, timeout=1.5)
wait_until(lambda: "later" not in cache)
assert lock.owned()
lock.release()
assert not lock.locked()
""")

    assert "django-lock" not in printed


@pytest.mark.release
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


@pytest.mark.release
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
del sys.modules["multipaxos.django.cache.lock"]
sys.modules["redis"] = sys.modules["redis.exceptions"] = None
with cache.lock("a"), raises(ValueError, "could not be acquired"), cache.lock("a", blocking=False):
    pass
""")
