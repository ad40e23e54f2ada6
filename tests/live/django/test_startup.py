"""Which processes join the cluster and run schedules, and what they say about wrong settings."""

import pytest
from tests.live.join_harness import http_post, poll_until

pytestmark = pytest.mark.live

CACHE = {"BACKEND": "multipaxos.django.Cache"}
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
    ({"MIDDLEWARE": []}, "W001"),
    ({"MULTIPAXOS_PEERS": "localhost"}, "W004"),
    ({"MULTIPAXOS_CACHE_MB": 1}, "W004"),
    ({"CACHES": {"default": CACHE | {"OPTIONS": {"MAX_ENTRIES": 1}}}}, "W005"),
    ({"CACHES": {"default": CACHE | {"LOCATION": "redis://old"}}}, "W006"),
    ({"CACHES": {"default": CACHE, "other": CACHE}}, "W007"),
]
SLOW_JOB = """
import os, time
from django.db import connection

runs = []

@schedule(key="slow", every_seconds=0.1)
def slow(due, token):
    print("was connected:", connection.connection is not None)
    runs.append(User.objects.count())
    while len(runs) == 2 and not os.path.exists("finish"):
        time.sleep(0.05)
    print("finished", len(runs))
"""


def test_build_steps_need_no_variables_and_add_no_migration(project):
    project.configure("STATIC_ROOT = 'static'")
    project.append("hall/shared.py", "from multipaxos.recipes import *")
    project.append("hall/shared.py", "flags = Configuration(store, prefix='flags/')")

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


@pytest.mark.parametrize(
    "declaration, problem",
    [
        ("schedule(key='report', every_seconds=1)(report)", "two schedules have the key 'report'"),
        ("schedule(key='job', every_seconds=1)(lambda: 0)", "must take the arguments (due, token)"),
        ("schedule(key='job', cron='nightly')(report)", "the schedule 'job' is invalid"),
    ],
)
def test_the_checks_name_a_wrong_schedule(project, declaration, problem):
    project.append("hall/schedules.py", declaration)

    assert problem in project.run_failing("python manage.py check").partition("E005")[2]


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


def test_a_project_without_the_admin_works_under_asgi(project):
    project.configure("INSTALLED_APPS.remove('django.contrib.admin')")
    urls = project.machine.folder / "hall/urls.py"
    urls.write_text(urls.read_text().replace('path("admin/", admin.site.urls),', ""))
    project.start("python manage.py migrate").finish()

    web = project.start("uvicorn hall.asgi:application --port 8000", peers=project.peers)

    poll_until(lambda: http_post(project.port, "/seats/7F", '{"who": "Ada"}'))
    assert poll_until(lambda: http_post(project.port, "/export")) == '["7F"]'
    web.wait_for("report: 1 sold")


def test_a_cron_expression_is_in_the_time_zone_of_the_project(project):
    project.configure("TIME_ZONE = 'Asia/Tokyo'")

    project.run_script("""
from multipaxos.django import jobs, schedule
schedule(key="local", cron="30 2 * * *")(print)
schedule(key="utc", cron="30 2 * * *", zone="UTC")(print)
due_ms = {key: job.recipe._due_times.first_after(0) for key, job in jobs._declarations.items()}
assert due_ms == {"local": 17.5 * 3600_000, "utc": 2.5 * 3600_000}, due_ms
""")


def test_runschedules_closes_connections_and_finishes_its_job_at_sigterm(project):
    project.append("hall/schedules.py", SLOW_JOB)
    project.start("python manage.py migrate").finish()
    runner = project.start("python manage.py runschedules", peers=project.peers)
    runner.wait_for("was connected", times=2)

    runner.process.terminate()
    runner.wait_for("Stopping")
    (project.machine.folder / "finish").touch()

    assert "finished 2" in runner.finish()
    assert "True" not in runner.printed
