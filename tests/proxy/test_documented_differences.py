"""Tests of the documented differences between connecting to a proxy and to a server."""

import json
from pathlib import Path

from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from harness.virtual.users import ServerWithUsers, make_user

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE

# Valid arguments for the subcommands of SENTINEL and of our own command MULTIPAXOS.
ARGUMENTS = {
    "PROPOSE": "c 1 0 INCR n",  # A command with a request id.
    "STALE": "GET n",  # A read of the server's local state.
    "WATCH": "0 0",  # Streams key changes.
    "PROXY": "x",
    "RULES": "SET 0 quota_mib 9",  # Changes a replicated setting.
    "HISTORY": "1",  # Lists recent links.
    "HANDOVER": "A",  # Transfers mastership.
    "RECOVER": "0123456789abcdef",  # Forces a new cluster after quorum loss.
    **dict.fromkeys(
        ("GET-MASTER-ADDR-BY-NAME", "MASTER", "REPLICAS", "SLAVES", "SENTINELS"), "main"
    ),
}


def test_commands_for_one_particular_server_are_refused(harness: ProxyHarness) -> None:
    """A new subcommand must be refused too, unless the manual lists it as supported."""
    served = [
        subcommand
        for name in ("SENTINEL", "MULTIPAXOS")
        for subcommand in COMMAND_TABLE[name]
        if "this is a proxy"
        not in str(harness.ask(f"{name} {subcommand} {ARGUMENTS.get(subcommand, '')}"))
    ]

    # CODES enables error codes, and PACKED enables base64 values.
    assert sorted(served) == ["CODES", "PACKED", "STATUS"]


def test_the_audit_log_has_the_clients_user_and_the_proxys_address(tmp_path: Path) -> None:
    """A server logs only what it can verify, which excludes the client's address."""
    writer = make_user(write=("",))  # The empty prefix covers all keys.
    with ServerWithUsers(tmp_path, {"ann": writer}, 'audit_file = "audit"') as auth_server:
        harness = ProxyHarness(auth_server)
        client = harness.connect()
        request_input = client.connection.request_input
        request_input.set_client_state(
            request_input.client_state._replace(peer_address="192.0.2.1:1")
        )

        client.ask_all(("AUTH", "ann", "pw"), ("INCR", "n"))

        line = json.loads((tmp_path / "audit").read_text())
        assert (line["user"], line["address"]) == (
            "ann",
            harness.sockets[-1].connection.request_input.client_state.peer_address,
        )


def test_ping_needs_no_server(cluster: Cluster, harness: ProxyHarness) -> None:
    """A client that health-checks its connections should keep them through an outage."""
    for uid in "ABC":
        harness.kill(uid)
    cluster.run_until(harness.proxy.why_not_ready)

    assert harness.ask("PING") == "PONG"
