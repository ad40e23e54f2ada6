"""What the proxy's page says of its differences from a server."""

import json
from pathlib import Path

from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from harness.virtual.users import ServerWithUsers, make_user

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE

ARGUMENTS = {
    "PROPOSE": "c 1 0 INCR n",
    "STALE": "GET n",
    "WATCH": "0 0",
    "PROXY": "x",
    "RULES": "SET 0 quota_mib 9",
    "HISTORY": "1",
    "HANDOVER": "A",
    "RECOVER": "0123456789abcdef",
    **dict.fromkeys(
        ("GET-MASTER-ADDR-BY-NAME", "MASTER", "REPLICAS", "SLAVES", "SENTINELS"), "main"
    ),
}


def test_commands_for_one_particular_server_are_refused(front: ProxyHarness) -> None:
    """So is any that is added later, unless the manual names it."""
    served = [
        subcommand
        for name in ("SENTINEL", "MULTIPAXOS")
        for subcommand in COMMAND_TABLE[name]
        if "this is a proxy"
        not in str(front.ask(f"{name} {subcommand} {ARGUMENTS.get(subcommand, '')}"))
    ]

    assert sorted(served) == ["CODES", "PACKED", "STATUS"]


def test_the_audit_log_has_the_clients_user_and_the_proxys_address(tmp_path: Path) -> None:
    """A server records only what it can check."""
    with ServerWithUsers(tmp_path, {"ann": make_user(write=("",))}, 'audit_file = "audit"') as site:
        front = ProxyHarness(site)
        client = front.connect()
        request_input = client.connection.request_input
        request_input.set_client_state(
            request_input.client_state._replace(peer_address="192.0.2.1:1")
        )

        client.ask_all(("AUTH", "ann", "pw"), ("INCR", "n"))

        line = json.loads((tmp_path / "audit").read_text())
        assert (line["user"], line["address"]) == (
            "ann",
            front.sockets[-1].connection.request_input.client_state.peer_address,
        )


def test_ping_needs_no_server(cluster: Cluster, front: ProxyHarness) -> None:
    """So a client that checks its connections keeps them through an outage."""
    for uid in "ABC":
        front.kill(uid)
    cluster.run_until(front.proxy.why_not_ready)

    assert front.ask("PING") == "PONG"
