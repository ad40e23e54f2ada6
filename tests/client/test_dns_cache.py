"""Tests the client's DNS cache, which keeps servers reachable while DNS is slow or down."""

import asyncio
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from multipaxos.client.discovery import dns_cache
from multipaxos.client.transport import asyncio_backend
from multipaxos.client.transport.asyncio_backend import connect_streams
from multipaxos.client.transport.blocking_backend import connect_with_timeout


class FakeDns:
    """A name server that answers from ``records``, and logs its ``queries``."""

    def __init__(self):
        self.records = {"a.invalid": "127.0.0.2", "b.invalid": "127.0.0.3"}
        self.queries = []
        self.may_answer = threading.Event()
        self.may_answer.set()

    def getaddrinfo(self, host, *_, flags=0, **__):
        """Answer once ``may_answer`` is set."""
        if not flags & socket.AI_NUMERICHOST:
            self.queries.append(host)
            self.may_answer.wait()
            if host in self.records:
                return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (self.records[host], 0))]
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")

    def finish_lookups(self):
        """Let all running lookups end."""
        self.may_answer.set()
        for host in dns_cache._hosts.values():  # noqa: SLF001 - start_lookup would start another
            host._lookup.result()  # noqa: SLF001


@pytest.fixture
def fake_dns(monkeypatch) -> Iterator[FakeDns]:
    """Yield a fake name server, and refuse each connection with its address as the message."""

    def refuse(address, *_):
        raise ConnectionRefusedError(0, address if isinstance(address, str) else address[0])

    dns = FakeDns()
    monkeypatch.setattr(dns_cache, "_hosts", {})
    monkeypatch.setattr(socket, "getaddrinfo", dns.getaddrinfo)
    monkeypatch.setattr(socket, "create_connection", refuse)
    monkeypatch.setattr(asyncio_backend, "_connect", refuse)
    yield dns
    dns.finish_lookups()


@pytest.fixture(params=["blocking", "asyncio"])
def dial(request):
    """Return a function that connects to a host, and returns the address tried or the error."""

    def attempt(host, seconds=100.0):
        try:
            if request.param == "blocking":
                return connect_with_timeout((host, 1), seconds)
            return asyncio.run(asyncio.wait_for(connect_streams((host, 1)), seconds))
        except OSError as error:
            return error.strerror or "timeout"

    return attempt


def test_a_cached_address_survives_a_dns_outage(fake_dns, dial):
    assert dial("a.invalid") == "127.0.0.2"
    fake_dns.records.clear()
    assert dial("a.invalid") == "127.0.0.2"
    assert dial("b.invalid") == "unknown name"
    fake_dns.finish_lookups()
    fake_dns.may_answer.clear()
    fake_dns.queries.clear()

    assert {dial("a.invalid") for _ in range(5)} == {"127.0.0.2"}
    fake_dns.finish_lookups()
    assert fake_dns.queries == ["a.invalid"]


def test_a_late_answer_serves_the_next_attempt(fake_dns, dial):
    fake_dns.may_answer.clear()
    assert dial("a.invalid", 0.01) == "timeout"

    for address in ("127.0.0.2", "127.0.0.9"):
        dns_cache.cached_host("a.invalid").start_lookup()
        fake_dns.records["a.invalid"] = address
        fake_dns.finish_lookups()
        fake_dns.may_answer.clear()

        assert dial("a.invalid") == address


def test_a_lookup_starts_no_thread_while_python_exits():
    """A thread that first runs during the exit would crash Python 3.11.2."""
    program = """
import atexit, _thread

@atexit.register
def look_up():
    _thread.start_new_thread = None
    (host := CachedHost("localhost")).start_lookup()
    print(host.is_resolved)

from multipaxos.client.discovery.dns_cache import CachedHost
"""
    assert subprocess.check_output([sys.executable, "-c", program]) == b"True\n"
