"""What the cache and the sessions do while the cluster does not answer, and afterwards."""

import pytest

pytestmark = pytest.mark.live

CALLS = """
key = "secret-key"
calls = dict(
    get=lambda: cache.get(key, "default"),
    get_many=lambda: cache.get_many([key]),
    get_or_set=lambda: cache.get_or_set(key, "default"),
    has_key=lambda: cache.has_key(key),
    ttl=lambda: cache.ttl(key),
    set=lambda: cache.set(key, 2),
    set_large=lambda: cache.set(key, "x" * 2**20),
    set_many=lambda: cache.set_many({key: 2}),
    add=lambda: cache.add(key, 2),
    incr=lambda: cache.incr(key),
    decr=lambda: cache.decr(key),
    incr_version=lambda: cache.incr_version(key),
    touch=lambda: cache.touch(key),
    delete=lambda: cache.delete(key),
    delete_many=lambda: cache.delete_many([key]),
    delete_pattern=lambda: cache.delete_pattern(key),
    clear=cache.clear,
)
lock_calls = cache.lock(key).acquire, cache.lock(key).locked
"""


@pytest.mark.release
def test_each_call_of_the_cache_raises_in_an_outage_and_names_no_key(project):
    printed = project.run_script(f"""{CALLS}
outage_module.OUTAGE_SECONDS = 1000
with outage():
    for call in (*calls.values(), *lock_calls):
        with raises(ClientError, ".") as raised:
            call()
        print(raised.exception)
""")

    assert "secret-key" not in printed


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "setting",
    [
        'CACHES["default"]["OPTIONS"] = {"IGNORE_EXCEPTIONS": True}',
        "DJANGO_REDIS_IGNORE_EXCEPTIONS = True",
    ],
)
def test_with_ignore_exceptions_reads_miss_and_old_values_survive(project, setting):
    project.configure(setting)

    printed = project.run_script(f"""{CALLS}
from django.core import checks
assert checks.run_checks() == []
cache.set(key, 1)
outage_module.OUTAGE_SECONDS = 0.2
with outage():
    results = {{name: call() for name, call in calls.items()}}
    for call in lock_calls:
        with raises(ClientError, "."):
            call()
assert results == dict.fromkeys(calls) | dict(get="default", get_or_set="default", get_many=dict())
assert cache.get(key) == 1
""")

    assert "the cache ignores an exception" in printed
    assert "secret-key" not in printed


def test_a_set_that_a_busy_cluster_refuses_raises(project):
    project.run_script("""
from multipaxos.chain.outcomes import OVERLOADED
cache.set("a", "old")
execute = cache_store.execute
cache_store.execute = lambda *command, **options: (
    OVERLOADED if command[0] == "SET" else execute(*command, **options)
)
with raises(ClientError, "busy"):
    cache.set("a", "new")
""")


def test_a_visitor_keeps_the_session_through_an_outage(project):
    project.configure("ALLOWED_HOSTS = ['*']; MULTIPAXOS_WEB_SCHEDULES = False")
    project.append(
        "hall/urls.py", "urlpatterns += [path('me', lambda r: JsonResponse({**r.session}))]"
    )

    project.run_script("""
from django.test import Client
client = Client(raise_request_exception=False)
session = client.session
session["who"] = "Ada"
session.save()
assert store.exists("multipaxos/database-14:multipaxos-claim")
with outage():
    response = client.get("/me")
    assert (response.status_code, len(response.cookies)) == (500, 0)
assert client.get("/me").json() == dict(who="Ada")
""")


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "first_call",
    [
        "cache.get('a')",
        "cache.add('a', 1)",
        "sessions.SessionStore('abcdefgh').load()",
        "store.get('a', timeout_seconds=0.2)",
    ],
)
def test_once_any_call_has_found_an_outage_no_request_waits(project, first_call):
    project.run_script(f"""{CALLS}
session = sessions.SessionStore()
session["who"] = "Ada"
session.save()
with outage():
    outage_module.OUTAGE_SECONDS = 0.2
    with contextlib.suppress(ClientError):
        {first_call}
    # A call that waited now would never end.
    set_timeouts(1000)
    for call in (
        *calls.values(), *lock_calls,
        session.load, session.save, session.delete, sessions.SessionStore().create,
    ):
        with raises(ClientError, "the cluster has not answered for"):
            call()
    with raises(ClientError, "^(?!the cluster has not answered for)"):
        store.get("a", timeout_seconds=0.2)
assert session.load() == dict(who="Ada")
assert cache.add("b", 1)
""")


def test_a_short_stall_after_a_timeout_is_waited_for(project):
    project.run_script("""
import threading
outage_module.OUTAGE_SECONDS = 1000
session = sessions.SessionStore()
session["who"] = "Ada"
session.save()
with outage():
    with raises(ClientError, "."):
        cache.get("a")
    set_timeouts(100)
    threading.Timer(0.2, signal_server, [signal.SIGCONT]).start()
    assert session.load() == dict(who="Ada")
""")


def test_a_timeout_is_no_outage_if_another_call_was_answered_meanwhile(project):
    project.run_script("""
from multipaxos import Unknown, Store
execute = Store.execute

def time_out_on_writes(self, *command, **options):
    if command[0] != "SET":
        return execute(self, *command, **options)
    cache.get("a")
    return Unknown(reason="too slow")

Store.execute = time_out_on_writes
outage_module.start_daemon = None
with raises(ClientError, "too slow"):
    cache.set("a", 1)
""")


def test_an_outage_ends_even_if_the_process_lacks_threads_or_descriptors(project):
    project.run_script("""
from unittest.mock import patch
with patch.object(outage_module, "start_daemon", side_effect=RuntimeError):
    outages._answered_at = -1e9
    outages.record_timeout(1000, "no answer")
assert cache.add("a", 1)

with patch.object(outages, "_probe", side_effect=[OSError] * 2 + [None] * 2):
    outages._answered_at = -1e9
    outages.record_timeout(1000, "no answer")
    wait_until(lambda: not outages._silence)
assert cache.add("b", 1)
""")
