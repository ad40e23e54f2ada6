"""What the cache and the sessions do while the cluster does not answer, and afterwards."""

import pytest
from tests.live.join_harness import poll_until

pytestmark = pytest.mark.live

OLD_VALUES = "cache.set_many(dict.fromkeys(['a', 'line\\nbreak é%41', 'kept'], 'old'), None)"
DROP_AND_DIE = """
set_timeouts(0.2)
cache.set_many(dict.fromkeys(['a', 'line\\nbreak é%41'], 'new'))
os._exit(0)
"""


@pytest.mark.parametrize("stale_keys_max, survivors", [(100, {"c": "old"}), (1, {})])
def test_an_outage_drops_sets_and_their_keys_are_deleted_later(project, stale_keys_max, survivors):
    printed = project.run_script(f"""
circuit_breaker.STALE_KEYS_MAX = {stale_keys_max}
cache.set_many(dict.fromkeys("abc", "old"))
with outage():
    assert cache.get("a") is None
    # No further call may wait for the cluster.
    circuit_breaker.breaker.store.timeout_seconds = 1000
    cache.set("a", "new")
    assert cache.set_many(dict(b="new")) == ["b"]
    assert (cache.get_or_set("c", "new"), cache.get_many("abc")) == ("new", dict())
    circuit_breaker.TIMEOUT_SECONDS = 0.1
    for call in (lambda key: cache.add(key, 1), cache.incr, cache.delete, cache.touch):
        with raises(ClientError, "."):
            call("c")
assert cache.get_many("abc") == {survivors}
""")

    assert "dropped a set of 'django-cache///:1:a'" in printed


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
    project.run_script(f"""
session = sessions.SessionStore()
session["who"] = "Ada"
session.save()
with outage():
    outage_module.OUTAGE_SECONDS = cache_requests.TIMEOUT_SECONDS = 0.2
    with contextlib.suppress(ClientError):
        {first_call}
    # A call that waited now would never end.
    set_timeouts(1000)
    for module in (cache_eviction, cache_requests, circuit_breaker):
        module.TIMEOUT_SECONDS = 1000
    cache_lock._store.timeout_seconds = 1000
    for call in (
        lambda: cache.add("a", 1), lambda: cache.incr("a"), lambda: cache.touch("a"),
        lambda: cache.delete("a"), lambda: cache.delete_many("ab"), cache.clear,
        lambda: cache.delete_pattern("*"), cache.lock("a").acquire, cache.lock("a").locked,
        session.load, session.save, session.delete, sessions.SessionStore().create,
    ):
        with raises(ClientError, "the cluster has not answered for"):
            call()
    assert (cache.get("a"), cache.ttl("a"), cache.set("a", 1)) == (None, 0, None)
    with raises(ClientError, "^(?!the cluster has not answered for)"):
        store.get("a", timeout_seconds=0.2)
assert session.load() == dict(who="Ada")
assert cache.add("a", 1)
""")


def test_a_session_waits_for_a_failover_in_which_the_cache_misses(project):
    project.run_script("""
import threading
outage_module.OUTAGE_SECONDS = 1000
session = sessions.SessionStore()
session["who"] = "Ada"
session.save()
with outage():
    assert cache.get("a") is None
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
    cache.add("a", 1)
""")


@pytest.mark.parametrize("next_process", ["script", "web server"])
def test_the_next_process_deletes_the_keys_that_a_dead_one_has_dropped(project, next_process):
    project.configure("MULTIPAXOS_WEB_SCHEDULES = False")
    directory = project.machine.folder / ".multipaxos"
    project.run_script(OLD_VALUES)
    project.machine.kill_server()
    project.start_script(DROP_AND_DIE, stopped="1").finish()
    assert len([*directory.glob("cache-15.dropped-*")]) == 1

    if next_process == "web server":
        project.start("gunicorn hall.wsgi --preload --bind 127.0.0.1:8000", peers=project.peers)
        poll_until(lambda: not [*directory.glob("cache-15.dropped-*")])

    project.start_script("""
assert cache.get_many(['a', 'line\\nbreak é%41', 'kept']) == dict(kept="old")
cache.set("a", "newest")
assert cache.get("a") == "newest"
""").finish()
    assert not [*directory.glob("cache-15.dropped-*")]


def test_a_file_of_dropped_keys_from_release_0_14_is_read_and_reaches_only_the_cache(project):
    project.run_script(f"{OLD_VALUES}; open_database(15, 100).set('own', 'kept')")
    path = project.machine.folder / ".multipaxos/cache-15.dropped-0123456789abcdef"
    path.write_bytes(b"\ndjango-cache///:1:a\nown\n\xff\0\ndjango-cache///:1:%6")

    project.run_script("""
assert cache.get_many(["a", "kept"]) == dict(kept="old")
assert open_database(15, 100).get("own") == "kept"
""")


def test_a_set_is_dropped_without_an_error_if_its_key_cannot_be_recorded(project):
    printed = project.start_script(
        "from multipaxos.django import dropped_keys; dropped_keys.BYTES_MAX = -1" + DROP_AND_DIE,
        stopped="1",
    ).finish()

    assert "old values stay cached if this process exits" in printed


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
    wait_until(lambda: not outages._silences)
assert cache.add("b", 1)
""")


def test_a_running_process_deletes_the_keys_that_a_command_has_dropped(project):
    site = project.start_script(f"""
{OLD_VALUES}
print("is up")
wait_until(lambda: cache.get("a") is None)
assert cache.get("kept") == "old"
""")
    site.wait_for("is up")

    # Only the command finds no server.
    project.start_script(
        DROP_AND_DIE, peers=f"localhost:{project.machine.free_port()}", stopped="1"
    ).finish()

    site.finish()
