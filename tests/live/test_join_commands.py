"""The commands in a container that has the variables of ``join``, and no running program."""

import pytest
from tests.live.joined import SECRET, Machine, machine, until
from tests.live.test_join import STAY
from tests.live.test_join_redis import ask

from multipaxos.joining.entries import read_entry

__all__ = ["machine"]

pytestmark = pytest.mark.live


def start_voter(machine: Machine) -> dict[str, str]:
    """Start a cluster of one, and return the variables of a client."""
    common = {"peers": f"127.0.0.1:{machine.port()}", "secret": SECRET}
    machine.start("-c", STAY, **common, state_dir="voter").wait_for("count: 1")
    return common | {"me": "job", "state_dir": "job"}


@pytest.mark.parametrize("config", ["", "job/cluster.toml"])
def test_the_commands_find_the_cluster_and_leave_no_files(machine, config):
    """Such files would be out of date after a change of the secret or the list."""
    variables = start_voter(machine) | {"config": config}

    for command in ("status", "members", "set key value", "backup night.backup", "lock a -- true"):
        name, *words = command.split()
        machine.start("-m", "multipaxos", name, "--timeout=100", *words, **variables).finish()
    address = f"127.0.0.1:{machine.port()}"
    machine.start("-m", "multipaxos", "proxy", "--listen", address, **variables)

    until(lambda: ask(f"redis://{address}", "GET", "key") == "value")
    assert not (machine.folder / "job").exists()


def test_a_backup_is_restored_where_no_program_has_run(machine):
    backup = ("-m", "multipaxos", "backup", "night.backup", "--timeout=100")
    machine.start(*backup, **start_voter(machine)).finish()
    entry = f"127.0.0.1:{machine.port()}"
    new = {"peers": entry, "secret": SECRET, "state_dir": "new", "config": "new/cluster.toml"}
    uid = read_entry(entry, "peers").uid

    machine.start("-m", "multipaxos", "restore", "night.backup", uid, **new).finish()

    machine.start("-c", STAY, **new).wait_for("count: 2")
