"""Where declared jobs run, and how their mistakes and failures are reported."""

import re
import signal

import pytest
from tests.live.join_harness import http_post, poll_until

pytestmark = pytest.mark.live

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
MISPLACED_JOB = """
from multipaxos.django import schedule

@schedule(key="misplaced", every_seconds=0.1)
def job(due, token):
    print("the misplaced job runs")
"""
FLAKY_JOB = """
from multipaxos.django import store

@schedule(key="flaky", every_seconds=0.1)
def flaky(due, token):
    run = store.increment("runs")
    print(f"run {run} begins")
    if run in (2, 3, 4, 6):
        raise OSError(f"trouble in run {run}")
"""
PID_JOB = """
import os

@schedule(key="pid", every_seconds=0.1)
def pid(due, token):
    print(f"runs in {os.getpid()}.")
"""
WITH_UVICORN = """
from hall.asgi import application
import sys, uvicorn
uvicorn.run(application, port=int(sys.argv[1]))
"""
WITH_GUNICORN = """
from hall.wsgi import application
from gunicorn.app.base import BaseApplication

class Server(BaseApplication):
    def load_config(self):
        self.cfg.set("bind", "unix:web.socket")

    def load(self):
        return application

Server().run()
"""
OTHER_MIDDLEWARE = """
def as_function(get_response):
    return lambda request: get_response(request)
"""


@pytest.mark.sampled(every=3)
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


def test_a_cron_expression_is_in_the_time_zone_of_the_project(project):
    project.configure("TIME_ZONE = 'Asia/Tokyo'")

    project.run_script("""
from multipaxos.django.scheduling import jobs
from multipaxos.django import schedule
schedule(key="local", cron="30 2 * * *")(print)
schedule(key="utc", cron="30 2 * * *", zone="UTC")(print)
due_ms = {key: job.recipe._due_times.first_after(0) for key, job in jobs._declarations.items()}
assert due_ms == {"local": 17.5 * 3600_000, "utc": 2.5 * 3600_000}, due_ms
""")


@pytest.mark.release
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


@pytest.mark.release
@pytest.mark.parametrize(
    "command",
    [
        "gunicorn hall.wsgi --bind 127.0.0.1:8000",
        "gunicorn hall.wsgi --bind 127.0.0.1:8000 --preload",
        "uvicorn hall.asgi:application --port 8000",
        "python with_uvicorn.py 8000",
    ],
)
def test_a_web_worker_that_exits_during_a_job_names_the_job_and_waits(project, command):
    project.append("hall/schedules.py", SLOW_JOB)
    project.append("with_uvicorn.py", WITH_UVICORN)
    project.start("python manage.py migrate").finish()
    web = project.start(command, peers=project.peers)
    web.wait_for("was connected", times=2)

    web.process.terminate()
    web.wait_for("this process is ending, and waits for the running job of the schedule 'slow'")
    (project.machine.folder / "finish").touch()

    web.wait_for("finished 2")


@pytest.mark.release
@pytest.mark.parametrize("worker_class", ["sync", "gevent"])
def test_with_preload_jobs_run_in_gunicorns_workers_also_after_a_reload(project, worker_class):
    project.append("hall/schedules.py", PID_JOB)
    project.start("python manage.py migrate").finish()
    command = f"gunicorn hall.wsgi --bind 127.0.0.1:8000 --preload --worker-class {worker_class}"
    web = project.start(command, peers=project.peers)

    def pids():
        return set(re.findall(r"runs in (\d+)\.", web.printed))

    poll_until(lambda: pids() or None)
    web.process.send_signal(signal.SIGHUP)
    poll_until(lambda: len(pids()) > 1 or None)

    assert pids() <= set(re.findall(r"Booting worker with pid: (\d+)", web.printed))


