"""
The faults of the storm, a test of real servers under load: one function for each kind of fault.

Each function injects its fault, calls *wait*, which returns when the fault has lasted long enough,
and repairs it. Afterwards all servers must serve again.
"""

import resource
import sys
from collections.abc import Callable
from pathlib import Path
from threading import Event

from click.testing import CliRunner
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX
from tools.storm.cluster import StormCluster
from tools.storm.odd_machine import JUMPING_CLOCK, SLOW_DISK

from multipaxos.cli import main
from multipaxos.configuration.cluster_key import fingerprints_of, read_keys
from multipaxos.instruments.cli.server_harness import wait_until

Wait = Callable[[], None]
Fault = Callable[[StormCluster, Wait], None]

HOST_FAULT_SCRIPT = str(Path(__file__).with_name("odd_machine.py"))


def master_dies(cluster: StormCluster, wait: Wait) -> None:
    """Kill the master with SIGKILL, and restart it later."""
    _kill_and_restart(cluster, wait, cluster.master)


def follower_dies(cluster: StormCluster, wait: Wait) -> None:
    """Kill a follower, which may have forwarded requests."""
    _kill_and_restart(cluster, wait, cluster.follower)


def majority_dies(cluster: StormCluster, wait: Wait) -> None:
    """Kill the master and a follower. Restart the follower at once, and the old master later."""
    master = cluster.master
    follower = cluster.follower
    cluster.kill(master, follower)
    cluster.launch(follower)
    wait()
    cluster.launch(master)


def all_die(cluster: StormCluster, wait: Wait) -> None:
    """Kill all servers at once, as a power cut does, and restart them."""
    cluster.kill(*UIDS)
    cluster.launch(*UIDS)
    wait()


def master_sleeps(cluster: StormCluster, wait: Wait) -> None:
    """Pause the master, like a virtual machine that is being migrated."""
    _pause_and_resume(cluster, wait, cluster.master)


def follower_sleeps(cluster: StormCluster, wait: Wait) -> None:
    """Pause a follower. It resumes with requests that their clients have retried elsewhere."""
    _pause_and_resume(cluster, wait, cluster.follower)


def master_is_cut_off(cluster: StormCluster, wait: Wait) -> None:
    """Cut the master off from the other servers; clients reach all of them."""
    uid = cluster.master
    others = [other for other in UIDS if other != uid]
    pairs = [[uid, other] for other in others] + [[other, uid] for other in others]
    _degrade_network(cluster, wait, blocked=pairs)


def network_is_poor(cluster: StormCluster, wait: Wait) -> None:
    """Lose a tenth of all messages between servers, and delay the others."""
    delay_seconds = cluster.round_trip_seconds / 2 + 0.005
    _degrade_network(cluster, wait, loss=0.1, delay_seconds=delay_seconds)


def disk_is_full(cluster: StormCluster, wait: Wait) -> None:
    """Make the master's disk writes fail: it must exit with code 1. Then restart it."""
    uid = cluster.master
    process = cluster.processes.pop(uid)
    _, hard_limit = resource.prlimit(process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (0, hard_limit))
    assert wait_until(lambda: process.exit_code is not None, seconds=WAIT_SECONDS_MAX)
    assert process.exit_code == 1, (process.exit_code, process.lines[-5:])
    wait()
    cluster.launch(uid)


def disk_is_lost(cluster: StormCluster, wait: Wait) -> None:
    """Give a follower an empty disk: it learns everything from the others."""
    uid = cluster.follower
    cluster.kill(uid)
    for file in cluster.state_directory.glob(f"{uid}[.-]*"):
        file.unlink()
    cluster.launch(uid)
    wait()


def disk_is_slow(cluster: StormCluster, wait: Wait) -> None:
    """Let each save of a follower take 50 ms longer."""
    _run_with_host_fault(cluster, wait, SLOW_DISK)


def clock_is_set(cluster: StormCluster, wait: Wait) -> None:
    """Make a server's wall clock jump an hour ahead or behind, twice a second."""
    _run_with_host_fault(cluster, wait, JUMPING_CLOCK)


def nobody_reads(cluster: StormCluster, wait: Wait) -> None:
    """Let a server print all its traffic while the program that reads it hangs."""
    uid = cluster.follower
    cluster.processes[uid].terminate()
    may_read = Event()

    def read(_: object) -> None:
        # launch() must still see the line that reports that the server is ready.
        if cluster.processes[uid].is_ready:
            may_read.wait()

    try:
        cluster.launch(uid, options=[], on_line=read)
        wait()
    finally:
        may_read.set()
    cluster.processes[uid].terminate()
    cluster.launch(uid)


def each_is_restarted(cluster: StormCluster, wait: Wait) -> None:
    """Restart one server after the other, as in an upgrade."""
    for uid in UIDS:
        assert cluster.processes[uid].terminate() == 0
        cluster.launch(uid)
        cluster.wait_until_healthy()
    wait()


def key_is_changed(cluster: StormCluster, wait: Wait) -> None:
    """Rotate the cluster key, which encrypts the messages between servers."""
    for _ in range(2):
        cluster.run("keygen", str(cluster.key_file), "--next")
        _wait_for_keys(cluster, fingerprints_of(read_keys(cluster.key_file)))
        wait()


def certificate_is_renewed(cluster: StormCluster, wait: Wait) -> None:
    """Replace the servers' certificate, and check that a new client can connect."""
    cluster.authority.issue("server")
    cluster.run("get", "nothing", "--timeout", str(WAIT_SECONDS_MAX))
    wait()


def is_backed_up(cluster: StormCluster, wait: Wait) -> None:
    """Take a backup while clients write, and check that it is intact."""
    copy = str(cluster.directory / "backup")
    cluster.run("backup", copy, "--force")
    assert CliRunner().invoke(main, ["inspect", copy]).exit_code == 0
    wait()


def _kill_and_restart(cluster: StormCluster, wait: Wait, uid: str) -> None:
    cluster.kill(uid)
    wait()
    cluster.launch(uid)


def _pause_and_resume(cluster: StormCluster, wait: Wait, uid: str) -> None:
    cluster.processes[uid].pause()
    wait()
    cluster.processes[uid].resume()


def _degrade_network(cluster: StormCluster, wait: Wait, **faults: object) -> None:
    cluster.set_network(*UIDS, **faults)
    wait()
    cluster.set_network(*UIDS)


def _run_with_host_fault(cluster: StormCluster, wait: Wait, host_fault: str) -> None:
    uid = cluster.follower
    cluster.processes[uid].terminate()
    cluster.launch(uid, program=[sys.executable, HOST_FAULT_SCRIPT, host_fault])
    wait()
    cluster.processes[uid].terminate()
    cluster.launch(uid)


def _wait_for_keys(cluster: StormCluster, fingerprints: list[str]) -> None:
    for uid in UIDS:
        cluster.wait_for_status(uid, lambda status: status.get("cluster_keys") == fingerprints)


CRASHES = (
    master_dies,
    follower_dies,
    majority_dies,
    all_die,
    master_sleeps,
    follower_sleeps,
    each_is_restarted,
)
NON_CRASH_FAULTS = (
    master_is_cut_off,
    network_is_poor,
    disk_is_full,
    disk_is_slow,
    disk_is_lost,
    clock_is_set,
    nobody_reads,
    is_backed_up,
)
WITH_TLS = (key_is_changed, certificate_is_renewed)
WITHOUT_MAJORITY = (majority_dies, all_die)
