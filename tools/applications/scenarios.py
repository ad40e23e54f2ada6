"""
The scenarios that a Redis application must survive on multipaxos: a failover, and a full store.

In each, a sender process submits numbered jobs, and instances (workers or web servers) run them.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any
from uuid import uuid4

import redis
from harness.live.programs import Processes, RedisCompatibleCluster
from tools.applications.catalog import Program
from tools.applications.deployment import SENDER, Deployment

from multipaxos.instruments.cli.server_harness import PROGRAM, loopback_servers, wait_until

JOBS = 50
"""The minimum number of jobs that run before the kill, and that are sent after it."""
PAUSE_SECONDS = 0.1
WAIT_SECONDS = 120
RECONNECT_SECONDS = 15
"""The time that a program gets to connect again, or to start."""
QUEUES = ("celery", "rq", "bullmq", "sidekiq", "dramatiq")
"""The programs that can fail and delay their jobs."""
MIB = 2**20


class FailedError(Exception):
    """A program has not done its work; the message says how."""


def fail_over(program: Program, processes: Processes) -> str:
    """Run an instance of *program* at each follower, and kill the master. Raises FailedError."""
    servers = RedisCompatibleCluster(processes, loopback_servers("ABC"))
    servers.start_all()
    master = servers.wait_for_master()
    urls = {
        uid: f"redis://{addresses.client}"
        for uid, addresses in servers.addresses.items()
        if uid != master
    }
    deployment = Deployment(program, processes, urls)
    wait_for = partial(_wait_for, deployment)

    deployment.start()
    deployment.send(min(urls.values()), 100 * JOBS, pause_seconds=PAUSE_SECONDS)
    wait_for("a job at each instance", lambda: _active_instances(deployment) == {*urls})
    wait_for("the first jobs", lambda: len(deployment.runs()) >= JOBS)
    if servers.wait_for_master() != master:
        raise FailedError("the master has changed before the kill; is this machine overloaded?")
    servers.kill(master)
    before = len(deployment.sent())
    wait_for("jobs after the kill", lambda: len(deployment.sent()) >= before + JOBS)
    deployment.stop_sending()
    wait_for("the results", deployment.is_checked)
    wait_for("all jobs to run", lambda: not deployment.lost())
    if deployment.repeated():
        raise FailedError(f"{deployment.repeated()} jobs ran twice")
    return "passed"


def fail_over_valkey(program: Program, processes: Processes) -> str:
    """
    Run *program* on a replicated Valkey, and kill the primary. Raises FailedError.

    Connections close, as with Redis. So the sender may fail, and another takes its place. Instances
    that exit are started again, as a service manager would do.
    """
    servers = RedisCompatibleCluster(processes, loopback_servers("ABC"))
    servers.start_all()
    servers.start_valkey("primary")
    urls = {"one": servers.start_valkey("standby")}
    urls["two"] = servers.start_valkey("forwarder", "--forward-only")
    deployment = Deployment(program, processes, urls)
    wait_for = partial(_wait_for, deployment)

    deployment.start()
    deployment.send(urls["two"], 100 * JOBS, pause_seconds=PAUSE_SECONDS)
    wait_for("a job at each instance", lambda: _active_instances(deployment) == {*urls})
    wait_for("the first jobs", lambda: len(deployment.runs()) >= JOBS)
    servers.programs.kill("primary")
    time.sleep(RECONNECT_SECONDS)
    deployment.kill(SENDER)
    if exited := deployment.failed():
        deployment.start(exited)
        time.sleep(RECONNECT_SECONDS)
    deployment.send(urls["two"], JOBS, pause_seconds=PAUSE_SECONDS)
    wait_for("the results", deployment.is_checked)
    if not wait_until(lambda: not deployment.lost(), seconds=WAIT_SECONDS):
        raise FailedError(
            f"{deployment.lost()} jobs never ran; a worker may have lost a pop's reply"
        )
    remarks = []
    if exited:
        remarks.append("an instance exited, and was restarted")
    if repeated := deployment.repeated():
        remarks.append(f"{repeated} jobs ran twice")
    return "; ".join(["passed", *remarks])


def drain(program: Program, processes: Processes, *, has_proxy: bool) -> str:
    """
    Fill a quota of 1 MiB with jobs, and only then start workers. Raises FailedError.

    A cache refills any space that they free, so each retry and delayed job finds the store full.
    """
    servers = RedisCompatibleCluster(processes, loopback_servers("ABC"))
    servers.start_all()
    follower = min(servers.addresses.keys() - {servers.wait_for_master()})
    url = servers.start_proxy() if has_proxy else f"redis://{servers.addresses[follower].client}"
    deployment = Deployment(program, processes, {"one": url, "two": url})
    cache: Any = redis.Redis.from_url(url)
    sizes = []

    def keep_full() -> None:
        sizes.append(cache.info()["quota_used_bytes"])
        with suppress(redis.OutOfMemoryError):
            while True:
                cache.set(f"cache:{uuid4()}", "x" * 10_000, ex=3600)

    def has_more_runs(than: int) -> bool:
        time.sleep(PAUSE_SECONDS)
        keep_full()
        return len(deployment.runs()) > than

    (processes.directory / "detours").touch()  # Makes the program retry and delay some jobs.
    processes.start("rules", [*PROGRAM, "rules", "set", "quota_mib", "1", "--config=cluster.toml"])
    _wait_for(deployment, "the quota", lambda: cache.info()["quota_bytes"] == MIB)
    jobs = _send_until_refused(deployment, url, processes)
    keep_full()
    deployment.start()
    while (runs := len(deployment.runs())) < jobs or deployment.lost():
        _wait_for(deployment, f"{jobs - runs} of {jobs} jobs", partial(has_more_runs, runs))
    keep_full()
    if _send_until_refused(deployment, url, processes) > jobs:
        raise FailedError("the full store has taken new jobs")
    if deployment.repeated():
        raise FailedError(f"{deployment.repeated()} jobs ran twice")
    if any(_was_refused(name, processes) for name in deployment.instances()):
        raise FailedError("a worker was refused")
    return f"passed: {jobs} jobs, at most {max(sizes) / MIB:.2f} MiB"


def _active_instances(deployment: Deployment) -> set[str]:
    return {run.instance for run in deployment.runs()}


def _send_until_refused(deployment: Deployment, url: str, processes: Processes) -> int:
    """Return how many jobs were sent in all."""
    (processes.directory / f"{SENDER}.log").unlink(missing_ok=True)
    deployment.send(url, MIB)
    wait_until(lambda: processes.has_ended(SENDER), seconds=5 * WAIT_SECONDS)
    if not _was_refused(SENDER, processes):
        raise FailedError("the quota has not refused the sender")
    deployment.kill(SENDER)
    return len(deployment.sent())


def _was_refused(name: str, processes: Processes) -> bool:
    return "would exceed its quota" in (processes.directory / f"{name}.log").read_text()


def _wait_for(deployment: Deployment, what: str, condition: Callable[[], bool]) -> None:
    if not wait_until(lambda: bool(deployment.failed()) or condition(), seconds=WAIT_SECONDS):
        raise FailedError(f"waited {WAIT_SECONDS} s for {what}")
    if deployment.failed():
        raise FailedError(f"{deployment.failed()[0]} has exited")
