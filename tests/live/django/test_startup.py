"""Which processes join the cluster, and what they say about wrong settings."""

import socket

import pytest
from tests.live.join_harness import SECRET, WAIT_SECONDS_MAX, http_post, poll_until

pytestmark = pytest.mark.live

CACHE = {"BACKEND": "multipaxos.django.Cache"}
LAYER = {"BACKEND": "multipaxos.django.channels.ChannelLayer"}
WRONG_SETTINGS = [
    ({}, ""),
    ({"MULTIPAXOS_CACHE_MIB": "64"}, "E001"),
    ({"MULTIPAXOS_DATABASES": {"cache": 0}}, "E002"),
    ({"MULTIPAXOS_DATABASES": {"cache": 14}}, "E002"),
    ({"MULTIPAXOS_DATABASES": {"session": 1}}, "E002"),
    ({"MULTIPAXOS_WEB_SCHEDULES": "no"}, "E003"),
    ({"SESSION_ENGINE": "django.contrib.sessions.backends.cache"}, "E004"),
    ({"CELERY_BROKER_URL": "redis://"}, "E006"),
    ({"SESSION_ENGINE": "multipaxos.django.session"}, "E007"),
    ({"CELERY_RESULT_BACKEND": "multipaxos.django.result:Backend"}, "E007"),
    ({"CHANNEL_LAYERS": {"default": {"BACKEND": "multipaxos.django.ChannelLayer"}}}, "E007"),
    ({"CHANNEL_LAYERS": {"default": LAYER | {"CONFIG": {"hosts": ["redis://"]}}}}, "E008"),
    ({"MIDDLEWARE": []}, "W001"),
    ({"MULTIPAXOS_PEERS": "localhost"}, "W004"),
    ({"MULTIPAXOS_CACHE_MB": 1}, "W004"),
    ({"CACHES": {"default": CACHE | {"OPTIONS": {"MAX_ENTRIES": 1}}}}, "W005"),
    ({"CACHES": {"default": CACHE | {"LOCATION": "redis://old"}}}, "W006"),
    ({"CACHES": {"default": CACHE, "other": CACHE}}, "W007"),
]


@pytest.mark.release
def test_build_steps_need_no_variables_and_add_no_migration(project):
    project.configure("STATIC_ROOT = 'static'")
    project.append("hall/shared.py", "from multipaxos.recipes import *")
    project.append("hall/shared.py", "flags = Configuration(store, prefix='flags/', json=False)")

    for step in (
        "check --fail-level WARNING",
        "collectstatic",
        "makemigrations multipaxos --check",
    ):
        project.start(f"python manage.py {step}").finish()

    assert "set MULTIPAXOS_PEERS" in project.run_failing("python manage.py runschedules")
    assert not (project.machine.folder / ".multipaxos").exists()
    project.run_script("from hall.shared import *; store.set('flags/a', 'on'); assert flags['a']")


def test_the_checks_name_each_wrong_setting(project):
    project.start_script(f"""
from django.test import override_settings
from multipaxos.django.checks import check_settings
for wrong, code in {WRONG_SETTINGS}:
    with override_settings(**wrong):
        found = [(message.id[-4:], message.is_serious()) for message in check_settings()]
    assert found == [(code, code < "W")] * bool(code), (wrong, found)
""").finish()


def test_each_part_raises_without_the_app(project):
    project.configure("INSTALLED_APPS.remove('multipaxos.django')")

    project.start_script("""
from django.core.wsgi import get_wsgi_application
from hall.tasks import send_ticket
uses = [store.size, lambda: cache.get("a"), lambda: cache.set("a", 1), get_wsgi_application]
for use in [*uses, sessions.SessionStore().create, lambda: send_ticket.delay(1, 2)]:
    with raises(django.core.exceptions.ImproperlyConfigured, "to INSTALLED_APPS"):
        use()
""").finish()


@pytest.mark.release
def test_redis_url_refuses_only_the_databases_of_parts_in_use(project):
    project.configure("del SESSION_ENGINE; MULTIPAXOS_DATABASES = {'cache': 2}")

    project.start_script("""
for database in (2, 13):
    with raises(ValueError, "MULTIPAXOS_DATABASES"):
        redis_url(store, database=database)
assert redis_url(store, database=14) and redis_url(store, database=15)
""").finish()

    project.configure("from multipaxos import *; redis_url(join(), database=2)")
    printed = project.run_failing("python manage.py check", peers=project.peers)
    assert "keeps its cache in database 2" in printed


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "command, database",
    [
        ("gunicorn hall.wsgi --preload --bind 127.0.0.1:8000", 14),
        ("celery --app hall.tasks worker --concurrency 1", 13),
    ],
)
def test_an_idle_process_runs_the_server_and_claims_its_database(project, command, database):
    project.configure("MULTIPAXOS_WEB_SCHEDULES = False")

    project.start(command, peers=project.peers)

    poll_until(project.machine.server_pid)
    project.run_script(f"""
wait_until(lambda: store.exists("multipaxos/database-{database}:multipaxos-claim"))
assert store.size() == 1
""")


@pytest.mark.release
def test_a_project_without_the_admin_works_under_asgi(project):
    project.configure("INSTALLED_APPS.remove('django.contrib.admin')")
    urls = project.machine.folder / "hall/urls.py"
    urls.write_text(urls.read_text().replace('path("admin/", admin.site.urls),', ""))
    project.start("python manage.py migrate").finish()

    web = project.start("uvicorn hall.asgi:application --port 8000", peers=project.peers)

    poll_until(lambda: http_post(project.port, "/seats/7F", '{"who": "Ada"}'))
    assert poll_until(lambda: http_post(project.port, "/export")) == '["7F"]'
    web.wait_for("report: 1 sold")
    assert "sync_to_async" not in web.printed


