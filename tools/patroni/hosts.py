"""Three local test hosts, each with Patroni, PostgreSQL and an embedded multipaxos server."""

import os
import pwd
import shutil
import signal
import site
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import psutil
import psycopg2
import yaml
from harness.writes import Clients, Ledger, Outcome

import multipaxos
from multipaxos.instruments.cli.server_harness import free_ports

A = TypeVar("A")

NAMES = ("pg1", "pg2", "pg3")
SECONDS_MAX = 240
"""The longest wait for anything."""
USER = "nobody"
"""The user that runs the hosts if we are root, because PostgreSQL refuses to run as root."""
EXIT_MISSING_PREREQUISITE = 3
"""The exit code if a prerequisite is missing."""


def missing_prerequisite(what: str) -> SystemExit:
    """Print *what* prerequisite is missing, and return the SystemExit to raise."""
    print(what, file=sys.stderr)
    return SystemExit(EXIT_MISSING_PREREQUISITE)


@dataclass
class Host:
    """A Patroni called *name*, which *python* runs in *directory*, and its PostgreSQL."""

    name: str
    directory: Path
    port: int
    python: list[str]
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start Patroni, which starts the rest."""
        command = [*self.python, "-m", "patroni", "patroni.yml"]
        with (self.directory / "patroni.log").open("a") as log:
            self.process = subprocess.Popen(  # noqa: S603 - a command of our own
                command, cwd=self.directory, stdout=log, stderr=log, start_new_session=True
            )

    def stop(self) -> None:
        """Let Patroni stop. If the cluster is paused, PostgreSQL keeps running."""
        assert self.process is not None
        self.process.terminate()
        self.process.wait()

    def use_store(self, section: Mapping[str, Any]) -> dict[str, Any]:
        """Replace the DCS section of patroni.yml by *section*, and return the old section."""
        path = self.directory / "patroni.yml"
        settings = yaml.safe_load(path.read_text())
        old = {key: settings.pop(key) for key in ("multipaxos", "raft", "etcd3") if key in settings}
        path.write_text(yaml.safe_dump(settings | section))
        return old

    def control(self, *arguments: str, check: bool = False) -> str:
        """Run ``patronictl`` here, and return what it prints."""
        command = [*self.python, "../patronictl.py", "--config-file", "patroni.yml", *arguments]
        return subprocess.run(  # noqa: S603 - a command of our own
            command, cwd=self.directory, capture_output=True, text=True, check=check
        ).stdout

    def members(self) -> str:
        """Return what ``patronictl list`` prints here."""
        return self.control("list")

    def processes(self) -> list[psutil.Process]:
        """Find this host's processes by working directory, since PostgreSQL detaches itself."""
        processes = psutil.process_iter(["cwd"])
        return [
            process
            for process in processes
            if Path(process.info["cwd"] or "/").is_relative_to(self.directory)
        ]

    def execute(self, statement: str) -> list[Any] | None:
        """Commit *statement*; return the first column of its rows, or None if it fails."""
        options = {"host": str(self.directory), "port": self.port, "user": "postgres"}
        with (
            suppress(psycopg2.Error),
            closing(psycopg2.connect(**options, connect_timeout=5)) as connection,
        ):
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute(statement)
            return [row[0] for row in cursor] if cursor.description else []
        return None

    def standbys(self) -> list[str]:
        """Return the sync state of each standby; the list is empty unless this host is primary."""
        query = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'"
        return self.execute(query) or []


def kill(*hosts: Host) -> None:
    """Kill everything on *hosts* at once, as a power cut would."""
    while victims := [process for host in hosts for process in host.processes()]:
        for process in victims:
            with suppress(psutil.NoSuchProcess):
                process.kill()
    for host in hosts:
        if host.process is not None:
            host.process.wait()


def wait_for(what: str, find: Callable[[], A | None]) -> A:
    """Poll *find*, and return its first true result; exit if *what* never happens."""
    deadline = time.monotonic() + SECONDS_MAX
    while not (result := find()):
        if time.monotonic() > deadline:
            sys.exit(f"Waited {SECONDS_MAX} s in vain for {what}.")
        time.sleep(0.2)
    return result


def primary_of(hosts: Sequence[Host]) -> Host:
    """Return the primary, once all other *hosts* replicate from it, at least one synchronously."""

    def leads(host: Host) -> bool:
        standbys = host.standbys()
        is_followed = "sync" in standbys and len(standbys) >= len(hosts) - 1
        # Patroni promotes only a standby that it has recorded as synchronous, a loop later.
        return is_followed and "Sync Standby" in host.members()

    return wait_for("a primary with its standbys", lambda: next(filter(leads, hosts), None))


