"""
Container tests in which the project of docs/django.md loses its majority, or all its replicas.

After each of them, ``DjangoProject`` checks the visitors' cookies and bookings, and all tasks.
"""

import time

from tools.containers.django_project import CURL, DjangoProject
from tools.containers.failure import ScenarioError, wait_until

OUTAGE_SECONDS = 60
PAGE_SECONDS_MAX = 6
"""The goal for a page that uses the cache to fail. A slower page is only marked."""
REQUEST_SECONDS_MAX = 15
"""A request that takes longer fails the run, however busy the machine is."""
ALL_HITS = "10"
QUEUED_TASKS = 10
RESTART_RQ_FILE = "/tmp/restart-rq"  # noqa: S108 - the home directory in a container


def lose_majority(project: DjangoProject) -> None:
    """Stop two voters for a minute, while a visitor uses the last voter and the client replica."""
    master = project.master()
    survivor, follower = (voter for voter in project.voters if voter != master)
    victims = (follower, master)
    sites = [project.site(replica) for replica in project.writers() if replica not in victims]
    seat = project.log_in_and_book(project.site(survivor))
    _wait_for_hits(project, sites)
    containers = f"$(docker compose ps --all --quiet {survivor} extra)"
    read_start_times = f"docker inspect --format '{{{{.State.StartedAt}}}}' {containers}"
    start_times = project.run(read_start_times)
    # RQ quits at the proxy's errors, so it needs a supervisor. Celery and gunicorn must go on.
    for replica in (survivor, "extra"):
        project.run_in(replica, f"touch {RESTART_RQ_FILE}")

    # A worker that is stopped returns its tasks, so this act may not lose a single task.
    for victim in victims:
        project.run(f"docker compose stop {victim}")
    ends_at = time.monotonic() + OUTAGE_SECONDS
    page_seconds = []
    session_seconds = []
    while time.monotonic() < ends_at - REQUEST_SECONDS_MAX:
        for site in sites:
            page_seconds.append(_time_request(project, f"{site}/fragments", seat, status="500"))
            session_seconds.append(_time_request(project, f"{site}/user", seat, status="500"))
    verdict = "met" if max(page_seconds) <= PAGE_SECONDS_MAX else "SLOWER"
    slowest = f"{max(page_seconds):.1f} s"
    print(f"  pages with the cache failed within {slowest}; {PAGE_SECONDS_MAX} s: {verdict}")
    print(f"  pages with a session failed within {max(session_seconds):.1f} s", flush=True)
    time.sleep(max(0, ends_at - time.monotonic()))

    project.run(f"docker compose start {' '.join(victims)}")
    project.wait_until_healthy()
    project.load.verify_writes(project.writers())
    _wait_for_hits(project, [*map(project.site, project.writers())])
    print("  all cookies still work, and the outage has lost no session, booking or task")
    project.report_lost_tasks()
    for replica in (survivor, "extra"):
        project.run_in(replica, f"rm -f {RESTART_RQ_FILE}")
    if project.run(read_start_times) != start_times:
        reasons = project.run("docker compose logs | sed -nE '/quitting|Unrecoverable/p'")
        raise ScenarioError(f"a replica has ended because of the outage:\n{reasons}")


def start_cold(project: DjangoProject) -> None:
    """Kill all replicas while tasks are queued, and start new containers on the same volumes."""
    project.run_in("extra", "celery --app hall.tasks control --timeout 10 cancel_consumer celery")
    seats = {project.log_in_and_book(project.site("app-0")) for _ in range(QUEUED_TASKS)}
    if seats & project.tickets():
        raise ScenarioError("Celery's workers have not stopped taking tasks")

    project.kill_all()
    project.run("docker compose up --force-recreate --wait")

    wait_until(lambda: seats <= project.tickets(), "all queued tickets are sent")
    if project.restarts():
        raise ScenarioError("a replica has ended while it waited for the other replicas")


def _wait_for_hits(project: DjangoProject, sites: list[str]) -> None:
    def all_hit() -> bool:
        return all(project.run(f"{CURL} {site}/fragments") == ALL_HITS for site in sites)

    wait_until(all_hit, "the cache hits")


def _time_request(project: DjangoProject, url: str, seat: str, *, status: str) -> float:
    """Return the seconds that *url* takes. As in a browser, the reply can delete the cookie."""
    actual_status, seconds = project.run(
        f"{CURL} --no-fail --max-time {REQUEST_SECONDS_MAX} --cookie {seat} --cookie-jar {seat} "
        f"--output /dev/null --write-out '%{{http_code}} %{{time_total}}' {url}"
    ).split()
    if actual_status != status:
        raise ScenarioError(f"in the outage, {url} has the status {actual_status}, not {status}")
    return float(seconds)
