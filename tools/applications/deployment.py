"""A program's instances and its sender, and what they have done."""

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from tools.applications.catalog import Program
from tools.celery.servers import Processes

from multipaxos.instruments.cli.processes import loopback_servers

SENDER = "sender"


class Note(NamedTuple):
    """The *instance* has sent or run the job with this *number*, at a Unix *time*."""

    number: int
    instance: str
    time: float


class Deployment:
    """An installed *program* among *processes*, with an instance for each name in *urls*."""

    def __init__(self, program: Program, processes: Processes, urls: Mapping[str, str]) -> None:
        """Start nothing yet."""
        self._program, self._processes, self._urls = program, processes, urls
        self._ports = {
            name: str(one.client.port) for name, one in loopback_servers([*urls]).items()
        }
        self._started: list[str] = []

    def start(self) -> None:
        """Start the instances."""
        for name, url in self._urls.items():
            for place, command in enumerate(self._program.instance, 1):
                own = {"REDIS_URL": url, "INSTANCE": name, "PORT": self._ports[name]}
                self._start(f"instance-{name}{place}", command, own)

    def send(self, url: str, jobs: int, *, pause_seconds: float = 0) -> None:
        """Begin to send so many *jobs* to *url*, one after the other."""
        own = {"REDIS_URL": url, "INSTANCE": SENDER, "PORTS": " ".join(self._ports.values())}
        own |= {"JOBS": str(jobs), "PAUSE_SECONDS": str(pause_seconds)}
        self._start(SENDER, f"{self._program.sender} && touch checked", own)

    def stop_sending(self) -> None:
        """Have the sender go on to check its results."""
        (self._processes.directory / "enough").touch()

    def is_checked(self) -> bool:
        """Tell whether the sender has found all results right."""
        return (self._processes.directory / "checked").exists()

    def failed(self) -> list[str]:
        """Return the processes that have ended before their work was done."""
        ended = filter(self._processes.has_ended, self._started)
        return [name for name in ended if not (name == SENDER and self.is_checked())]

    def sent(self) -> list[Note]:
        """Return the jobs that were acknowledged."""
        return self._notes("sent.txt")

    def runs(self) -> list[Note]:
        """Return each run of a job."""
        return self._notes("runs.txt")

    def lost(self) -> int:
        """Return how many acknowledged jobs have not run."""
        return len({one.number for one in self.sent()} - {one.number for one in self.runs()})

    def repeated(self) -> int:
        """Return how many jobs have run more than once."""
        return sum(count > 1 for count in Counter(one.number for one in self.runs()).values())

    def _start(self, name: str, command: str, own: Mapping[str, str]) -> None:
        self._processes.start(name, ["sh", "-c", command], **self._program.environment(), **own)
        self._started.append(name)

    def _notes(self, name: str) -> list[Note]:
        path = self._processes.directory / name
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [Note(int(number), who, float(time)) for number, who, time in map(str.split, lines)]
