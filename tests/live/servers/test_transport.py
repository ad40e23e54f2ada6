"""With ``--transport tcp``, servers send all peer messages over TCP instead of UDP."""

from pathlib import Path

import pytest
from harness.live.cluster import UIDS, running_cluster
from tests.live.servers.test_large_values import LONG_TIMEOUTS, mebibyte_value

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

TCP_OPTIONS = ["--transport", "tcp"]


@pytest.mark.parametrize("master", [False, True], ids=["plain", "master"])
def test_tcp_only_servers_serve_requests_and_catch_up_after_a_crash(
    tmp_path: Path, *, master: bool
) -> None:
    with running_cluster(
        tmp_path, master=master, settings=LONG_TIMEOUTS, options=TCP_OPTIONS
    ) as cluster:
        for uid in UIDS:
            cluster.propose(uid, f"through {uid}")
            assert {cluster.get(reader) for reader in UIDS} == {f"through {uid}"}

        cluster.kill("C")
        cluster.propose("A", mebibyte_value("x"))
        last = cluster.propose("B", "while C was down")
        cluster.start("C", options=TCP_OPTIONS)
        cluster.wait_for_status("C", lambda status: status.get("link", 0) >= last.link)

        assert cluster.status("C")["value"] == "while C was down"
        cluster.propose("C", "after")
        assert {cluster.get(reader) for reader in UIDS} == {"after"}


def test_servers_can_switch_to_tcp_one_by_one(tmp_path: Path) -> None:
    """A server receives over both transports, whichever it uses for sending."""
    with running_cluster(tmp_path, master=False) as cluster:
        for uid in "AB":
            cluster.kill(uid)
            cluster.start(uid, options=TCP_OPTIONS)

            cluster.propose(uid, f"through {uid}")

            assert {cluster.get(reader) for reader in UIDS} == {f"through {uid}"}
