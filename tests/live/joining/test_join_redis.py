"""``redis_url`` starts a proxy through which Redis clients reach a cluster made by ``join``."""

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
from tests.live.join_harness import SECRET, machine, poll_until
from tests.live.joining.test_join import PROGRAM_PREAMBLE, single_peer_list
from tests.live.joining.test_join_deployed import run_in_linux_namespaces

__all__ = ["machine"]

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(sys.platform != "linux", reason="it needs /proc"),
]

PRINT_URL_PROGRAM = (
    PROGRAM_PREAMBLE + 'print(redis_url(join_async()), "is the URL"); signal.pause()'
)


def start_with_proxy(machine, **variables):
    """Return a program that has called ``redis_url``, and its URL."""
    program = machine.start("-c", PRINT_URL_PROGRAM, **variables)
    program.wait_for("is the URL")
    return program, re.search(r"redis://\S+", program.printed)[0]


def redis_command(url, *command):
    """Return the reply to *command*, or its error."""
    with redis.Redis.from_url(url, socket_timeout=None, decode_responses=True) as client:
        try:
            return client.execute_command(*command)
        except redis.RedisError as error:
            return str(error)


def parse_address(url):
    return "127.0.0.1", int(re.search(r":(\d+)/", url)[1])


@pytest.mark.release
def test_the_port_is_open_before_the_cluster_exists(machine):
    *voters, extra = (f"127.0.0.1:{machine.free_port()}" for _ in range(4))
    shared_variables = {"peers": " ".join(voters), "secret": SECRET}
    # `me` is the replica's own address. This replica is not a voter.
    _, url = start_with_proxy(machine, **shared_variables, me=extra, state_dir="extra")
    socket.create_connection(parse_address(url)).close()
    (first, voter_url), *_ = [
        start_with_proxy(machine, **shared_variables, me=address, state_dir=address)
        for address in voters
    ]

    poll_until(lambda: redis_command(voter_url, "SET", "key", "value") is True)
    first.kill()
    machine.kill_server(voters[0])

    assert redis_command(url, "APPEND", "key", "s") == 6


def test_the_proxy_is_shared_restarted_and_ended(machine):
    peers = single_peer_list(machine)
    first, url = start_with_proxy(machine, peers=peers)
    second, second_url = start_with_proxy(machine, peers=peers)
    assert (redis_command(url, "INCR", "count"), second_url) == (1, url)

    first.kill()
    poll_until(lambda: len(machine.proxy_pids()) == 1)
    os.kill(*machine.proxy_pids(), signal.SIGKILL)
    poll_until(lambda: redis_command(url, "GET", "count") == "1")

    second.kill()
    shutil.rmtree(machine.folder / ".multipaxos")
    third, url = start_with_proxy(machine, peers=peers)
    poll_until(lambda: redis_command(url, "GET", "count") is None)
    third.kill()
    poll_until(lambda: not machine.proxy_pids())


@pytest.mark.release
def test_a_proxy_warns_only_if_it_is_terminated_while_in_use(machine):
    """By default, systemd signals all processes of a service at once."""
    program, url = start_with_proxy(machine, peers=single_peer_list(machine))
    poll_until(lambda: redis_command(url, "PING") is True and len(machine.proxy_pids()) == 1)
    (proxy,) = machine.proxy_pids()

    os.kill(proxy, signal.SIGTERM)
    program.wait_for("KillMode=process")
    poll_until(lambda: proxy not in machine.proxy_pids() and redis_command(url, "PING") is True)
    program.kill()
    poll_until(lambda: not machine.proxy_pids())

    assert (machine.folder / ".multipaxos/server.log").read_text().count("KillMode") == 1


def test_the_proxy_requires_a_password_and_refuses_flushall(machine):
    peers = single_peer_list(machine)
    other = SECRET.upper()
    # With MULTIPAXOS_STOPPED, the program starts neither a server nor a proxy.
    _, old_url = start_with_proxy(machine, peers=peers, secret=other, stopped="1")
    assert not machine.proxy_pids()
    _, url = start_with_proxy(machine, peers=peers, secret=f"{SECRET},{other}")
    password = re.search(r"//:(\w+)", url)[1]
    expected_replies = {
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

    assert (old_url != url, redis_command(old_url, "FLUSHDB")) == (True, True)
    with (
        socket.create_connection(parse_address(url)) as connection,
        connection.makefile("rw") as stream,
    ):
        for line, reply in expected_replies.items():
            print(line, file=stream, flush=True)
            assert stream.readline().startswith(reply), line
    assert "use FLUSHDB" in redis_command(url, "FLUSHALL")
    cmdline_paths = (Path(f"/proc/{pid}/cmdline") for pid in machine.proxy_pids())
    for path in (*(machine.folder / ".multipaxos").iterdir(), *cmdline_paths):
        with suppress(FileNotFoundError):
            assert password.encode() not in path.read_bytes()


@pytest.mark.release
def test_another_project_on_the_port_is_not_used(machine):
    shared_variables = {"peers": single_peer_list(machine), "secret": SECRET}
    machine.start(
        "-c", PROGRAM_PREAMBLE + "join(); signal.pause()", **shared_variables, state_dir="first"
    )
    poll_until(lambda: machine.server_pid("first"))

    second, _ = start_with_proxy(machine, **shared_variables, state_dir="second")
    second.wait_for("its server belongs to another directory")
    third = machine.start("-c", PRINT_URL_PROGRAM, **shared_variables, state_dir="third")
    third.wait_for("BadArgumentError: another program has the port of redis_url's proxy")

    assert "proxy: is not ready" in second.printed


@pytest.mark.release
def test_no_url_leads_to_another_program_until_it_has_left_the_port(machine):
    program = """
import socket
port = int(os.environ["MULTIPAXOS_PEERS"].rpartition(":")[2]) + 200
with socket.create_server(("127.0.0.1", port)):
    try:
        print(redis_url(join()), "is the URL")
    except BadArgumentError as error:
        print("refused:", error)
print(redis_url(join()), "is the URL"); signal.pause()
"""
    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))

    process.wait_for("is the URL")

    assert "refused: another program has the port" in process.printed
    assert redis_command(re.search(r"redis://\S+", process.printed)[0], "PING") is True


