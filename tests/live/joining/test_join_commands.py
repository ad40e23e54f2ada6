"""The CLI finds the cluster through the variables of ``join``, as in a one-off container."""

from contextlib import closing
from dataclasses import replace

import pytest
from click.testing import CliRunner
from tests.live.join_harness import SECRET, Host, machine, poll_until
from tests.live.joining.test_join import COUNT_STARTS_PROGRAM
from tests.live.joining.test_join_redis import redis_command

from multipaxos.chain.effects import Save
from multipaxos.cli import main
from multipaxos.cli.cluster_access import connections
from multipaxos.configuration.config import built_in_config
from multipaxos.joining.peer_list import parse_entry
from multipaxos.machines.register import Register
from multipaxos.runtime.storage import LogStorage

__all__ = ["machine"]

pytestmark = pytest.mark.live


def start_voter(machine: Host) -> dict[str, str]:
    """Start a cluster of one, and return the variables of a client."""
    shared_variables = {"peers": f"127.0.0.1:{machine.free_port()}", "secret": SECRET}
    voter = machine.start("-c", COUNT_STARTS_PROGRAM, **shared_variables, state_dir="voter")
    voter.wait_for("count: 1")
    # "me" is the replica's own name. It is not on the peer list, so it starts no server.
    return shared_variables | {"me": "job", "state_dir": "job"}


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("config", ["", "job/cluster.toml"])
def test_the_commands_find_the_cluster_and_leave_no_files(machine, config):
    """Generated files would be out of date after a change of the secret or the peer list."""
    variables = start_voter(machine) | {"config": config}

    for command in ("status", "members", "set key value", "backup night.backup", "lock a -- true"):
        name, *arguments = command.split()
        machine.start("-m", "multipaxos", name, "--timeout=100", *arguments, **variables).finish()
    address = f"127.0.0.1:{machine.free_port()}"
    # Our Redis proxy forwards Redis clients to the cluster.
    machine.start("-m", "multipaxos", "proxy", "--listen", address, **variables)

    poll_until(lambda: redis_command(f"redis://{address}", "GET", "key") == "value")
    assert not (machine.folder / "job").exists()


def test_a_cluster_that_is_held_at_an_old_version_serves_after_upgrade_finish(machine):
    variables = {"peers": f"127.0.0.1:{machine.free_port()}", "secret": SECRET, "state_dir": "data"}
    first = machine.start("-c", COUNT_STARTS_PROGRAM, **variables)
    first.wait_for("count: 1")
    first.kill()
    machine.kill_server("data")
    uid = parse_entry(variables["peers"], "peers").uid
    options = {"cluster": "joined", "uid": uid, "sessions_max": 1024, "history_max": 9}
    with closing(LogStorage(machine.folder / "data", machine=Register(), **options)) as storage:
        state = storage.load()
        charter = state.snapshot.charter
        charter = replace(charter, rules=replace(charter.rules, machine_version=10))
        storage.save(Save(state=replace(state, snapshot=replace(state.snapshot, charter=charter))))

    program = machine.start("-c", COUNT_STARTS_PROGRAM, **variables)
    program.wait_for("multipaxos upgrade finish")
    for command in ("backup night.backup", "upgrade finish"):
        machine.start("-m", "multipaxos", *command.split(), "--timeout=100", **variables).finish()

    program.wait_for("count: 2")


def test_a_backup_is_restored_where_no_program_has_run(machine):
    backup = ("-m", "multipaxos", "backup", "night.backup", "--timeout=100")
    machine.start(*backup, **start_voter(machine)).finish()
    entry = f"127.0.0.1:{machine.free_port()}"
    new_variables = {
        "peers": entry,
        "secret": SECRET,
        "state_dir": "new",
        "config": "new/cluster.toml",
    }
    uid = parse_entry(entry, "peers").uid

    machine.start("-m", "multipaxos", "restore", "night.backup", uid, **new_variables).finish()

    machine.start("-c", COUNT_STARTS_PROGRAM, **new_variables).wait_for("count: 2")


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("shares_port", [True, False])
def test_commands_point_out_the_cluster_that_runs_in_their_folder(
    machine, monkeypatch, shares_port
):
    port = machine.free_port()
    program = machine.start("-c", COUNT_STARTS_PROGRAM, peers=f"localhost:{port}")
    program.wait_for("count: 1")
    built_in = built_in_config(servers=1, client_port=port if shares_port else machine.free_port())
    monkeypatch.setattr(connections, "built_in_config", lambda: built_in)
    monkeypatch.chdir(machine.folder)
    advice = "--config .multipaxos/cluster.toml"

    for command in ("status", "schedules", "locks", "members"):
        result = CliRunner().invoke(main, f"{command} --timeout 0.1")
        assert (result.exit_code, advice in result.output) == (1, True)
        assert "rediss" not in result.output
        advised = CliRunner().invoke(main, f"{command} --timeout 100 {advice}")
        assert advised.exit_code == 0, advised.output
    program.kill()
    machine.kill_server()

    assert advice not in CliRunner().invoke(main, "status --timeout 0.1").output


@pytest.mark.parametrize(
    "command, is_named", [("status", True), ("restore", True), ("server", False)]
)
def test_the_help_names_the_variables_if_the_command_reads_them(command, is_named):
    assert ("MULTIPAXOS_PEERS" in CliRunner().invoke(main, [command, "--help"]).output) == is_named
