"""
What happens to a cluster while its clients go on: one function for each kind of fault.

Each injects its fault, calls *endure*, which returns when that has lasted long enough, and mends
what it did. Then all servers must serve again, whatever it was.
"""

import resource
import sys
from collections.abc import Callable
from pathlib import Path
from threading import Event

from click.testing import CliRunner
from tests.endurance.odd_machine import RESTLESS_CLOCK, SLOW_DISK
from tests.endurance.patient import Patient
from tests.live.cluster import UIDS, WAIT_SECONDS_MAX

from multipaxos.cli import main
from multipaxos.configuration.cluster_key import names_of, read_keys
from multipaxos.instruments.cli.processes import wait_until

Endure = Callable[[], None]
Fault = Callable[[Patient, Endure], None]

ODD_MACHINE = str(Path(__file__).with_name("odd_machine.py"))


def master_dies(patient: Patient, endure: Endure) -> None:
    """End the master with kill -9, and start it again later."""
    uid = patient.master
    patient.kill(uid)
    endure()
    patient.launch(uid)


def all_die(patient: Patient, endure: Endure) -> None:
    """End all servers at once, as a power cut does, and start them again."""
    patient.kill(*UIDS)
    patient.launch(*UIDS)
    endure()


def master_sleeps(patient: Patient, endure: Endure) -> None:
    """Stop the master as it stands, like a virtual machine that is moved."""
    process = patient.processes[patient.master]
    process.stop()
    endure()
    process.go_on()


def master_is_cut_off(patient: Patient, endure: Endure) -> None:
    """Cut the master off from the other servers; clients reach all of them."""
    uid = patient.master
    others = [other for other in UIDS if other != uid]
    pairs = [[uid, other] for other in others] + [[other, uid] for other in others]
    _endure_network(patient, endure, blocked=pairs)


def network_is_poor(patient: Patient, endure: Endure) -> None:
    """Lose a tenth of all messages between servers, and delay the others."""
    delay_seconds = patient.round_trip_seconds / 2 + 0.005
    _endure_network(patient, endure, loss=0.1, delay_seconds=delay_seconds)


def disk_is_full(patient: Patient, endure: Endure) -> None:
    """Leave the master no room to save: it must stop with exit code 1. Start it with room again."""
    uid = patient.master
    process = patient.processes[uid]
    _, most = resource.prlimit(process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (0, most))
    assert wait_until(lambda: process.exit_code is not None, seconds=WAIT_SECONDS_MAX)
    assert process.exit_code == 1, (process.exit_code, process.lines[-5:])
    endure()
    patient.launch(uid)


def disk_is_lost(patient: Patient, endure: Endure) -> None:
    """Give a follower an empty disk: it learns everything from the others."""
    uid = patient.follower
    patient.kill(uid)
    for file in patient.state_directory.glob(f"{uid}[.-]*"):
        file.unlink()
    patient.launch(uid)
    endure()


def disk_is_slow(patient: Patient, endure: Endure) -> None:
    """Let each save of a follower take 50 ms longer."""
    _endure_odd_machine(patient, endure, SLOW_DISK)


def clock_is_set(patient: Patient, endure: Endure) -> None:
    """Set a server's time of day by an hour, forwards and back, twice a second."""
    _endure_odd_machine(patient, endure, RESTLESS_CLOCK)


def nobody_reads(patient: Patient, endure: Endure) -> None:
    """Let a server print all its traffic while the program that reads it hangs."""
    uid = patient.follower
    patient.processes[uid].terminate()
    goes_on = Event()

    def read(_: object) -> None:
        # Whoever starts a server reads until it says that it is ready.
        if patient.processes[uid].is_ready:
            goes_on.wait()

    try:
        patient.launch(uid, options=[], on_line=read)
        endure()
    finally:
        goes_on.set()
    patient.processes[uid].terminate()
    patient.launch(uid)


def each_is_restarted(patient: Patient, endure: Endure) -> None:
    """Restart one server after the other, as in an upgrade."""
    for uid in UIDS:
        assert patient.processes[uid].terminate() == 0
        patient.launch(uid)
        patient.recover()
    endure()


def key_is_changed(patient: Patient, endure: Endure) -> None:
    """Give the servers another key, and take the old one from them."""
    for _ in range(2):
        patient.run("keygen", str(patient.key_file), "--next")
        _wait_for_keys(patient, names_of(read_keys(patient.key_file)))
        endure()


def certificate_is_renewed(patient: Patient, endure: Endure) -> None:
    """Replace the servers' certificate, and let a client that comes now see the new one."""
    patient.authority.issue("server")
    patient.run("get", "nothing")
    endure()


def is_backed_up(patient: Patient, endure: Endure) -> None:
    """Copy the state while clients write, and check that the copy is whole."""
    copy = str(patient.directory / "backup")
    patient.run("backup", copy, "--force")
    assert CliRunner().invoke(main, ["inspect", copy]).exit_code == 0
    endure()


def _endure_network(patient: Patient, endure: Endure, **faults: object) -> None:
    patient.set_network(*UIDS, **faults)
    endure()
    patient.set_network(*UIDS)


def _endure_odd_machine(patient: Patient, endure: Endure, oddity: str) -> None:
    uid = patient.follower
    patient.processes[uid].terminate()
    patient.launch(uid, program=[sys.executable, ODD_MACHINE, oddity])
    endure()
    patient.processes[uid].terminate()
    patient.launch(uid)


def _wait_for_keys(patient: Patient, names: list[str]) -> None:
    for uid in UIDS:
        patient.wait(uid, lambda status: status.get("cluster_keys") == names)


ALL: tuple[Fault, ...] = (
    master_dies,
    master_sleeps,
    master_is_cut_off,
    network_is_poor,
    disk_is_full,
    disk_is_slow,
    disk_is_lost,
    clock_is_set,
    nobody_reads,
    each_is_restarted,
    key_is_changed,
    certificate_is_renewed,
    is_backed_up,
    all_die,
)
