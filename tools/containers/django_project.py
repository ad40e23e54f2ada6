"""
Deploys the seat-booking project of docs/django.md with Compose, for the container tests.

Writer threads in each replica keep updating a session and a dict, and sending tasks.
The replicas app-0 to app-2 are voters, and "extra" is only a client.
"""

import json
import re
import time

from tools.containers import faults
from tools.containers.compose import Compose
from tools.containers.failure import ScenarioError, wait_until
from tools.containers.manual import DJANGO, commands
from tools.containers.sandbox import Sandbox
from typing_extensions import override

CURL = "curl -fsS --fail-early -H 'Host: localhost'"
WRITERS = 4
"""Each replica has a writer for the session, one for the dict, and one for each queue."""
LOST_TASKS_PER_KILL = {"celery": 0, "rq": 1}
"""The app's broker returns a dead worker's tasks to the queue. RQ loses the job it has taken."""


class DjangoProject(Compose):
    """Each replica runs gunicorn, Celery and RQ."""

    start_engine = Compose.start_engine.replace("images.tar", "django.tar")

    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox)
        self._kills = 0
        self._lost: set[str] = set()
        """The jobs of RQ that were lost because their workers were killed."""
        self._seats: list[str] = []
        """The seat of each visitor. It also names the file with the visitor's cookies."""

    @override
    def set_new_image_tag(self) -> None:
        self.sandbox.edit("compose.yaml", old="django:1.0", new="django:1.1")

    @override
    def _file(self) -> str:
        return super()._file().replace("hall:1.0", "django:1.0")

    @override
    def wait_until_healthy(self) -> None:
        super().wait_until_healthy()
        now = time.monotonic()
        count = WRITERS * len(self.writers())

        def all_write() -> bool:
            keys = {call.key for call in self.load.calls() if call.began > now and call.count}
            return len(keys) == count

        wait_until(all_write, "all writers of all replicas write")
        sent = self._unfinished() - self._lost

        def have_run() -> bool:
            sent.intersection_update(self._unfinished())
            queues = [task.partition("/")[0] for task in sent]
            return all(
                queues.count(queue) <= self._kills * tasks_per_kill
                for queue, tasks_per_kill in LOST_TASKS_PER_KILL.items()
            )

        try:
            wait_until(have_run, "each acknowledged task has run, unless an RQ worker died")
        except ScenarioError as error:
            missing = "\n".join(map(self._describe_task, sorted(sent)))
            raise ScenarioError(f"{error}. These tasks have not run:\n{missing}") from error
        self._lost = self._lost | sent
        self._kills = 0
        self._check_visitors()

    def report_lost_tasks(self) -> None:
        """Print the tasks that were excused after a kill, and have not run since."""
        lost = sorted(self._lost & self._unfinished())
        print(f"  tasks that killed workers had taken, in all acts so far: {len(lost)}")
        for task in lost:
            print(f"    {self._describe_task(task)}")

    def site(self, replica: str) -> str:
        """Return the address of gunicorn in *replica*."""
        return f"{self.load.address_of(replica)}:8001"

    def log_in_and_book(self, site: str) -> str:
        """Return the seat of a new visitor, whose login and booking must survive all later acts."""
        seat = f"seat-{len(self._seats)}"
        self.run(f"{CURL} --cookie-jar {seat} {site}/login")
        self.run(f"""{CURL} --cookie {seat} {site}/seats/{seat} --json '{{"who": "Ada"}}'""")
        self._seats.append(seat)
        return seat

    def tickets(self) -> set[str]:
        """Return the seats whose tickets the current containers have sent."""
        return {*re.findall(r"ticket: (\S+)", self.run("docker compose logs | sed -n /ticket:/p"))}

    def _check_visitors(self) -> None:
        for seat in self._seats:
            if self._curl("app-0", f"8001/user -H 'Host: localhost' --cookie {seat}") != "ada":
                raise ScenarioError(f"the visitor with {seat} is logged out")
            self._expect("app-0", f"/seats/{seat}", {"who": "Bob"}, {"who": "Ada"})

    def smoke_test(self) -> None:
        """Book a seat at two replicas, run the project's tests in a third, and read the logs."""
        self._expect("app-0", "/seats/7F", {"who": "Ada"}, {"who": "Ada"})
        self._expect("app-1", "/seats/7F", {"who": "Bob"}, {"who": "Ada"})
        self.run_in("extra", *commands(DJANGO, "Test it", "join"))
        self._expect("app-2", "/export", {}, ["7F"])
        lines = ("ticket: 7F for Ada", "report: 1 sold, 1 users")
        wait_until(
            lambda: all(line in self.run("docker compose logs") for line in lines), "jobs run"
        )
        self.log_in_and_book(self.site("app-0"))

    def kill_each(self) -> None:
        """Kill one replica after the other. No other replica may restart."""
        for victim in (*self.voters, "extra"):
            before = self.restarts()
            self.kill(victim)
            self.wait_until_healthy()
            if self.restarts() != before + 1:
                raise ScenarioError(f"another replica has ended while {victim} was killed")
        self.report_lost_tasks()

    def kill(self, victim: str) -> None:
        """Kill a replica, whose workers may have taken tasks."""
        self._kills += 1
        faults.kill(self, victim)

    def kill_all(self) -> None:
        """Kill all replicas at once. Docker does not restart them."""
        self._kills += len(self.writers())
        self.run("docker compose kill")

    def restarts(self) -> int:
        """Return how often Docker has restarted any replica."""
        counts = self.run("docker inspect --format '{{.RestartCount}}' $(docker ps -aq)")
        return sum(map(int, counts.split()))

    def _unfinished(self) -> set[str]:
        return {*json.loads(self._curl("app-0", "8000/unfinished"))}

    def _describe_task(self, task: str) -> str:
        if not task.startswith("rq/"):
            return task
        location = self._curl("app-0", f"8000/{task}")
        return f"{task}: {location}"

    def _expect(self, replica: str, path: str, body: object, expected: object) -> None:
        answer = self._curl(replica, f"8001{path} -H 'Host: localhost' --json '{json.dumps(body)}'")
        if json.loads(answer) != expected:
            raise ScenarioError(f"{path} at {replica} gives {answer}")

    def _curl(self, replica: str, port_and_path: str) -> str:
        address = self.load.address_of(replica)
        return self.run(f"curl -fsS --retry 5 --retry-connrefused {address}:{port_and_path}")