def test_our_own_proxy_is_no_other_program_after_its_lock_file_was_deleted(machine):
    peers = single_peer_list(machine)
    _, url = start_with_proxy(machine, peers=peers, secret=SECRET)
    (machine.folder / ".multipaxos/proxy.lock").unlink()

    _, second_url = start_with_proxy(machine, peers=peers, secret=SECRET)

    assert (second_url, redis_command(url, "PING")) == (url, True)


def test_bad_arguments_are_refused(machine):
    program = """
(closed := join()).close()
for store, database in [(join(), 0), (join(), 16), (join(), "1"), (closed, 1), ("localhost", 1)]:
    try:
        redis_url(store, database=database)
    except BadArgumentError as error:
        print(error)
"""
    printed = machine.start(
        "-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine)
    ).finish()

    assert (printed.count("Database 0 holds"), printed.count("needs an open store")) == (3, 2)
    assert not machine.proxy_pids()


def test_redis_url_does_not_raise_on_a_full_or_read_only_disk(machine):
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
    printed = run_in_linux_namespaces(machine, program, peers="127.0.0.1")

    assert "cannot start the proxy of redis_url: [Errno 30] Read-only" in printed
    assert "reply: 1" in printed


CACHE_PROGRAM = """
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


def fill(url):
    """Store 300 keys, with 3 MB in all."""
    pairs = [argument for number in range(300) for argument in (b"\xff%d" % number, "x" * 10_000)]
    poll_until(lambda: redis_command(url, "MSET", *pairs) is True)


@pytest.mark.release
def test_cache_eviction_continues_in_a_forked_worker_after_a_proxy_restart(machine):
    program = machine.start("-c", PROGRAM_PREAMBLE + CACHE_PROGRAM, peers=single_peer_list(machine))
    program.wait_for("forked")
    cache = re.search(r"redis://\S+", program.printed)[0]
    other = cache.removesuffix("2") + "1"

    fill(other)
    fill(cache)
    poll_until(lambda: redis_command(cache, "DBSIZE") in range(50, 104))
    program.process.kill()
    os.kill(machine.proxy_pids()[0], signal.SIGKILL)
    fill(cache)
    poll_until(lambda: redis_command(cache, "DBSIZE") in range(50, 104))

    assert redis_command(other, "DBSIZE") == 300
    assert program.printed.count("give it a database of its own") == 2
    assert program.printed.count("must be a positive number") == 4


SMALL_CACHE_PROGRAM = """
import logging
logging.basicConfig(level=logging.INFO)
print(redis_url(join(), cache_mib=1), "is the URL")
signal.pause()
"""


def start_with_cache(machine, peers):
    program = machine.start("-c", PROGRAM_PREAMBLE + SMALL_CACHE_PROGRAM, peers=peers)
    program.wait_for("is the URL")
    return program, re.search(r"redis://\S+", program.printed)[0]


def test_a_cache_does_not_evict_what_another_process_has_stored(machine):
    program = """
store = join(timeout_seconds=100)
redis_url(store)
while not store.keys("*"):
    time.sleep(0.01)
everything = ReplicatedDict(store, "", allow_overlap=True)
assert (len(everything), [*everything.items()], store.get_prefix("")) == (0, [], {})
everything.clear()
"""
    peers = single_peer_list(machine)
    cache_user, url = start_with_cache(machine, peers)
    machine.start("-c", PROGRAM_PREAMBLE + program, peers=peers).finish()

    fill(url)
    cache_user.wait_for("uses it without cache_mib")

    assert redis_command(url, "DBSIZE") == 300


@pytest.mark.release
def test_another_process_evicts_and_logs_the_count_while_the_first_is_frozen(machine):
    peers = single_peer_list(machine)
    first, url = start_with_cache(machine, peers)
    fill(url)
    first.wait_for("has evicted")
    second, _ = start_with_cache(machine, peers)

    first.process.send_signal(signal.SIGSTOP)
    fill(url)

    second.wait_for("keys from database 1, to keep it within 1 MiB")
    poll_until(lambda: redis_command(url, "DBSIZE") < 104)
