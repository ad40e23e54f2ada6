"""Tests the commands ``members`` and ``rules`` while the first configured server is partitioned."""

from dataclasses import replace

import pytest
from click.testing import CliRunner
from tests.cli.loopback_cluster import LoopbackCluster

from multipaxos.cli import main
from multipaxos.machines.charter import Charter, Member, Rules


@pytest.mark.parametrize(
    "line, message",
    [
        ("rules", "sessions_max 9"),
        ("rules set sessions_max 7", "done: sessions_max is 7"),
        ("members remove B --wait 60", "done: B is no longer a member"),
    ],
)
def test_admin_commands_skip_a_partitioned_server(
    register: LoopbackCluster, monkeypatch: pytest.MonkeyPatch, line: str, message: str
) -> None:
    """A partitioned server has stale settings, sees no change finish, and reports no quorum."""
    monkeypatch.setattr("multipaxos.cli.members.POLL_SECONDS", 0)
    members = tuple(
        Member(uid=uid, birth="1", peer=f"{uid}:1", client=f"127.0.0.1:{server.endpoint[1]}")
        for uid, server in register.by_uid.items()
    )
    charter = Charter(members=members, rules=Rules(sessions_max=8), since=0)
    register.snapshots[-1] = replace(register.snapshots[-1], charter=charter)
    # The "0" is the version of the charter that this change expects (its *since*).
    register.run_as_other_client("MULTIPAXOS", "RULES", "SET", "0", "sessions_max", "9")
    for server in register.by_uid.values():
        server.status |= {"phase": "serving", "link": 99}
    register.by_uid["A"].partitioned_at_link = 1
    register.by_uid["A"].status |= {"phase": "cut off", "link": 0}

    result = CliRunner().invoke(main, [*line.split(), "--config", str(register.config_path)])

    assert message in " ".join(result.output.split())
