"""
A server and the Redis proxy cope with macOS sockets, which are emulated by patching.

On macOS, calls on a connection fail once the client has reset it, and there is no epoll.
"""

import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX

from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import loopback_servers, wait_until, write_config
from multipaxos.system.native import native

pytestmark = [pytest.mark.live, pytest.mark.parametrize("role", ["server", "proxy"])]

# After the accept, the first byte from a client says which call fails as if after a reset.
FAILING_CALLS = """
import errno, socket

def fail(*_):
    raise OSError(errno.EINVAL, "Invalid argument")

class Reset(socket.socket):
    setsockopt = getsockname = getpeername = shutdown = fail

def accept(listener, plain=socket.socket.accept):
    client, address = plain(listener)
    first = client.recv(1, socket.MSG_PEEK)
    if first == b"1":
        raise OSError(errno.EPROTO, "Protocol error")
    if first == b"2":
        return client, None
    return Reset(fileno=client.detach()) if first == b"3" else client, address

socket.socket.accept = accept
"""
NO_EPOLL = """
import select
from twisted.python.runtime import platform
platform.isLinux = lambda: False
platform.isMacOSX = lambda: True
vars(select).pop("epoll", None)
"""


def send_request(connection, request=b"PING\r\n"):
    """Return the beginning of the reply, or no bytes if the connection is lost."""
    with suppress(ConnectionError):
        connection.sendall(request)
        return connection.recv(100)
    return b""


def send_request_to(address, *request):
    with (
        suppress(ConnectionError),
        socket.create_connection(address.endpoint, WAIT_SECONDS_MAX) as connection,
    ):
        return send_request(connection, *request)
    return b""


@contextmanager
def running_patched(role, folder, preamble):
    """Run a server or proxy after *preamble*, and yield its client and metrics addresses."""
    server, proxy, other = loopback_servers("ABC").values()
    write_config(folder / "c.toml", Config(cluster="main", servers={"A": server}))
    commands = {"server": (["server", "A", "--state-dir", "state"], [server.client, other.peer])}
    if role == "proxy":
        commands[role] = ["proxy", "--listen", str(proxy.client)], [proxy.client, other.client]
    with ExitStack() as stack:
        for name, (arguments, addresses) in commands.items():
            program = preamble * (name == role) + "\nfrom multipaxos.cli import main; main()"
            options = ["--config", "c.toml", "--metrics", str(addresses[1])]
            process = subprocess.Popen(
                [sys.executable, "-c", program, *arguments, *options], cwd=folder
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            assert wait_until(
                lambda address=addresses[0]: send_request_to(address) == b"+PONG\r\n",
                seconds=WAIT_SECONDS_MAX,
            )
        yield addresses


def test_an_error_of_one_socket_halts_nothing(role, tmp_path):
    """A port scan or a health check resets its connection at once."""
    with running_patched(role, tmp_path, FAILING_CALLS) as addresses:
        for address in addresses:
            for first_byte in (b"1", b"2", b"3"):
                send_request_to(address, first_byte + b" / HTTP/1.0\r\n\r\n")

        assert send_request_to(addresses[0], b"SET k v\r\n") == b"+OK\r\n"


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("has_poll", [True, False])
def test_each_of_more_than_1024_clients_gets_an_answer(role, tmp_path, has_poll):
    """Without poll, Python cannot serve that many sockets, so the excess clients get an error."""
    if native.allow_open_files(2000) < 2000:
        pytest.skip("it needs 2,000 open files")
    preamble = NO_EPOLL + ("" if has_poll else "del select.poll")

    with running_patched(role, tmp_path, preamble) as addresses, ExitStack() as stack:
        connections = (
            socket.create_connection(addresses[0].endpoint, WAIT_SECONDS_MAX) for _ in range(1100)
        )
        replies = {send_request(stack.enter_context(connection)) for connection in connections}

    refusals = set() if has_poll else {b"-ERR max number of clients reached\r\n"}
    assert replies == {b"+PONG\r\n", *refusals}
