"""One run: forms a cluster, lets the clients write through two faults, and checks the writes."""

import json
import subprocess
import time
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP

import click
from tools.surroundings.deployment import NAMES, Deployment, plain_deployment
from tools.surroundings.releases import install
from tools.surroundings.replicas import Replica, start_replicas
from tools.surroundings.results import Run, SetupError, Tally
from tools.surroundings.rows import Row

from multipaxos.instruments.cli.server_harness import wait_until

WAIT_SECONDS = 45.0
"""How long the cluster may take to serve, and to return the writes of one kind of client."""
PAUSE_AT, RESUME_AT, KILL_AT = 0.2, 0.3, 0.6
"""When the faults happen, as fractions of the time for which the clients write."""


class OutageError(Exception):
    """The cluster does not serve, so the run cannot go on."""


def run_workload(row: Row, commit: str, directory: Path, seconds: float) -> Run:
    """Run *commit* in *row*, with clients that write for *seconds*. Logs stay in *directory*."""
    run = Run()
    replicas: list[Replica] = []
    try:
        venv = install(commit, has_oldest_dependencies=row.has_oldest_dependencies)
        with plain_deployment(directory, venv) as deployment:
            row.arrange(deployment)
            replicas = start_replicas(deployment)
            _require_in_force(row, deployment, replicas)
            _exercise(replicas, run, seconds)
            row.check_afterwards(deployment)
    except OutageError as error:
        run.faults.append(str(error))
    except (SetupError, OSError, subprocess.CalledProcessError, click.ClickException) as error:
        run.error = str(error)
    run.faults += [halt for replica in replicas for halt in replica.server_log().halts()]
    # Only the logs are worth their space.
    for state in directory.glob("*/app-*/app-*"):
        state.unlink()
    return run


def _require_in_force(row: Row, deployment: Deployment, replicas: list[Replica]) -> None:
    for number, replica in enumerate(replicas):
        facts = replica.call("facts", NAMES[number - 1])
        path = deployment.directory / f"{replica.name}.json"
        path.write_text(json.dumps(facts, indent=1))
        if not row.is_in_force(facts):
            raise SetupError(f"the row is not in force on {replica.name}: see {path}")


def _exercise(replicas: list[Replica], run: Run, seconds: float) -> None:
    for replica in replicas:
        replica.call("join")
    _wait_until_all_serve(replicas, "at the start")
    master = _master(replicas)
    paused, other = (replica for replica in replicas if replica is not master)
    # Each kind of client has the same place in every run, so that the rates can be compared.
    master.call("prepare", ["store"], WAIT_SECONDS)
    paused.call("prepare", ["lock", "django", "direct"], WAIT_SECONDS)
    other.call("prepare", ["proxy"], WAIT_SECONDS)
    for replica in replicas:
        replica.call("start", seconds)
    _inject_faults(replicas, paused, seconds)
    for replica in replicas:
        run.tallies |= {kind: Tally(**tally) for kind, tally in replica.call("tallies").items()}
    _wait_until_all_serve(replicas, "at the end")
    for replica in replicas:
        run.faults += replica.call("read_back", WAIT_SECONDS)


def _inject_faults(replicas: list[Replica], paused: Replica, seconds: float) -> None:
    time.sleep(PAUSE_AT * seconds)
    paused.signal_server(SIGSTOP)
    time.sleep((RESUME_AT - PAUSE_AT) * seconds)
    paused.signal_server(SIGCONT)
    time.sleep((KILL_AT - RESUME_AT) * seconds)
    _master(replicas).signal_server(SIGKILL)


def _master(replicas: list[Replica]) -> Replica:
    _, name = max(replica.server_log().latest_master() for replica in replicas)
    return replicas[NAMES.index(name)]


def _wait_until_all_serve(replicas: list[Replica], when: str) -> None:
    def all_serve() -> bool:
        logs = [replica.server_log() for replica in replicas]
        return all(log.is_serving() and all(log.latest_master()) for log in logs)

    if not wait_until(all_serve, seconds=WAIT_SECONDS):
        raise OutageError(f"did not have three servers and a master in {WAIT_SECONDS:g} s {when}")
