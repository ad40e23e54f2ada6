"""
Clients that wait in BLPOP or SUBSCRIBE at a follower survive the master's crash.

Without TLS, a server hands busy connections off to its I/O worker, so the tests run with and
without TLS.
"""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import redis
from harness.certificates import CertificateAuthority
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, stop_and_check_servers

from multipaxos.front_end.port.hand_off import UNPIPELINED_BEFORE_HAND_OFF
from multipaxos.instruments.cli.server_harness import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

TLS_CONFIG = '[tls]\ncertificate_file = "server.crt"\nkey_file = "server.key"\nca_file = "ca.crt"\n'


def execute(connection: Any, *command: object) -> Any:
    """Return the reply to *command*. A bare connection never reconnects by itself."""
    connection.send_command(*command)
    return connection.read_response(push_request=True)


def wait_for_blocked_clients(connection: Any, count: int) -> None:
    """Wait until the server of *connection* has *count* blocked clients."""
    line = f"blocked_clients:{count}\r"
    assert wait_until(
        lambda: line in execute(connection, "INFO", "clients"), seconds=WAIT_SECONDS_MAX
    )


@pytest.mark.parametrize("has_tls, protocol", [(False, 2), (True, 3)], ids=["I/O worker", "TLS"])
def test_blocked_clients_and_subscribers_survive_a_master_crash(
    tmp_path: Path, has_tls: bool, protocol: int
) -> None:
    """The first waiter disconnects, so it must not consume an element."""
    connection_class: Any = redis.Connection
    cluster = LiveCluster(tmp_path, master=True)
    options = {}
    if has_tls:
        CertificateAuthority(tmp_path).issue("server")
        cluster.config_path.write_text(cluster.config_path.read_text() + TLS_CONFIG)
        connection_class = redis.SSLConnection
        options = {"ssl_ca_certs": str(tmp_path / "ca.crt")}

    def connect(uid: str) -> Any:
        address = cluster.config.servers[uid].client
        defaults = {
            "protocol": protocol,
            "socket_timeout": WAIT_SECONDS_MAX,
            "decode_responses": True,
        }
        connection: Any = connection_class(
            host=address.host, port=address.port, **defaults, **options
        )
        stack.callback(connection.disconnect)
        # After these requests the I/O worker, if there is one, takes over the connection.
        for _ in range(UNPIPELINED_BEFORE_HAND_OFF + 1):
            execute(connection, "INCR", "n")
        return connection

    with ExitStack() as stack:
        stack.callback(stop_and_check_servers, cluster.all_processes)
        cluster.start(*UIDS, options=["--quiet"])
        connections = {uid: connect(uid) for uid in UIDS}

        def masters() -> list[str]:
            return [uid for uid in UIDS if "lease:held" in execute(connections[uid], "INFO")]

        assert wait_until(lambda: bool(masters()), seconds=WAIT_SECONDS_MAX)
        master, *_ = masters() or UIDS
        follower, other_follower = (uid for uid in UIDS if uid != master)
        leaving_waiter = connect(follower)
        waiter = connect(follower)
        subscriber = connect(follower)
        assert execute(subscriber, "SUBSCRIBE", "news") == ["subscribe", "news", 1]
        for count, client in enumerate((leaving_waiter, waiter), 1):
            client.send_command("BLPOP", "q", 0)
            wait_for_blocked_clients(connections[follower], count)

        cluster.kill(master)
        leaving_waiter.disconnect()
        wait_for_blocked_clients(connections[follower], 1)
        execute(connections[other_follower], "RPUSH", "q", "a", "b")
        execute(connections[other_follower], "PUBLISH", "news", "x")

        assert waiter.read_response() == ["q", "a"]
        assert subscriber.read_response(push_request=True) == ["message", "news", "x"]
        assert execute(waiter, "LRANGE", "q", 0, -1) == ["b"]
