"""
Tests that stopping the systemd units of docs/deploy.md loses no Celery task.

The units run "hall", the manual's Django project. Each booked seat queues a task that logs a
ticket. The first unit to start on a host also spawns the multipaxos server. The first process to
use the broker spawns the proxy.
"""

import re
import secrets
import shlex
import shutil
import sys
import time
from itertools import product
from pathlib import Path

from tools.containers.manual import DEPLOY, blocks, commands, django_project_files
from tools.hosts.machines import CHECKOUT, Machine, run, wait_for
from tools.hosts.operator import Operator, log

from multipaxos.configuration import new_cluster

WEB = "hall-web"
WORKER = "hall-worker"
CHANGE = "a change of the settings"
BOTH = f"{WEB} {WORKER}"
LIBRARIES = ("django", "gunicorn", "celery", "redis")
TASKS_PER_STOP = 24
DRAIN_SECONDS = 30
SLOW_TASKS = """
import time
from celery.signals import task_prerun

task_prerun.connect(lambda **_: time.sleep(1), weak=False)
"""
BOOK = """
import sys
from urllib.request import urlopen

for seat in sys.argv[1:]:
    urlopen(f"http://127.0.0.1:8000/seats/{seat}", b'{"who": "Ada"}').close()
"""


def check_units(operator: Operator) -> None:
    """Exit if a stop on host A loses a task, or if the default KillMode gets no warning."""
    hosts = [operator.hosts[name] for name in "ABC"]
    _deploy(hosts)
    host, web_host, _ = hosts
    stops = (f"stop {WORKER}", f"restart {WORKER}", f"stop {WEB}", f"stop {BOTH}", "reboot", CHANGE)
    for owner, stop in product((WORKER, WEB), stops):
        seats = _stop_during_tasks(host, web_host, owner=owner, stop=stop)
        wait_for("all tasks to run", lambda: seats <= _tickets(host))  # noqa: B023 - called at once
        log(f"{stop}, with the server in {owner}: all {len(seats)} tasks have run")
    if "KillMode" in _journal(host):
        sys.exit("The proxy has warned, although the units are right.")

    _run_on(host, "sed -i /KillMode/d /etc/systemd/system/hall-*; systemctl daemon-reload")
    seats = _stop_during_tasks(host, web_host, owner=WORKER, stop=f"stop {BOTH}")
    wait_for("the proxy's warning", lambda: "KillMode=process" in _journal(host))
    time.sleep(DRAIN_SECONDS)
    log(f"without KillMode, the proxy warns, and {len(seats - _tickets(host))} tasks have not run")


