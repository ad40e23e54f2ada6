"""``redis_url``, and the life of its proxy."""

import os
import re
import shutil
import signal
import socket
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import redis
from tests.live.joined import SECRET, machine, until
from tests.live.test_join import BEGIN, alone
from tests.live.test_join_deployed import isolated

__all__ = ["machine"]

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(sys.platform != "linux", reason="it needs /proc"),
]

SHOW = BEGIN + 'print(redis_url(join_async()), "is the URL"); signal.pause()'


def start(machine, **variables):
    """Return a program that has called ``redis_url``, and its URL."""
    program = machine.start("-c", SHOW, **variables)
    program.wait_for("is the URL")
    return program, re.search(r"redis://\S+", program.printed)[0]


def ask(url, *command):
    """Return the reply to *command*, or its error."""
    with redis.Redis.from_url(url, socket_timeout=None, decode_responses=True) as client:
        try:
            return client.execute_command(*command)
        except redis.RedisError as error:
            return str(error)


def address_in(url):
    """Return the host and the port of *url*."""
    return "127.0.0.1", int(re.search(r":(\d+)/", url)[1])


def test_the_port_is_open_before_the_cluster_exists(machine):
    """A client replica gets a proxy too, which outlasts the loss of a voter."""
    *voters, extra = (f"127.0.0.1:{machine.port()}" for _ in range(4))
    common = {"peers": " ".join(voters), "secret": SECRET}
    _, url = start(machine, **common, me=extra, state_dir="extra")
    socket.create_connection(address_in(url)).close()
    (first, own), *_ = [start(machine, **common, me=it, state_dir=it) for it in voters]

    until(lambda: ask(own, "SET", "key", "value") is True)
    first.kill()
    machine.kill_server(voters[0])

    assert ask(url, "APPEND", "key", "s") == 6


def test_the_proxy_is_shared_restarted_and_ended(machine):
    """Deleting the directory just after a stop gives a fresh start."""
    peers = alone(machine)
    (first, url), (second, same) = start(machine, peers=peers), start(machine, peers=peers)
    assert (ask(url, "INCR", "count"), same) == (1, url)

    first.kill()
    until(lambda: len(machine.proxies()) == 1)
    os.kill(*machine.proxies(), signal.SIGKILL)
    until(lambda: ask(url, "GET", "count") == "1")

    second.kill()
    shutil.rmtree(machine.folder / ".multipaxos")
    third, url = start(machine, peers=peers)
    until(lambda: ask(url, "GET", "count") is None)
    third.kill()
    until(lambda: not machine.proxies())


def test_a_proxy_warns_only_if_it_is_terminated_while_in_use(machine):
    """By default, systemd signals all processes of a service at once."""
    program, url = start(machine, peers=alone(machine))
    until(lambda: ask(url, "PING") is True and len(machine.proxies()) == 1)
    (proxy,) = machine.proxies()

    os.kill(proxy, signal.SIGTERM)
    program.wait_for("KillMode=process")
    until(lambda: proxy not in machine.proxies() and ask(url, "PING") is True)
    program.kill()
    until(lambda: not machine.proxies())

    assert (machine.folder / ".multipaxos/server.log").read_text().count("KillMode") == 1


def test_the_proxy_needs_a_password_and_spares_database_0(machine):
    """The password of each secret works, and stands in no file or command line."""
    peers, other = alone(machine), SECRET.upper()
    _, old = start(machine, peers=peers, secret=other, stopped="1")
    assert not machine.proxies()
    _, url = start(machine, peers=peers, secret=f"{SECRET},{other}")
    password = re.search(r"//:(\w+)", url)[1]
    lines = {
        "SET key stolen": "-NOAUTH",
        "AUTH wrong": "-WRONGPASS",
        f"AUTH nobody {password}": "-WRONGPASS",
        f"AUTH {password}": "+OK",
        "SET key kept": "+OK",
        "flushall": "-NOPERM FLUSHALL would",
        "MULTI": "+OK",
        "FlushAll ASYNC": "-NOPERM",
        "EXEC": "-EXECABORT",
        "STRLEN key": ":4",
        "RESET": "+RESET",
        "GET key": "-NOAUTH",
    }

    assert (old != url, ask(old, "FLUSHDB")) == (True, True)
    with socket.create_connection(address_in(url)) as opened, opened.makefile("rw") as talk:
        for line, reply in lines.items():
            print(line, file=talk, flush=True)
            assert talk.readline().startswith(reply), line
    assert "use FLUSHDB" in ask(url, "FLUSHALL")
    words = (Path(f"/proc/{pid}/cmdline") for pid in machine.proxies())
    for path in (*(machine.folder / ".multipaxos").iterdir(), *words):
        with suppress(FileNotFoundError):
            assert password.encode() not in path.read_bytes()


