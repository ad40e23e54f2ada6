"""The workers of a program without Django, in the processes of its web server."""

import re
import shutil
import sys
from pathlib import Path

import pytest
from tests.live.join_harness import http_post, machine, poll_until

__all__ = ["machine"]

pytestmark = pytest.mark.live

APPLICATION = """
import os, sys, time
from multipaxos import join
from multipaxos.recipes import Election, Queue, Schedule

store = join(timeout_seconds=100)
jobs = Queue(store, key="jobs")

def report(kind):
    sys.stdout.write(f"{kind} runs in {os.getpid()}.\\n")

def lead(term, stopping):
    while not stopping.wait(0.1):
        report("election")

def work(item):
    report(item.text)
    while item.text == "slow" and not os.path.exists("finish"):
        time.sleep(0.05)
    report(f"end of {item.text}")

jobs.start(work, concurrency=2)
Schedule(store, key="schedule", every_seconds=0.1).start(lambda *_: report("schedule"))
Election(store, key="election").start(lead)

def answer(path):
    if path != "/pid":
        jobs.put(path[1:])
    return str(os.getpid()).encode()

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [answer(environ["PATH_INFO"])]

async def asgi(scope, receive, send):
    while scope["type"] == "lifespan":
        kind = (await receive())["type"]
        report(kind)
        await send({"type": f"{kind}.complete"})
        if kind == "lifespan.shutdown":
            return
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": answer(scope["path"])})
"""
WERKZEUG = (
    "import app, werkzeug; werkzeug.run_simple('127.0.0.1', PORT, app.wsgi, use_reloader=True)"
)
UVICORN = "import uvicorn, app; uvicorn.run('app:asgi', port=PORT, reload=True)"
GUNICORN = "-m gunicorn --bind 127.0.0.1:PORT"


class Site:
    def __init__(self, machine, arguments, application=APPLICATION):
        self.port = machine.free_port()
        self._folder = machine.folder
        (machine.folder / "app.py").write_text(application)
        if arguments.startswith("-"):
            words = arguments.replace("PORT", str(self.port)).split()
        else:
            script = f"if __name__ == '__main__':\n    {arguments}"
            (machine.folder / "serve.py").write_text(script.replace("PORT", str(self.port)))
            words = ["serve.py"]
        self.server = machine.start(*words, peers=f"localhost:{machine.free_port()}")

    def post(self, path):
        """Return the id of the process that answers."""
        return poll_until(lambda: http_post(self.port, path))

    def finish_slow_job(self):
        (self._folder / "finish").touch()


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "arguments",
    [
        f"{GUNICORN} --preload app:wsgi",
        f"{GUNICORN} --preload --worker-class gevent app:wsgi",
        "-m hypercorn --bind 127.0.0.1:PORT --reload app:asgi",
    ],
)
def test_no_job_runs_in_a_parent_that_loads_the_application(machine, arguments):
    site = Site(machine, arguments)

    pid = site.post("/queue")
    for kind in ("queue", "schedule", "election"):
        site.server.wait_for(f"{kind} runs in {pid}.")

    assert set(re.findall(r"runs in (\d+)\.", site.server.printed)) == {pid}


def test_no_job_runs_in_the_master_of_uwsgi(machine):
    uwsgi = shutil.which("uwsgi", path=Path(sys.executable).parent) or pytest.skip("needs uWSGI")
    options = f"--master --enable-threads --py-call-uwsgi-fork-hooks --home {sys.prefix}"
    command = f"uwsgi {options} --http-socket 127.0.0.1:PORT --module app:wsgi"
    site = Site(machine, f"import os; os.execv({uwsgi!r}, [{uwsgi!r}, *{command!r}.split()[1:]])")

    pid = site.post("/queue")
    for kind in ("queue", "schedule", "election"):
        site.server.wait_for(f"{kind} runs in {pid}.")

    assert set(re.findall(r"runs in (\d+)\.", site.server.printed)) == {pid}


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("script", [WERKZEUG, UVICORN])
def test_a_program_that_becomes_a_reloader_leaves_the_jobs_to_its_child(machine, script):
    site = Site(machine, script)

    pid = site.post("/pid")
    site.server.wait_for(f"election runs in {pid}.")
    printed_before = site.server.printed
    site.server.wait_for(f"schedule runs in {pid}.", times=printed_before.count("schedule") + 10)

    later = site.server.printed.removeprefix(printed_before)
    assert set(re.findall(r"runs in (\d+)\.", later)) == {pid}


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "arguments",
    [
        f"{GUNICORN} app:wsgi",
        f"{GUNICORN} --worker-class gevent app:wsgi",
        "-m uvicorn --port PORT app:asgi",
        "-m hypercorn --bind 127.0.0.1:PORT app:asgi",
    ],
)
def test_a_server_that_is_stopped_waits_for_the_running_job(machine, arguments):
    site = Site(machine, arguments)
    site.post("/slow")
    site.server.wait_for("slow runs")

    site.server.process.terminate()
    site.server.wait_for("waits for the running job of the queue 'jobs'")
    site.finish_slow_job()

    poll_until(lambda: "end of slow" in site.server.printed)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "arguments",
    [
        f"{GUNICORN} --max-requests 3 app:wsgi",
        f"{GUNICORN} --max-requests 3 --preload --threads 2 app:wsgi",
        f"{GUNICORN} --max-requests 3 --worker-class uvicorn.workers.UvicornWorker app:asgi",
    ],
)
def test_a_worker_that_is_due_serves_pages_and_takes_no_job_until_its_job_ends(machine, arguments):
    site = Site(machine, arguments)
    pid = site.post("/slow")
    site.server.wait_for("slow runs")

    pids = {site.post("/pid") for _ in range(5)}
    site.server.wait_for("waits for the running job of the queue 'jobs'")
    pids.add(site.post("/next"))
    site.finish_slow_job()
    site.server.wait_for("end of next")

    assert pids == {pid}
    assert f"next runs in {pid}." not in site.server.printed
    assert site.server.printed.count("end of slow") == 1


def test_uvicorn_closes_the_application_only_after_the_jobs(machine):
    site = Site(machine, "-m uvicorn --port PORT app:asgi")
    site.post("/slow")
    site.server.wait_for("slow runs")

    site.server.process.terminate()
    site.server.wait_for("waits for the running job")
    site.finish_slow_job()
    site.server.wait_for("lifespan.shutdown")

    assert site.server.printed.index("end of slow") < site.server.printed.index("lifespan.shutdown")


def test_uvicorn_waits_for_a_job_only_until_its_timeout(machine):
    site = Site(machine, "-m uvicorn --port PORT --timeout-graceful-shutdown 1 app:asgi")
    site.post("/slow")
    site.server.wait_for("slow runs")

    site.server.process.terminate()

    site.server.wait_for("lifespan.shutdown")
    poll_until(site.server.process.poll)
    assert "end of slow" not in site.server.printed


def test_a_program_that_goes_on_after_uvicorn_keeps_its_workers(machine):
    script = "import app, time, uvicorn; uvicorn.run(app.asgi, port=PORT, limit_max_requests=1)"
    site = Site(machine, f"{script}; app.jobs.put('later'); time.sleep(999)")

    site.post("/pid")

    site.server.wait_for("end of later")


def test_a_worker_without_running_jobs_serves_exactly_its_requests(machine):
    application = APPLICATION.replace("Schedule(", "# ").replace("Election(", "# ")
    site = Site(machine, f"{GUNICORN} --max-requests 2 app:wsgi", application)

    pids = [site.post("/pid") for _ in range(4)]

    assert pids[0] == pids[1] != pids[2] == pids[3]