def _deploy(hosts: list[Machine]) -> None:
    """Start the project on all *hosts*. Only the first keeps its worker, and so gets all tasks."""
    wheels = hosts[0].folder / "django-wheels"
    shutil.copytree(hosts[0].cache / "wheels", wheels, dirs_exist_ok=True)
    pip = (sys.executable, "-m", "pip", "-qq")
    download = (*pip, "download", "--python-version=3.11", "--only-binary=:all:", "--dest", wheels)
    # redis-py needs async-timeout only with the hosts' Python, which may be older than ours.
    run(*download, *LIBRARIES, "async-timeout")
    run(*pip, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", wheels, CHECKOUT)
    peers = ",".join(host.address for host in hosts)
    variables = f"MULTIPAXOS_PEERS={peers}\nMULTIPAXOS_SECRET={secrets.token_hex(32)}\n"
    variables += "MULTIPAXOS_STATE_DIR=/var/lib/hall/multipaxos\n"
    variables += f"MULTIPAXOS_NEW_CLUSTER={new_cluster.today()}\n"
    for host in hosts:
        _install(host, wheels, variables)
    for host in hosts:
        _run_on(host, f"systemctl enable --now {BOTH}")
    wait_for("the first booking", lambda: hosts[1].shell(_booking({"first"})).returncode == 0)
    for host in hosts[1:]:
        _run_on(host, f"systemctl stop {WORKER}")


def _install(host: Machine, wheels: Path, variables: str) -> None:
    shutil.copytree(wheels, host.root / "srv/wheels")
    _run_on(
        host,
        "useradd --system --create-home hall; mkdir /opt/hall; cd /opt/hall; python3 -m venv .venv;"
        f".venv/bin/pip install --find-links /srv/wheels multipaxos {' '.join(LIBRARIES)};"
        ".venv/bin/django-admin startproject hall .; .venv/bin/python manage.py migrate",
    )
    project = django_project_files(uses_celery=True)
    files = {f"/opt/hall/{name}": text for name, text in project.items()}
    settings = "/opt/hall/hall/settings.py"
    files[settings] = (host.root / settings.lstrip("/")).read_text() + files[settings]
    files["/opt/hall/hall/tasks.py"] += SLOW_TASKS
    files["/etc/hall.env"] = variables
    for unit in blocks(DEPLOY, "With systemd", "ini service"):
        files[unit.splitlines()[0].removeprefix("# ")] = unit
    for name, text in files.items():
        (host.root / name.lstrip("/")).write_text(text)
    (host.root / "etc/hall.env").chmod(0o600)


def _stop_during_tasks(host: Machine, web_host: Machine, *, owner: str, stop: str) -> set[str]:
    """Book seats at *web_host*, and *stop* the busy *host*, whose unit *owner* runs the server."""
    _run_on(host, f"systemctl stop {BOTH}")
    seats = {secrets.token_hex(4) for _ in range(TASKS_PER_STOP)}
    _run_on(web_host, _booking(seats))
    wait_for("the end of the server and the proxy", lambda: not _background_pids(host, BOTH))
    _run_on(host, f"systemctl start {owner}")
    if owner == WEB:  # gunicorn starts the proxy only when it sends a task.
        wait_for("a booking", lambda: host.shell(_booking({"first"})).returncode == 0)
    wait_for("a server and a proxy", lambda: len(_background_pids(host, owner)) > 1)
    _run_on(host, f"systemctl start {BOTH}")
    wait_for("the first task", lambda: seats & _tickets(host))
    if stop == "reboot":
        read_boot_id = "cat /proc/sys/kernel/random/boot_id"
        before = _run_on(host, read_boot_id)
        host.shell("systemctl reboot")
        wait_for("the reboot", lambda: host.shell(read_boot_id).stdout not in ("", before))
    elif stop == CHANGE:
        _change_settings(host, lease_seconds=2 if owner == WORKER else 1)
    else:
        _run_on(host, f"systemctl {stop}; systemctl start {BOTH}")
    return seats


def _change_settings(host: Machine, *, lease_seconds: int) -> None:
    old_pids = _background_pids(host, BOTH)
    _run_on(host, f"echo MULTIPAXOS_SETTINGS=lease_seconds={lease_seconds} >>/etc/hall.env")
    *stopping, start, await_ready = commands(DEPLOY, "With systemd", "systemd")
    for command in stopping:
        _run_on(host, command)
    if old_pids & _background_pids(host, BOTH):
        sys.exit("The guide's commands have not waited for the old server and proxy.")
    _run_on(host, start)
    _run_on(host, await_ready)


def _background_pids(host: Machine, units: str) -> set[str]:
    listed = host.shell(f"systemctl status --full --lines=0 {units}").stdout
    return {*re.findall(r"(\d+) .*joining\.background", listed)}


def _booking(seats: set[str]) -> str:
    return shlex.join(["python3", "-c", BOOK, *seats])


def _tickets(host: Machine) -> set[str]:
    return {*re.findall(r"ticket: (\w+)", _journal(host))}


def _journal(host: Machine) -> str:
    return host.shell("journalctl --unit 'hall-*' --output cat").stdout


def _run_on(host: Machine, line: str) -> str:
    completed = host.shell(f"({line})")
    if completed.returncode:
        sys.exit(f"On {host.name}, this has failed: {line}\n{completed.stdout}")
    return completed.stdout