def test_another_project_on_the_port_is_not_used(machine):
    """Neither its proxy nor its server is, although the secret is the same."""
    common = {"peers": alone(machine), "secret": SECRET}
    machine.start("-c", BEGIN + "join(); signal.pause()", **common, state_dir="first")
    until(lambda: machine.server("first"))

    second, _ = start(machine, **common, state_dir="second")
    second.wait_for("its server belongs to another directory")
    third, _ = start(machine, **common, state_dir="third")
    third.wait_for("the proxy of redis_url cannot listen at 127.0.0.1")

    assert "proxy: is not ready" in second.printed


def test_bad_arguments_are_refused(machine):
    """They start nothing."""
    program = """
(closed := join()).close()
for store, database in [(join(), 0), (join(), 16), (join(), "1"), (closed, 1), ("localhost", 1)]:
    try:
        redis_url(store, database=database)
    except BadArgumentError as error:
        print(error)
"""
    printed = machine.start("-c", BEGIN + program, peers=alone(machine)).finish()

    assert (printed.count("Database 0 holds"), printed.count("needs an open store")) == (3, 2)
    assert not machine.proxies()


def test_a_bad_disk_does_not_make_the_call_raise(machine):
    """On a full disk, the proxy even runs."""
    program = """
import redis
sh("mkdir full fixed; mount -t tmpfs -o size=1m disk full; mount -t tmpfs -o ro disk fixed")
sh("! cat /dev/zero >full/filler")
start("voter", state_dir="data")
redis_url(join(me="one:1", directory="fixed/data"))
url = redis_url(join(me="other:2", directory="full/data"))
wait_for("voter", "count:")
print("reply:", redis.Redis.from_url(url, socket_timeout=None).incr("key"))
"""
    printed = isolated(machine, program, peers="127.0.0.1")

    assert "cannot start the proxy of redis_url: [Errno 30] Read-only" in printed
    assert "reply: 1" in printed


CACHE = """
import os
store = join()
print(redis_url(store, database=2, cache_mib=1), "is the URL")
for wrong in (None, 2, 0, True, "64", float("nan")):
    try:
        redis_url(store, database=2, cache_mib=wrong)
    except BadArgumentError as error:
        print("refused:", error)
if os.fork() == 0:
    print("forked")
signal.pause()
"""


def test_a_cache_is_trimmed_also_by_a_forked_worker_and_through_a_new_proxy(machine):
    """No other database loses a key."""
    program = machine.start("-c", BEGIN + CACHE, peers=alone(machine))
    program.wait_for("forked")
    cache = re.search(r"redis://\S+", program.printed)[0]
    other = cache.removesuffix("2") + "1"

    def fill(url):
        pairs = [word for number in range(300) for word in (b"\xff%d" % number, "x" * 10_000)]
        until(lambda: ask(url, "MSET", *pairs) is True)

    fill(other)
    fill(cache)
    until(lambda: ask(cache, "DBSIZE") in range(50, 104))
    program.process.kill()
    os.kill(machine.proxies()[0], signal.SIGKILL)
    fill(cache)
    until(lambda: ask(cache, "DBSIZE") in range(50, 104))

    assert ask(other, "DBSIZE") == 300
    assert program.printed.count("give it a database of its own") == 2
    assert program.printed.count("must be a positive number") == 4
