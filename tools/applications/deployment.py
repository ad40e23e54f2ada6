"""
Runs a Redis application under test, and counts its lost and repeated jobs.

A sender process submits numbered jobs, and instances (workers or web servers) run them. Both record
each job in a file.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

from harness.live.programs import Processes
from tools.applications.catalog import Program

from multipaxos.instruments.cli.server_harness import loopback_servers

SENDER = "sender"


class JobRecord(NamedTuple):
    """The *instance* has sent or run the job with this *number*, at a Unix *time*."""

    number: int
    instance: str
    time: float


class Deployment:
    """An installed *program* among *processes*, with an instance for each name in *urls*."""

    def __init__(self, program: Program, processes: Processes, urls: Mapping[str, str]) -> None:
        self._program = program
        self._processes = processes
        self._urls = urls
        self._ports = {
            name: str(server.client.port) for name, server in loopback_servers([*urls]).items()
        }
        self._started: set[str] = set()
        self._first_number = 0
        self._records_and_offsets: dict[str, tuple[list[JobRecord], int]] = {}

    def start(self, only: Collection[str] = ()) -> None:
        """Start all processes of all instances, or just the processes named in *only*."""
        for name, url in self._urls.items():
            for position, command in enumerate(self._program.instance, 1):
                environment = {"REDIS_URL": url, "INSTANCE": name, "PORT": self._ports[name]}
                process = f"instance-{name}{position}"
                if not only or process in only:
                    self._start(process, command, environment)

    def send(self, url: str, jobs: int, *, pause_seconds: float = 0) -> None:
        """Start a sender that submits this many *jobs* to *url*. Kills any earlier sender."""
        for flag in ("checked", "enough"):
            (self._processes.directory / flag).unlink(missing_ok=True)
        environment = {
            "REDIS_URL": url,
            "INSTANCE": SENDER,
            "PORTS": " ".join(self._ports.values()),
            "JOBS": str(jobs),
            "PAUSE_SECONDS": str(pause_seconds),
            "FIRST": str(self._first_number),
        }
        self._first_number += jobs
        self._start(SENDER, f"{self._program.sender} && touch checked", environment)

    def instances(self) -> list[str]:
        """Return the names of the instances' processes."""
        return [name for name in self._started if name != SENDER]

    def kill(self, name: str) -> None:
        """Kill the process *name*, without counting it as failed."""
        self._processes.kill(name)
        self._started.remove(name)

    def stop_sending(self) -> None:
        """Signal the sender to stop submitting jobs and check their results."""
        (self._processes.directory / "enough").touch()

    def is_checked(self) -> bool:
        """Return whether the sender has verified all results."""
        return (self._processes.directory / "checked").exists()

    def failed(self) -> list[str]:
        """Return the processes that have ended before their work was done."""
        ended = filter(self._processes.has_ended, sorted(self._started))
        return [name for name in ended if not (name == SENDER and self.is_checked())]

    def sent(self) -> list[JobRecord]:
        """Return the jobs that were acknowledged."""
        return self._read_records("sent.txt")

    def runs(self) -> list[JobRecord]:
        """Return each run of a job."""
        return self._read_records("runs.txt")

    def lost(self) -> int:
        """Return how many acknowledged jobs have not run."""
        sent_numbers = {record.number for record in self.sent()}
        run_numbers = {record.number for record in self.runs()}
        return len(sent_numbers - run_numbers)

    def repeated(self) -> int:
        """Return how many jobs have run more than once."""
        run_counts = Counter(record.number for record in self.runs())
        return sum(count > 1 for count in run_counts.values())

    def _start(self, name: str, command: str, environment: Mapping[str, str]) -> None:
        if name in self._started:
            self._processes.kill(name)
        self._processes.start(
            name, ["sh", "-c", command], **self._program.environment(), **environment
        )
        self._started.add(name)

    def _read_records(self, name: str) -> list[JobRecord]:
        records, offset = self._records_and_offsets.get(name, ([], 0))
        with suppress(FileNotFoundError), (self._processes.directory / name).open() as file:
            file.seek(offset)
            for line in file.read().split("\n")[:-1]:
                number, instance, time = line.split()
                records.append(JobRecord(int(number), instance, float(time)))
                offset += len(line) + 1
        self._records_and_offsets[name] = records, offset
        return [*records]
