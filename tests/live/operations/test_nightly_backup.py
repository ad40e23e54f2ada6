"""Runs the script of the CronJob in docs/operate.md against a real cluster."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from tests.docs.commands import environment
from tests.docs.documents import blocks_in
from tests.live.join_harness import SECRET, Host, machine
from tests.live.joining.test_join import COUNT_STARTS_PROGRAM, single_peer_list

from multipaxos.joining.peer_list import parse_entry

__all__ = ["machine"]

pytestmark = pytest.mark.live


class Deployment:
    """A cluster of one voter, and the CronJob's volume with a backup for each of seven nights."""

    def __init__(self, machine: Host) -> None:
        self._machine = machine
        self._peers = single_peer_list(machine)
        self.volume = machine.folder / "backups"
        self.volume.mkdir()
        self.start("first")
        self.week = [self.volume / f"2020-01-0{day}T023000.backup" for day in range(1, 8)]
        first = self.run_job().rename(self.week[0])
        for path in self.week[1:]:
            path.write_bytes(first.read_bytes())

    def start(self, directory: str) -> None:
        self._directory = directory
        self._program = self._machine.start(
            "-c", COUNT_STARTS_PROGRAM, **self._variables(directory)
        )
        self._program.wait_for("count:")

    def stop(self) -> None:
        self._program.kill()
        self._machine.kill_server(self._directory)

    def restore(self, backup: Path, directory: str) -> None:
        uid = parse_entry(self._peers, "peers").uid
        command = ("-m", "multipaxos", "restore", str(backup), uid)
        self._machine.start(*command, **self._variables(directory)).finish()

    def run_job(self, *, after_download: str = "") -> Path:
        """Run the job with one more shell command in it, and return the file that it adds."""
        (block,) = (block for block in blocks_in("docs/operate.md") if block.kind == "yaml cronjob")
        _, job = yaml.safe_load_all(block.text)
        (container,) = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
        (script,) = container["args"]
        script = script.replace("multipaxos inspect", f"{after_download}\nmultipaxos inspect")
        variables = environment(self._machine.folder) | self._variables("unused")
        variables["PATH"] = f"{Path(sys.executable).parent}:{os.defpath}"
        before = self.files()
        subprocess.run([*container["command"], script], cwd=self.volume, env=variables, check=True)
        (added,) = self.files() - before
        return added

    def files(self) -> set[Path]:
        return set(self.volume.iterdir())

    def _variables(self, directory: str) -> dict[str, str]:
        return {
            "MULTIPAXOS_PEERS": self._peers,
            "MULTIPAXOS_SECRET": SECRET,
            "MULTIPAXOS_STATE_DIR": str(self._machine.folder / directory),
        }


@pytest.fixture
def deployment(machine: Host) -> Deployment:
    return Deployment(machine)


@pytest.mark.release
def test_backups_outlive_the_loss_of_all_volumes_and_rotate_after_a_restore(deployment):
    deployment.stop()
    deployment.start("empty")

    after_loss = [
        deployment.run_job().rename(deployment.volume / f"2020-02-0{day}T023000.backup")
        for day in range(1, 9)
    ]

    assert deployment.files() == {*deployment.week, *after_loss[1:]}

    deployment.stop()
    deployment.restore(deployment.week[-1], "restored")
    deployment.start("restored")
    newest = deployment.run_job()

    assert deployment.files() == {*deployment.week[1:], *after_loss[1:], newest}


def test_other_files_are_neither_counted_nor_removed(deployment):
    others = {
        deployment.volume / "2019-01-01T023000.backup": b"\xff\0 damaged",
        deployment.volume / "2020-02-01T023000.backup": b"",
        deployment.volume / "before the upgrade.backup": deployment.week[0].read_bytes(),
    }
    for path, contents in others.items():
        path.write_bytes(contents)

    newest = deployment.run_job()

    assert deployment.files() == {*deployment.week[1:], *others, newest}


def test_a_damaged_download_removes_nothing(deployment):
    with pytest.raises(subprocess.CalledProcessError):
        deployment.run_job(after_download="truncate -s -9 unverified")

    assert deployment.files() == {*deployment.week, deployment.volume / "unverified"}


def test_the_new_backup_stays_even_if_a_wrong_clock_has_dated_the_others_later(deployment):
    later = [
        path.rename(path.with_name(path.name.replace("2020", "2999"))) for path in deployment.week
    ]

    newest = deployment.run_job()

    assert deployment.files() == {*later[1:], newest}
