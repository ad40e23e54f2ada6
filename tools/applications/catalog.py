"""
The Redis applications that are tested against multipaxos, and how each is installed.

Each has instances and a sender. An instance is a worker or a web server: for each job it appends
the job's number, its own name and the time to runs.txt. The sender submits numbered jobs, records
them in sent.txt, and then checks their results; it fails at the first error. Both get $REDIS_URL.
"""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

SOURCES = Path(__file__).resolve().with_name("programs")
BUILD = Path(__file__).resolve().parents[2] / "build" / "applications"


class NotInstalledError(Exception):
    """A program cannot be installed; the message says why."""


@dataclass(frozen=True)
class Program:
    """An application under test."""

    title: str
    installer: str
    """The package manager: pip, npm or apt-get."""
    packages: str
    """The packages to install, separated by spaces."""
    instance: tuple[str, ...]
    """One shell command for each process of an instance."""
    sender: str
    """The shell command that runs the sender."""

    @property
    def home(self) -> Path:
        """The directory into which the packages are installed."""
        return BUILD / "".join(filter(str.isalnum, self.title.lower()))

    def environment(self) -> dict[str, str]:
        """Return the variables with which its commands find their code."""
        return {
            "PATH": f"{self.home / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "NODE_PATH": str(self.home / "node_modules"),
            "PYTHONPATH": str(SOURCES),
            "SOURCES": str(SOURCES),
        }

    def install(self) -> str:
        """Install the program if necessary, and return the version of its first package."""
        if self.installer == "apt-get":
            executable = self.instance[0].split()[0]
            _require_command(executable, self.packages)
            return _output_of(executable, "--version").split()[-1]
        marker_file = self.home / "installed.txt"
        packages = self.packages.split()
        if not (marker_file.exists() and marker_file.read_text() == self.packages):
            shutil.rmtree(self.home, ignore_errors=True)
            if self.installer == "npm":
                _require_command("npm", "npm")
                options = "--ignore-scripts", "--no-audit", "--prefix", self.home
                _output_of("npm", "install", *options, *packages)
            else:
                _output_of(sys.executable, "-m", "venv", "--without-pip", self.home)
                pip = sys.executable, "-m", "pip", "--python", self.home
                _output_of(*pip, "install", "--no-compile", *packages)
            marker_file.write_text(self.packages)
        return packages[0].replace("==", "@").rpartition("@")[2]


def _require_command(command: str, package: str) -> None:
    if shutil.which(command) is None:
        raise NotInstalledError(f"{command} is missing: apt-get install {package}")


def _output_of(*command: str | Path) -> str:
    completed = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 - ours
    if completed.returncode:
        print(completed.stderr, file=sys.stderr)
        raise NotInstalledError("its installation has failed")
    return completed.stdout


def _python(title: str, packages: str, module: str, *instance: str) -> Program:
    return Program(title, "pip", packages, instance, f"python -c 'import {module} as m; m.send()'")


def _node(title: str, packages: str, script: str) -> Program:
    command = f'node "$SOURCES"/{script}'
    return Program(title, "npm", packages, (command,), f"{command} send")


def _socket_io(adapter: str, package: str) -> Program:
    packages = f"@socket.io/{package} socket.io@4.8.4 socket.io-client@4.8.4 redis@6.4.0"
    return _node(f"Socket.IO's {adapter} adapter", packages, f"socket_io.cjs {adapter}")


_CELERY = "celery[redis]==5.7.0 kombu==5.7.0"
PROGRAMS = {
    "django": _python(
        "Django: cache, sessions, Channels and Celery, in three databases",
        f"django==5.2.20 channels==4.3.2 channels-redis==4.3.0 daphne==4.2.3 {_CELERY} "
        "redis==7.4.1 websockets==17.4",
        "django_site",
        "daphne --port $PORT django_site:application",
        "celery -A django_site worker --hostname $INSTANCE",
    ),
    "celery": _python(
        "Celery",
        f"{_CELERY} redis==8.2.1",
        "celery_jobs",
        "celery -A celery_jobs worker --hostname $INSTANCE",
    ),
    # programs/notes.py has no settings. "--config" only preloads it, before the worker forks.
    "rq": _python(
        "RQ", "rq==3.1.0 redis==8.2.1", "rq_jobs", "rq worker --url $REDIS_URL --config notes"
    ),
    "arq": _python("arq", "arq==0.28.0 redis==5.3.1", "arq_jobs", "arq arq_jobs.WorkerSettings"),
    "taskiq": _python(
        "taskiq",
        "taskiq==0.13.0 taskiq-redis==1.2.4 redis==8.2.1",
        "taskiq_jobs",
        "taskiq worker taskiq_jobs:broker",
    ),
    "saq": _python(
        "SAQ", "saq==0.26.4 redis==7.4.1 typing-extensions", "saq_jobs", "saq saq_jobs.settings"
    ),
    "dramatiq": _python(
        "Dramatiq", "dramatiq[redis]==2.2.1 redis==8.2.1", "dramatiq_jobs", "dramatiq dramatiq_jobs"
    ),
    "bullmq": _node("BullMQ", "bullmq@6.9.0 ioredis@6.2.0", "bullmq_jobs.cjs"),
    "sidekiq": Program(
        "Sidekiq",
        "apt-get",
        "ruby-sidekiq",
        ('sidekiq -r "$SOURCES"/sidekiq_jobs.rb',),
        'ruby "$SOURCES"/sidekiq_jobs.rb',
    ),
    "socket.io": _socket_io("Redis", "redis-adapter@8.3.0"),
    "socket.io-sharded": _socket_io("sharded", "redis-adapter@8.3.0"),
    "socket.io-streams": _socket_io("streams", "redis-streams-adapter@0.3.1"),
}
