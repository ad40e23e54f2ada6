"""
A container test in which a crawler overflows a Django cache, while users log in and book seats.

The project is the example in docs/django.md. Each booking queues a Celery task that sends a ticket.
The replica "extra" is only a client; the others are voters.
"""

import re
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from itertools import cycle, pairwise

from tools.containers.django_project import CURL, DjangoProject
from tools.containers.failure import ScenarioError, wait_until

MEMORY_BYTES = 2**30
"""The guide's limit for a replica, which is four times the limit on its data."""
PAGE_BYTES = 500_000
BATCH_PAGES = 20
PROCESSES = {
    "proxy": r"joining\.background .* proxy",
    "server": r"joining\.background",
    "gunicorn": "gunicorn",
    "Celery": "celery",
}
"""Labels for processes. The first pattern that matches the command line decides."""


def crawl(project: DjangoProject) -> None:
    """Cache as many bytes as a replica has memory, and kill the master halfway."""
    began = time.time()
    restarts = project.restarts()
    victim = project.master()
    survivors = [replica for replica in project.writers() if replica != victim]
    sites = [project.site(replica) for replica in survivors]
    batches = range(0, MEMORY_BYTES // PAGE_BYTES + 1, BATCH_PAGES)
    seats: list[str] = []

    def fetch(first: int, site: str) -> None:
        if first == batches[len(batches) // 2]:
            _report_memory(project, victim)
            project.kill(victim)
        last = first + BATCH_PAGES - 1
        project.run(f"{CURL} '{site}/page?bytes={PAGE_BYTES}&n=[{first}-{last}]' >/dev/null")

    with ThreadPoolExecutor(len(sites)) as crawlers:
        fetches = [crawlers.submit(fetch, *batch) for batch in zip(batches, cycle(sites))]
        while not all(future.done() for future in fetches):
            seats.append(project.log_in_and_book(sites[len(seats) % len(sites)]))
            time.sleep(1)
    for future in fetches:
        future.result()
    print(f"  {len(batches) * BATCH_PAGES} pages in {time.time() - began:.0f} s")

    _check_tickets(project, seats)
    _check_schedule(project, since=began, victim=victim)
    for replica in (*project.voters, "extra"):
        _report_memory(project, replica)
    if project.restarts() != restarts + 1:
        raise ScenarioError(f"a replica has ended, apart from the one kill of {victim}")


def _check_tickets(project: DjangoProject, seats: Sequence[str]) -> None:
    wait_until(lambda: {*seats} <= project.tickets(), "all tickets are sent")
    print(f"  {len(seats)} logins and bookings, each with its ticket")


def _check_schedule(project: DjangoProject, *, since: float, victim: str) -> None:
    """Check that no run has failed in the other replicas, and that the job still runs."""
    logs = f"docker compose logs --timestamps --since {since:.0f}"
    for line in project.run(logs).splitlines():
        is_failure = re.search("the schedule 'report'|raised an exception|may be repeated", line)
        if is_failure and not line.startswith(victim):
            raise ScenarioError(f"a scheduled run has failed: {line}")

    def runs() -> list[float]:
        times = re.findall(r"(\S+) report: ", project.run(f"{logs} | grep report:"))
        return sorted(datetime.fromisoformat(timestamp).timestamp() for timestamp in times)

    now = time.time()
    wait_until(lambda: runs()[-1] > now, "the scheduled job runs again")
    gaps = [later - earlier for earlier, later in pairwise([since, *runs()])]
    print(f"  {len(gaps)} scheduled runs, at most {max(gaps):.1f} s apart")


def _report_memory(project: DjangoProject, replica: str) -> None:
    """Print the peak memory of each kind of process. Raises ScenarioError after an OOM kill."""
    container = project.run(f"docker compose ps --quiet {replica}").strip()
    group = f"/sys/fs/cgroup/memory/docker/{container}"
    if int(project.run(f"cat {group}/memory.limit_in_bytes")) != MEMORY_BYTES:
        raise ScenarioError(f"{replica} does not have the guide's limit on memory")
    if "oom_kill 0" not in project.run(f"cat {group}/memory.oom_control"):
        raise ScenarioError(f"a process of {replica} was killed for lack of memory")
    listing = project.run(
        f"for pid in $(cat {group}/cgroup.procs); do "
        "echo $(grep VmHWM /proc/$pid/status) $(ps -ww -o args= $pid); done"
    )
    peaks = Counter[str]()
    for kib, command in re.findall(r"VmHWM: (\d+) kB (.*)", listing):
        for name, pattern in PROCESSES.items():
            if re.search(pattern, command):
                peaks[name] = max(peaks[name], 1024 * int(kib))
                break
    figures = ", ".join(f"{name} {size / 1e6:.0f} MB" for name, size in peaks.most_common())
    print(f"  peak memory in {replica}: {figures}", flush=True)