def test_the_store_warns_once_if_it_blocks_an_event_loop(project):
    printed = project.run_script("""
from asgiref.sync import sync_to_async
from hall.shared import Booking
from hall.tasks import book

async def view():
    await sync_to_async(book)("7F", Booking("Ada"))
    await cache.aset("key", 1)
    await sessions.SessionStore().acreate()
    logging.warning("now it blocks")
    assert book("7F", Booking("Bob")) == Booking("Ada")
    assert store.get("missing") is None

asyncio.run(view())
""")

    before, _, after = printed.partition("now it blocks")
    assert "blocks the event loop" not in before
    assert after.count("blocks the event loop") == 1


@pytest.mark.parametrize("option", ["", "--noreload"])
def test_runserver_without_the_variables_says_only_what_to_set(project, option):
    printed = project.run_failing(f"python manage.py runserver {option} 8000")

    assert "set MULTIPAXOS_PEERS" in printed
    assert "Traceback" not in printed


def test_the_checks_wait_for_the_views_that_the_reloader_is_importing(project):
    """The reloader's thread imports them meanwhile, and may be halfway through Celery."""
    urls = project.machine.folder / "hall/urls.py"
    halfway = """
import __main__, sys, types
sys.modules["celery"] = types.ModuleType("celery")
__main__.is_halfway.set()
__main__.is_checked.wait(1)
del sys.modules["celery"]
"""
    urls.write_text(halfway + urls.read_text())

    project.start_script("""
import threading
from multipaxos.django.checks import check_settings
is_halfway, is_checked = threading.Event(), threading.Event()
threading.Thread(target=__import__, args=["hall.urls"]).start()
is_halfway.wait()
assert check_settings() == []
is_checked.set()
""").finish()


@pytest.mark.release
def test_a_second_project_on_the_same_port_fails_with_the_port_and_its_directory(project):
    port = project.peers.partition(":")[2]

    with socket.create_server(("127.0.0.1", int(port))):
        command = project.start_script("cache.set('a', 1)")
        printed = project.run_failing("python manage.py runserver 8000", peers=project.peers)
        assert command.process.wait(WAIT_SECONDS_MAX) != 0

    for output in (printed, command.printed):
        assert f"port {port} is in use" in output
        assert str(project.machine.folder / ".multipaxos") in output


@pytest.mark.release
def test_a_project_waits_for_the_server_of_a_project_that_has_just_ended(project):
    project.run_script("")

    project.start_script("assert cache.add('a', 1)", state_dir="other").finish()


@pytest.mark.release
def test_two_voters_get_a_warning_from_the_check_the_log_and_status(project):
    entries = [f"127.0.0.1:{project.machine.free_port()}" for _ in range(2)]
    a, b = (
        {"peers": " ".join(entries), "secret": SECRET, "me": entry, "state_dir": directory}
        for entry, directory in zip(entries, "ab", strict=True)
    )
    voters = [
        project.start_script("store.get('up'); print('is up'); time.sleep(1000)", **replica)
        for replica in (a, b)
    ]
    for voter in voters:
        voter.wait_for("is up")

    check = project.start("python manage.py check --deploy --fail-level CRITICAL", **a).finish()
    status = project.start("multipaxos status --timeout 60", **a).finish()

    for output in (voters[0].printed, check, status):
        assert " ".join(output.split()).count("add a third replica to MULTIPAXOS_PEERS") == 1


@pytest.mark.sampled(every=8)
@pytest.mark.parametrize("preload", ["", "--preload"])
@pytest.mark.parametrize("worker_class", ["sync", "gthread", "gevent", "asgi"])
def test_an_orderly_stop_prints_no_traceback(project, worker_class, preload):
    if worker_class == "gevent" and preload:
        # Even views cannot use SQL in such a worker, because Django was loaded before the patches.
        project.append("hall/schedules.py", "User.objects.count = int")
    project.start("python manage.py migrate").finish()
    module = "hall.asgi" if worker_class == "asgi" else "hall.wsgi"
    command = f"gunicorn {module} --bind 127.0.0.1:8000 --workers 2 -k {worker_class} {preload}"
    web = project.start(command, peers=project.peers)
    poll_until(lambda: http_post(project.port, "/seats/7F", '{"who": "Ada"}'))
    poll_until(lambda: http_post(project.port, "/export"))
    web.wait_for("report: 1 sold")

    web.process.terminate()

    assert "Traceback" not in web.finish().partition("Handling signal: term")[2]


def test_only_a_project_with_our_task_backend_needs_django_6(project):
    project.run_script("""
import sys
from django.conf import settings
from multipaxos.django import checks, options
from multipaxos.django.scheduling import jobs
from multipaxos.django.admin import overview

assert not checks.check_settings()
jobs.start_all(options.task_queues())
overview.read_overview()
assert not [name for name in sys.modules if name.startswith("multipaxos.django.task")]

settings.TASKS = {"default": {"BACKEND": "multipaxos.django.tasks.Backend"}}
assert options.TASK_BACKEND in checks.check_settings()[0].msg
settings.TASKS = {"default": {"BACKEND": options.TASK_BACKEND}}
django.VERSION = (5, 2, 0, "final", 0)
assert "needs Django 6.0" in checks.check_settings()[0].msg
""")
