"""What a client does while DNS is slow or down."""

import asyncio
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from multipaxos.client import lookup
from multipaxos.client.asynchronous import connect_streams
from multipaxos.client.blocking import open_in_time


class Network:
    """A name server with *records*. Every connection is refused, with the address as the reason."""

    def __init__(self):
        self.records = {"a.invalid": "127.0.0.2", "b.invalid": "127.0.0.3"}
        self.asked = []
        self.answers = threading.Event()
        self.answers.set()

    def getaddrinfo(self, host, *_, flags=0, **__):
        """Answer once *answers* is set."""
        if not flags & socket.AI_NUMERICHOST:
            self.asked.append(host)
            self.answers.wait()
            if host in self.records:
                return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (self.records[host], 0))]
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")

    def settle(self):
        """Let all running lookups end."""
        self.answers.set()
        for host in lookup._hosts.values():  # noqa: SLF001 - look_up would begin another
            host._lookup.result()  # noqa: SLF001


@pytest.fixture
def network(monkeypatch) -> Iterator[Network]:
    """Yield a network of which this process knows nothing yet."""

    def refuse(address, *_):
        raise ConnectionRefusedError(0, address if isinstance(address, str) else address[0])

    made = Network()
    monkeypatch.setattr(lookup, "_hosts", {})
    monkeypatch.setattr(socket, "getaddrinfo", made.getaddrinfo)
    monkeypatch.setattr(socket, "create_connection", refuse)
    monkeypatch.setattr(asyncio, "open_connection", refuse)
    yield made
    made.settle()


@pytest.fixture(params=["blocking", "asyncio"])
def dial(request):
    """Return a function that tells which address a client calls for a host, or why it cannot."""

    def attempt(host, seconds=100.0):
        try:
            if request.param == "blocking":
                return open_in_time((host, 1), seconds)
            return asyncio.run(asyncio.wait_for(connect_streams((host, 1)), seconds))
        except OSError as error:
            return error.strerror or "timeout"

    return attempt


def test_a_known_address_outlasts_dns(network, dial):
    """Whether DNS denies the name or is silent. A silent name server is asked only once."""
    assert dial("a.invalid") == "127.0.0.2"
    network.records.clear()
    assert dial("a.invalid") == "127.0.0.2"
    assert dial("b.invalid") == "unknown name"
    network.settle()
    network.answers.clear()
    network.asked.clear()

    assert {dial("a.invalid") for _ in range(5)} == {"127.0.0.2"}
    network.settle()
    assert network.asked == ["a.invalid"]


def test_a_late_answer_serves_the_next_attempt(network, dial):
    """Also when the server has moved."""
    network.answers.clear()
    assert dial("a.invalid", 0.01) == "timeout"

    for address in ("127.0.0.2", "127.0.0.9"):
        lookup.host_named("a.invalid").look_up()
        network.records["a.invalid"] = address
        network.settle()
        network.answers.clear()

        assert dial("a.invalid") == address


def test_a_lookup_starts_no_thread_while_python_exits():
    """A thread that first runs during the exit would crash Python 3.11.2."""
    program = """
import atexit, _thread

@atexit.register
def look_up():
    _thread.start_new_thread = None
    (host := Host("localhost")).look_up()
    print(host.is_known)

from multipaxos.client.lookup import Host
"""
    assert subprocess.check_output([sys.executable, "-c", program]) == b"True\n"