@pytest.mark.release
def test_a_program_that_becomes_gunicorns_master_leaves_the_jobs_to_its_workers(project):
    project.append("hall/schedules.py", PID_JOB)
    project.append("with_gunicorn.py", WITH_GUNICORN)
    project.start("python manage.py migrate").finish()
    web = project.start("python with_gunicorn.py", peers=project.peers)

    def last_runs_are_the_workers():
        pids = re.findall(r"runs in (\d+)\.", web.printed)[-20:]
        return (len(pids) == 20 and str(web.process.pid) not in pids) or None

    poll_until(last_runs_are_the_workers)
    master_runs = web.printed.count(f"runs in {web.process.pid}.")
    web.wait_for("runs in", times=web.printed.count("runs in") + 20)

    assert web.printed.count(f"runs in {web.process.pid}.") == master_runs


def test_a_job_that_only_the_views_import_is_named_by_the_check_and_the_log(project):
    project.append("hall/tasks.py", MISPLACED_JOB)

    checked = project.run_failing("python manage.py check --fail-level WARNING")
    web = project.start("gunicorn hall.wsgi --bind 127.0.0.1:8000", peers=project.peers)
    poll_until(lambda: http_post(project.port, "/export"))

    assert "W009) The job 'misplaced' may never run" in checked
    web.wait_for("The job 'misplaced' may never run")


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "module, line",
    [
        ("schedules", "from hall import tasks"),
        ("schedules", "from hall.tasks import job"),
        ("models", "import hall.tasks"),
    ],
)
def test_a_job_that_is_imported_at_the_start_runs_without_a_warning(project, module, line):
    project.append("hall/tasks.py", MISPLACED_JOB)
    project.append(f"hall/{module}.py", line)

    # The views come first, as they may in Django's checks.
    project.start_script("""
import hall.urls
django.core.management.call_command("check", fail_level="WARNING")
""").finish()
    web = project.start("gunicorn hall.wsgi --bind 127.0.0.1:8000", peers=project.peers)

    web.wait_for("the misplaced job runs")
    assert "may never run" not in web.printed


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "later_middleware", [[], ["hall.shared.as_function", "django.middleware.gzip.GZipMiddleware"]]
)
def test_a_command_that_renders_pages_neither_joins_nor_runs_jobs(project, later_middleware):
    project.append("hall/shared.py", OTHER_MIDDLEWARE)
    project.configure(f"ALLOWED_HOSTS = ['*']; MIDDLEWARE += {later_middleware}")

    # Without variables, joining would raise.
    project.start_script(
        """
from django.core.asgi import get_asgi_application
from django.core.handlers.base import BaseHandler
from django.core.wsgi import get_wsgi_application
from django.test import AsyncClient, Client
assert Client().get("/admin/login/").status_code == 200
assert asyncio.run(AsyncClient().get("/admin/login/")).status_code == 200
BaseHandler().load_middleware()
for web_server in (get_wsgi_application, get_asgi_application):
    with raises(django.core.exceptions.ImproperlyConfigured, "set MULTIPAXOS_PEERS"):
        web_server()
""",
        peers="",
    ).finish()


def test_only_the_first_failure_after_a_success_is_mailed_whichever_process_has_it(project):
    project.append("hall/schedules.py", FLAKY_JOB)
    project.configure("""
DEBUG = False
ADMINS = ["ada@example.org"]
if "MAILERS" not in globals():  # From Django 6.1 on, a new project prints its mails.
    ADMINS = [("Ada", "ada@example.org")]
    EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"
""")
    project.start("python manage.py migrate").finish()

    runners = [project.start("python manage.py runschedules", peers=project.peers) for _ in "ab"]

    def printed():
        return "".join(runner.printed for runner in runners)

    poll_until(lambda: "run 7 begins" in printed())
    mails = printed().split("Subject: [Django] ERROR: The job 'flaky'")[1:]
    errors = sorted(mail.partition("OSError")[2].split("trouble in run ")[1][0] for mail in mails)
    assert errors == ["2", "6"]


def test_a_job_that_nothing_imports_is_named_by_the_check_and_the_log(project):
    project.append("hall/cron.py", MISPLACED_JOB)

    checked = project.run_failing("python manage.py check --fail-level WARNING")
    web = project.start("gunicorn hall.wsgi --bind 127.0.0.1:8000", peers=project.peers)

    assert "W009) A job in hall.cron may never run" in checked
    web.wait_for("A job in hall.cron may never run")