class Writer:
    """Inserts numbered rows at whichever host takes them."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        self._ledger = Ledger()
        self._numbers = count()
        self._clients = Clients()
        # A thread for each host, because a primary that is cut off leaves a commit hanging.
        for host in hosts:
            self._clients.repeat(partial(self._write, host), interval_seconds=0.05)

    @property
    def committed(self) -> list[str]:
        """The numbers of the rows that were committed."""
        return self._ledger.acknowledged()

    def wait_for_rows(self, rows: int) -> None:
        """Wait until so many more *rows* are committed."""
        wanted = len(self.committed) + rows
        wait_for(f"{rows} more rows", lambda: len(self.committed) >= wanted)

    def end_and_count(self, primary: Host) -> int:
        """Stop writing, and print and return how many committed rows *primary* lacks."""
        self._clients.stopping.set()
        ledger = self._ledger.copy()  # A commit that still hangs may end after the read.
        stored = Counter(map(str, primary.execute("SELECT number FROM rows") or ()))
        lost = ledger.lost(stored)
        print(
            f"{len(ledger.acknowledged())} rows were committed, and {len(lost)} of them are lost."
        )
        return len(lost)

    def _write(self, host: Host) -> None:
        number = next(self._numbers)
        if host.execute(f"INSERT INTO rows VALUES ({number})") is None:  # noqa: S608 - a number
            self._clients.stopping.wait(0.5)
        else:
            self._ledger.record(str(number), Outcome.ACKNOWLEDGED)


@contextmanager
def running_hosts(
    addresses: Mapping[str, str],
    enter: Callable[[str], list[str]] = lambda _: [],
    *,
    prepare: Callable[[Host], None] = lambda _: None,
) -> Iterator[list[Host]]:
    """
    Start a host for each of *addresses*, by name, and yield them once they have a table ``rows``.

    *enter* returns the prefix that runs a command on a host, and *prepare* gets each host before
    it starts. After a failure, the logs are kept.
    """
    programs = _postgresql_programs()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="failover-")).resolve()
    hosts: list[Host] = []
    try:
        python = _python_for(directory)
        (directory / "patronictl.py").write_text("from patroni.ctl import ctl; ctl()")
        for name, settings in _settings(addresses, directory, programs).items():
            (directory / name).mkdir()
            (directory / name / "patroni.yml").write_text(yaml.safe_dump(settings))
            if os.geteuid() == 0:
                shutil.chown(directory / name, USER)
            port = int(settings["postgresql"]["listen"].rpartition(":")[2])
            hosts.append(Host(name, directory / name, port, [*enter(name), *python]))
            prepare(hosts[-1])
            hosts[-1].start()
        primary = primary_of(hosts)
        wait_for("a table", lambda: primary.execute("CREATE TABLE rows (number int)") is not None)
        yield hosts
    except BaseException:
        print(f"The logs are in {directory}.", file=sys.stderr)
        raise
    finally:
        kill(*hosts)
    shutil.rmtree(directory)


def _settings(addresses: Mapping[str, str], directory: Path, programs: Path) -> dict[str, Any]:
    """Return each host's YAML: that of docs/patroni.md, with the shortest times and free ports."""
    ports = iter(free_ports(4 * len(addresses), socket.SOCK_DGRAM, socket.SOCK_STREAM))

    def free(name: str) -> str:
        return f"{addresses[name]}:{next(ports)}"

    def listening(name: str) -> dict[str, str]:
        return dict.fromkeys(("listen", "connect_address"), free(name))

    servers = {name: {"peer": free(name), "client": free(name)} for name in addresses}
    shared = {
        "ttl": 20,
        "loop_wait": 2,
        "retry_timeout": 8,
        "synchronous_mode": True,
        "synchronous_mode_strict": True,
        "postgresql": {
            "use_pg_rewind": True,
            "pg_hba": [
                "local all all trust",
                "host all,replication all samenet scram-sha-256",
            ],
        },
    }
    password = os.urandom(12).hex()
    return {
        name: {
            "scope": "main",
            "name": name,
            "multipaxos": {
                "data_dir": "multipaxos",
                "servers": servers,
                "password": password,
                "options": {"trusted_network": True},  # It is loopback, or a namespace of ours.
            },
            "restapi": {
                **listening(name),
                "authentication": {"username": "patroni", "password": password},
            },
            "bootstrap": {"dcs": shared, "initdb": ["data-checksums", "no-sync", "no-locale"]},
            "postgresql": {
                **listening(name),
                "bin_dir": str(programs),
                "data_dir": "postgresql",
                "pgpass": str(directory / name / "pgpass"),
                "basebackup": [{"checkpoint": "fast"}],
                "parameters": {"unix_socket_directories": str(directory / name)},
                "authentication": {
                    "superuser": {"username": "postgres", "password": password},
                    "replication": {"username": "replicator", "password": password},
                },
            },
        }
        for name in addresses
    }


def _postgresql_programs() -> Path:
    """Return the directory of PostgreSQL's server, which Debian keeps off the PATH."""
    postgres = shutil.which("postgres") or max(
        Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None
    )
    if postgres is None:
        raise missing_prerequisite("This needs PostgreSQL's server: apt-get install postgresql")
    return Path(postgres).resolve().parent


def _python_for(directory: Path) -> list[str]:
    """Return the command that runs Python with our packages, as a user other than root."""
    if os.geteuid() != 0:
        return [sys.executable]
    user = pwd.getpwnam(USER)
    shutil.chown(directory, USER)
    as_user = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
    as_user += ["env", f"HOME={directory}"]

    def works(python: object) -> bool:
        command = [*as_user, str(python), "-c", "import multipaxos.patroni.multipaxos"]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0  # noqa: S603

    if works(sys.executable):
        return [*as_user, sys.executable]
    # Python or the packages are in a place that only root can read, such as root's home.
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    system = shutil.which(version, path=os.defpath)
    venv = directory / "venv"
    if system is not None:
        subprocess.run([system, "-m", "venv", "--without-pip", venv], check=True)  # noqa: S603
        packages = venv / "lib" / version / "site-packages"
        package_dirs = [Path(multipaxos.__file__).parents[1], *map(Path, site.getsitepackages())]
        lines = [
            f"import site; site.addsitedir({str(package_dir)!r})\n" for package_dir in package_dirs
        ]
        (packages / "packages.pth").write_text("".join(lines))
        if not works(venv / "bin" / "python"):
            (packages / "packages.pth").unlink()
            for package_dir in filter(Path.is_dir, package_dirs):
                shutil.copytree(package_dir, packages, dirs_exist_ok=True)
        if works(venv / "bin" / "python"):
            return [*as_user, str(venv / "bin" / "python")]
    raise missing_prerequisite(
        f"PostgreSQL refuses root, and {USER} can run no {version}: run this as another user"
    )
