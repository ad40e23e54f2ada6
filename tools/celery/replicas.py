"""Runs the project ``shop.py`` on three replicas, each with gunicorn and a Celery worker."""

import itertools
import shutil
import socket
import sys
from collections import defaultdict
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import urlencode

import psutil
from harness.live.programs import Processes, wait_for

from multipaxos.instruments.cli.server_harness import PORTS, free_ports
from multipaxos.joining.peer_list import PEER_PORT_OFFSET, PROXY_PORT_OFFSET

HERE = Path(__file__).resolve().parent
REPLICAS = range(3)
WEB_PORT_OFFSET = 50
PAGE_TIMEOUT_SECONDS = 100


class Visitor:
    """A browser, which keeps its session's cookie."""

    def __init__(self) -> None:
        self._cookie = ""

    def get(self, port: int, page: str) -> str | None:
        """Return the page, or None if the request fails."""
        connection = HTTPConnection("127.0.0.1", port, timeout=PAGE_TIMEOUT_SECONDS)
        with closing(connection), suppress(OSError, HTTPException):
            connection.request("GET", f"/{page}", headers={"Cookie": self._cookie})
            response = connection.getresponse()
            if response.status == HTTPStatus.OK:
                self._cookie = response.getheader("Set-Cookie", self._cookie).partition(";")[0]
                return response.read().decode()
        return None


class Replicas:
    """The replicas, and the tasks that they have acknowledged."""

    def __init__(self, processes: Processes) -> None:
        self.acknowledged: list[str] = []
        self._processes = processes
        self._ports = _free_replica_ports()
        self._numbers = itertools.count()
        for name in ("shop.py", "shop_settings.py"):
            shutil.copy(HERE / name, processes.directory)
        for step in ("began", "ended"):
            (processes.directory / f"{step}.txt").touch()
        for replica in REPLICAS:
            processes.cleanup.callback(self._kill_background, replica)

    def web_port(self, replica: int) -> int:
        """Return the port of the replica's gunicorn."""
        return self._ports[replica] + WEB_PORT_OFFSET

    def start(self, *replicas: int, python: str = sys.executable) -> None:
        """Start these *replicas*, and wait until each serves sessions and has a working worker."""
        for replica in replicas:
            variables = {
                "DJANGO_SETTINGS_MODULE": "shop_settings",
                "REPLICA": str(replica),
                "MULTIPAXOS_PEERS": ",".join(f"127.0.0.1:{port}" for port in self._ports),
                "MULTIPAXOS_ME": f"127.0.0.1:{self._ports[replica]}",
                "MULTIPAXOS_SECRET": "a secret that protects only this play",
                "MULTIPAXOS_STATE_DIR": self._state_directory(replica),
            }
            address = f"127.0.0.1:{self.web_port(replica)}"
            web = f"gunicorn django.core.wsgi:get_wsgi_application() --workers 4 --bind {address}"
            worker = f"celery --app shop worker --concurrency 2 --hostname {replica} -l INFO"
            self._log_of_worker(replica).write_text("")
            for name, command in (("web", web), ("worker", worker)):
                arguments = [python, "-m", *command.split()]
                self._processes.start(f"{name}{replica}", arguments, **variables)
        wait_for("the replicas", lambda: all(map(self._is_ready, replicas)))

    def stop(self, replica: int) -> None:
        """Stop a replica as a deployment does, with SIGTERM to its two main processes."""
        names = f"web{replica}", f"worker{replica}"
        for name in names:
            psutil.Process(self._processes.pid_of(name)).terminate()
        wait_for("the replica to stop", lambda: all(map(self._processes.has_ended, names)))
        wait_for("its server to stop", lambda: not self._background(replica))

    def kill(self, replica: int) -> None:
        """Kill all processes of a replica."""
        self._processes.kill(f"worker{replica}")
        self._processes.kill(f"web{replica}")
        self._kill_background(replica)

    def server(self, replica: int) -> psutil.Process:
        """Return the replica's server."""
        (server,) = (each for each in self._background(replica) if each.cmdline()[-1] != "proxy")
        return server

    def send(self, replica: int, *, seconds: float = 0, countdown: float = 0) -> bool:
        """Send a task through the replica's web server; return whether it was acknowledged."""
        name = str(next(self._numbers))
        query = urlencode({"name": name, "seconds": seconds, "countdown": countdown})
        if Visitor().get(self.web_port(replica), f"task?{query}") is None:
            return False
        self.acknowledged.append(name)
        return True

    def times(self, step: str) -> dict[str, list[float]]:
        """Return when each task "began", or when it "ended"."""
        times = defaultdict(list)
        for line in (self._processes.directory / f"{step}.txt").read_text().split("\n")[:-1]:
            name, at, _ = line.split()
            times[name].append(float(at))
        return times

    def _is_ready(self, replica: int) -> bool:
        is_worker_ready = " ready." in self._log_of_worker(replica).read_text()
        return is_worker_ready and Visitor().get(self.web_port(replica), "session") is not None

    def _log_of_worker(self, replica: int) -> Path:
        return self._processes.directory / f"worker{replica}.log"

    def _state_directory(self, replica: int) -> str:
        return str(self._processes.directory.resolve() / f"replica{replica}")

    def _background(self, replica: int) -> list[psutil.Process]:
        """Return the replica's server and proxy, which are in no program's process group."""
        directory = self._state_directory(replica)
        processes = psutil.process_iter(["cmdline"])
        return [each for each in processes if directory in (each.info["cmdline"] or ())]

    def _kill_background(self, replica: int) -> None:
        for process in self._background(replica):
            with suppress(psutil.NoSuchProcess):
                process.kill()


def _free_replica_ports() -> list[int]:
    free = set(free_ports(len(PORTS) // 2, socket.SOCK_STREAM, socket.SOCK_DGRAM))
    chosen = []
    for port in sorted(free):
        needed = {port + gap for gap in (0, WEB_PORT_OFFSET, PEER_PORT_OFFSET, PROXY_PORT_OFFSET)}
        if needed <= free:
            free -= needed
            chosen.append(port)
    return chosen[: len(REPLICAS)]
