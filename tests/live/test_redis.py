"""Redis' own tools and its Python library against real servers: they work unchanged."""

import csv
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import hiredis
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel
from tests.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, keeping, running_cluster

from multipaxos import connect as connect_to
from multipaxos.client.value import Value
from multipaxos.front_end.port.file_limit import allowed_connections
from multipaxos.instruments.cli.processes import wait_until
from multipaxos.machines import pipelines

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

needs_redis_tools = pytest.mark.skipif(
    shutil.which("redis-cli") is None,
    reason="needs Debian's redis-tools: apt-get install redis-tools",
)
PASSWORD = "sésame ouvre-toi"


@pytest.fixture(scope="module")
def register(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Three servers with master leases that keep a register."""
    directory = tmp_path_factory.mktemp("register")
    with running_cluster(directory, master=True, options=["--quiet"]) as cluster:
        cluster.wait("C", lambda status: status["master"] is not None)
        yield cluster


@pytest.fixture(scope="module")
def dictionary(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Three servers with master leases that keep a dictionary."""
    with keeping(tmp_path_factory.mktemp("dictionary"), "dictionary") as cluster:
        cluster.wait("C", lambda status: status["master"] is not None)
        yield cluster


@pytest.fixture(scope="module")
def protected(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """One server of three, for clients that know its password; its trace is kept."""
    directory = tmp_path_factory.mktemp("protected")
    cluster = LiveCluster(directory, master=False)
    (directory / "password").write_text(PASSWORD + "\n", encoding="utf-8")
    (directory / "password").chmod(0o600)
    config = cluster.config_path.read_text(encoding="utf-8")
    cluster.config_path.write_text(f'client_password_file = "password"\n{config}', encoding="utf-8")
    try:
        cluster.start("A", options=["--trace", str(directory / "trace")])
        yield cluster
    finally:
        cluster.end()


def port_of(cluster: LiveCluster, uid: str) -> int:
    """Return where clients find *uid*."""
    return cluster.config.servers[uid].client.port


def run(
    cluster: LiveCluster, program: str, *arguments: str, uid: str = "A", typed: str | None = None
) -> str:
    """Run one of Redis' tools against *uid*, with what is *typed*, and return what it prints."""
    done = subprocess.run(
        [program, "-p", str(port_of(cluster, uid)), *arguments],
        env={**os.environ, "NO_COLOR": "1"},
        input=typed,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    return done.stdout + done.stderr


def redis_cli(cluster: LiveCluster, *arguments: str, uid: str = "A") -> str:
    """Run redis-cli against *uid*, and return what it prints."""
    return run(cluster, "redis-cli", *arguments, uid=uid).rstrip("\n")


def library(cluster: LiveCluster, uid: str, **options: Any) -> "redis.Redis":
    """Return redis-py's client of *uid*."""
    return redis.Redis(port=port_of(cluster, uid), decode_responses=True, **options)


def connect_library(cluster: LiveCluster) -> Value:
    """Return our own library's client of all servers."""
    return connect_to([f"127.0.0.1:{port_of(cluster, uid)}" for uid in UIDS])


def connect(cluster: LiveCluster, uid: str) -> socket.socket:
    """Open a plain connection to *uid*."""
    address = ("127.0.0.1", port_of(cluster, uid))
    return socket.create_connection(address, timeout=WAIT_SECONDS_MAX)


def receive(connection: socket.socket) -> Any:
    """Return one reply."""
    reader = hiredis.Reader()
    while (reply := reader.gets()) is False:
        received = connection.recv(65_536)
        assert received, "the server closed the connection"
        reader.feed(received)
    return reply


def receive_to_the_end(connection: socket.socket) -> bytes:
    """Return all that arrives until the server closes the connection."""
    received = b""
    while chunk := connection.recv(65_536):
        received += chunk
    return received


def request(*arguments: bytes) -> bytes:
    """Encode a request."""
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(a), a) for a in arguments)


# -- redis-cli -------------------------------------------------------------------------------------


@needs_redis_tools
def test_redis_cli_keeps_a_register(register: LiveCluster) -> None:
    """``SET value`` and ``GET``, through any server, in both versions of the protocol."""
    assert redis_cli(register, "SET", "hello world", uid="A") == "OK"
    assert {redis_cli(register, "GET", uid=uid) for uid in UIDS} == {"hello world"}
    assert redis_cli(register, "-3", "GET", uid="B") == "hello world"
    assert redis_cli(register, "CAS", "hello world", "bye", uid="C") == "OK"
    assert redis_cli(register, "--no-raw", "CAS", "hello world", "no", uid="B") == "(nil)"
    assert redis_cli(register, "SET", "greeting", "hi") == "OK"
    assert redis_cli(register, "GET", "greeting", uid="B") == "hi"
    assert redis_cli(register, "GET", uid="C") == "bye"


@needs_redis_tools
def test_redis_cli_keeps_a_dictionary(dictionary: LiveCluster) -> None:
    """The commands for strings that there are, and a scan through all keys."""
    assert redis_cli(dictionary, "MSET", "ann", "1", "bob", "2", uid="A") == "OK"
    assert redis_cli(dictionary, "INCR", "ann", uid="B") == "2"
    assert redis_cli(dictionary, "MGET", "ann", "bob", uid="C").splitlines() == ["2", "2"]
    assert {"ann", "bob"} <= set(redis_cli(dictionary, "--scan", uid="B").splitlines())
    assert "unknown command 'FCALL', with args beginning with: 'l' 'x'" in redis_cli(
        dictionary, "FCALL", "l", "x"
    )


@needs_redis_tools
def test_redis_cli_looks_for_large_keys(dictionary: LiveCluster) -> None:
    """It needs the types of keys, and their sizes."""
    if "valkey" in redis_cli(dictionary, "--version"):
        pytest.skip("Valkey's redis-cli needs READONLY for this; put Redis' own first on the PATH")
    redis_cli(dictionary, "SET", "large", "x" * 1000)

    for option, size in (("--bigkeys", 1000), ("--memkeys", 1005)):
        said = redis_cli(dictionary, option).replace("'", "")  # Only older versions have these.
        assert f'Biggest string found "large" has {size} bytes' in said


@needs_redis_tools
def test_redis_cli_shows_info_and_role(register: LiveCluster) -> None:
    """INFO and ROLE name the master, as each server sees it."""
    master = register.status("A")["master"]
    follower = next(uid for uid in UIDS if uid != master)

    assert redis_cli(register, "ROLE", uid=master).splitlines()[0] == "master"
    role = redis_cli(register, "ROLE", uid=follower).splitlines()
    assert role[:3] == ["slave", "127.0.0.1", str(port_of(register, master))]
    assert "role:slave" in redis_cli(register, "INFO", "replication", uid=follower).splitlines()
    assert f"uid:{master}" in redis_cli(register, "INFO", uid=master).splitlines()


@needs_redis_tools
def test_redis_cli_takes_lines_from_a_pipe(register: LiveCluster) -> None:
    """Many commands over one connection, with quotes."""
    typed = 'SET "a \\"quoted\\" word"\nGET\nPING\n'

    assert run(register, "redis-cli", typed=typed, uid="B") == 'OK\na "quoted" word\nPONG\n'


# -- redis-benchmark -------------------------------------------------------------------------------


@needs_redis_tools
@pytest.mark.parametrize("options", [[], ["-P", "16"], ["-3"]], ids=["plain", "pipeline", "RESP3"])
def test_redis_benchmark_runs(dictionary: LiveCluster, options: list[str]) -> None:
    """Without a warning or an error; it measures each of the tests that apply."""
    tests = "ping,set,get,incr,mset"
    shown = run(
        dictionary, "redis-benchmark", "-t", tests, "-n", "50", "-c", "5", "--csv", *options
    )

    assert "WARNING" not in shown
    assert "rror" not in shown
    measured = [row[0] for row in csv.reader(shown.splitlines())][1:]
    assert measured == ["PING_INLINE", "PING_MBULK", "SET", "GET", "INCR", "MSET (10 keys)"]


# -- redis-py --------------------------------------------------------------------------------------


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_works(dictionary: LiveCluster, protocol: int) -> None:
    """It connects as it always does, and each result has the type that it expects."""
    with library(dictionary, "A", protocol=protocol, client_name="ann") as client:
        assert client.ping()
        client.delete("k", "n")
        assert client.get("k") is None
        assert client.set("k", "v")
        assert not client.set("k", "w", nx=True)
        assert client.set("k", "w", get=True) == "v"
        assert [client.incr("n"), client.incrby("n", 41)] == [1, 42]
        assert client.mget("k", "nope") == ["w", None]
        assert client.append("k", "π") == 3
        assert "k" in set(client.scan_iter("k*"))
        assert client.exists("k", "k", "nope") == 2
        assert client.client_getname() == "ann"
        assert client.client_info()["lib-name"] == "redis-py"
        assert client.info()["redis_version"] == "7.2.0"
        assert client.info("keyspace")["db0"]["keys"] == client.dbsize()
        assert client.config_get("save") == {"save": ""}
        assert client.command()["mset"]["step_count"] == 2
        assert client.command_count() == len(client.command())
        with pytest.raises(redis.ResponseError, match="unknown command 'FCALL'"):
            client.fcall("f", 0)
        with pytest.raises(redis.ResponseError, match="not an integer"):
            client.incr("k")


def test_redis_py_keeps_any_bytes(register: LiveCluster) -> None:
    """Keys and values of programs that were written for Redis, at servers with their defaults."""
    every = bytes(range(256))
    with redis.Redis(port=port_of(register, "A")) as one, library(register, "B") as other:
        assert one.set(b"photo\xff", every)
        assert one.get(b"photo\xff") == every
        assert one.getrange(b"photo\xff", 254, -1) == b"\xfe\xff"
        assert one.append(b"photo\xff", "é") == 258
        assert one.keys(b"photo*") == [b"photo\xff"]
        assert other.incrbyfloat("pi", 3.14) == 3.14
        assert other.setnx("pi", "4") is False
        assert other.msetnx({"a": "1", "pi": "4"}) is False
        assert (other.type("pi"), other.getdel("pi"), other.type("pi")) == (
            "string",
            "3.14",
            "none",
        )
        assert {each["id"] for each in other.client_list()} >= {str(other.client_id())}
        assert abs(other.time()[0] - time.time()) < WAIT_SECONDS_MAX


def test_databases_keep_apart(dictionary: LiveCluster) -> None:
    """Also once the I/O worker has their connections. A cleared cache leaves the queue."""
    with library(dictionary, "A", db=1) as cache, library(dictionary, "B", db=2) as queue:
        for count in range(1, 30):
            assert (cache.incr("k"), queue.lpush("k", "task")) == (count, count)

        cache.flushdb()

        assert (cache.dbsize(), queue.llen("k"), queue.flushdb()) == (0, 29, True)


def test_a_pipeline_keeps_its_order(dictionary: LiveCluster) -> None:
    """A hundred requests in one packet, through a server that hands them on: replies in order."""
    master = dictionary.status("A")["master"]
    follower = next(uid for uid in UIDS if uid != master)
    with library(dictionary, follower) as client:
        client.delete("count")
        pipeline = client.pipeline(transaction=False)
        for number in range(50):
            pipeline.incr("count")
            pipeline.echo(str(number))

        replies = pipeline.execute()

    assert replies[::2] == list(range(1, 51))
    assert replies[1::2] == [str(number) for number in range(50)]


def test_redis_py_has_transactions(register: LiveCluster) -> None:
    """Counters that several clients raise by reading and writing lose nothing."""

    def raise_it(uid: str) -> None:
        with library(register, uid) as client:

            def change(pipeline: Any) -> None:
                count = int(pipeline.get("raised") or 0)
                pipeline.multi()
                pipeline.set("raised", str(count + 1))
                pipeline.get("raised")

            for _ in range(10):
                done, there = client.transaction(change, "raised")
                assert done is True
                assert int(there) > 0

    with ThreadPoolExecutor() as pool:
        list(pool.map(raise_it, UIDS))

    with library(register, "A") as client:
        assert client.get("raised") == "30"


def test_every_server_takes_every_command(dictionary: LiveCluster) -> None:
    """What is written through one is read through all, at once."""
    for number, uid in enumerate(UIDS * 2):
        with library(dictionary, uid) as client:
            client.set("shared", str(number))
        for other in UIDS:
            with library(dictionary, other) as client:
                assert client.get("shared") == str(number)


# -- the password ----------------------------------------------------------------------------------


def test_a_missing_or_wrong_password_is_refused(protected: LiveCluster) -> None:
    """Without the password, or with a wrong one, redis-py says so."""
    once = Retry(NoBackoff(), 0)
    for protocol in (2, 3):
        for password, reason in (
            (None, "Authentication required|must be called with the client already authenticated"),
            ("wrong", "invalid username-password pair"),
        ):
            with (
                library(protected, "A", protocol=protocol, password=password, retry=once) as client,
                pytest.raises(redis.AuthenticationError, match=reason),
            ):
                client.ping()


def test_the_right_password_is_accepted(protected: LiveCluster) -> None:
    """In both protocols, with the name of the user or without; it is in no file of the server."""
    for protocol in (2, 3):
        for username in (None, "default"):
            options = {"protocol": protocol, "password": PASSWORD, "username": username}
            with library(protected, "A", **options) as client:
                assert client.ping()
    if shutil.which("redis-cli"):
        assert redis_cli(protected, "--no-auth-warning", "-a", PASSWORD, "PING") == "PONG"

    written = "".join(protected.processes["A"].lines) + (protected.directory / "trace").read_text()
    assert PASSWORD not in written
    assert json.dumps(PASSWORD) not in written


def test_the_commands_use_the_configured_password(protected: LiveCluster) -> None:
    """They never print it."""
    done = subprocess.run(
        [sys.executable, "-m", "multipaxos", "status", "--config", str(protected.config_path)],
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )

    assert "Authentication" not in done.stdout
    assert done.stdout.count("not reachable") == 2
    assert PASSWORD not in done.stdout + done.stderr


@needs_redis_tools
def test_redis_benchmark_authenticates(protected: LiveCluster) -> None:
    """It sends AUTH and PING in one packet, in both request formats."""
    shown = run(
        protected, "redis-benchmark", "-a", PASSWORD, "-t", "ping", "-n", "50", "-c", "2", "--csv"
    )

    assert "rror" not in shown
    assert len(shown.splitlines()) == 3


def test_a_large_request_before_authentication_is_refused(protected: LiveCluster) -> None:
    """An unauthenticated client cannot make the server buffer much."""
    with connect(protected, "A") as connection:
        connection.sendall(b"*2\r\n$4\r\nAUTH\r\n$100000\r\n")

        assert receive_to_the_end(connection) == (
            b"-ERR Protocol error: unauthenticated bulk length\r\n"
        )


# -- many clients, slow clients, broken clients ----------------------------------------------------


def test_more_than_a_thousand_connections_are_served(register: LiveCluster) -> None:
    """All write at the same moment: those for which the protocol has no room wait for it."""
    wanted = allowed_connections(1200)
    with ExitStack() as stack:
        connections = [stack.enter_context(connect(register, "A")) for _ in range(wanted)]
        for connection in connections:
            connection.sendall(request(b"SET", b"x"))
        assert all(connection.recv(100) == b"+OK\r\n" for connection in connections)
    assert wait_until(lambda: register_connections(register) == 0, seconds=WAIT_SECONDS_MAX)


def register_connections(cluster: LiveCluster) -> int:
    """Return how many clients A has, the one that asks not counted."""
    with library(cluster, "A") as client:
        return int(client.info("clients")["connected_clients"]) - 1


def test_a_client_that_does_not_read_does_not_block_others(dictionary: LiveCluster) -> None:
    """Its two thousand large replies are not produced until it reads."""
    value = "x" * 100_000
    with library(dictionary, "A") as client, connect(dictionary, "A") as deaf:
        client.set("large", value)
        before = client.info("stats")["total_commands_processed"]
        deaf.sendall(request(b"GET", b"large") * 2000)

        with ThreadPoolExecutor(4) as pool:
            sizes = list(pool.map(lambda _: len(client.get("large") or ""), range(50)))

        assert sizes == [len(value)] * 50
        assert client.ping()
        # It has been served as far as buffers reach, and goes on where it stopped.
        served = client.info("stats")["total_commands_processed"] - before
        assert served < 1000
        assert receive(deaf) == value.encode()


def test_a_protocol_error_closes_its_connection_only(register: LiveCluster) -> None:
    """What is before the error is served; another connection does not notice."""
    with connect(register, "A") as broken, library(register, "A") as other:
        assert other.ping()
        broken.sendall(request(b"PING") + b"*1\r\n:1\r\n" + request(b"SET", b"lost"))

        assert receive_to_the_end(broken) == (
            b"+PONG\r\n-ERR Protocol error: expected '$', got ':'\r\n"
        )
        assert other.ping()
        assert other.execute_command("GET") != "lost"


@pytest.mark.skipif(sys.platform != "linux", reason="MSG_MORE needs Linux")
def test_a_half_closed_connection_gets_all_its_replies(dictionary: LiveCluster) -> None:
    """Like ``nc -N`` at the end of a pipe: all is done, all is answered, and then it is over."""
    with connect(dictionary, "B") as piped:
        # The last bytes and the end leave together, however slow this machine is.
        piped.send(request(b"INCR", b"piped") * 1000, socket.MSG_MORE)
        piped.shutdown(socket.SHUT_WR)

        assert receive_to_the_end(piped) == b"".join(b":%d\r\n" % n for n in range(1, 1001))


@pytest.fixture
def in_turn(tmp_path: Path) -> Iterator[LiveCluster]:
    """Servers with one link in flight: under load, they might take each other for distant."""
    options = ["--quiet", "--without", "pipelining"]
    with running_cluster(tmp_path, master=True, options=options) as cluster:
        cluster.wait("C", lambda status: status["master"] is not None)
        yield cluster


def test_retries_without_a_majority_do_not_pile_up(in_turn: LiveCluster) -> None:
    """A client that retries every second is finally refused; at most one attempt is applied."""
    master = in_turn.status("C")["master"]
    others = [in_turn.processes[uid].pid for uid in UIDS if uid != master]
    options: dict[str, Any] = {"socket_timeout": 1.0, "retry": Retry(NoBackoff(), 0)}
    told: list[str] = []
    with library(in_turn, master, **options) as client:
        for pid in others:
            os.kill(pid, signal.SIGSTOP)
        try:
            while "ClusterDownError" not in told:
                with pytest.raises((redis.TimeoutError, redis.ResponseError)) as caught:
                    client.incr("tried")
                told.append(caught.type.__name__)
        finally:
            for pid in others:
                os.kill(pid, signal.SIGCONT)
    with library(in_turn, master, retry=Retry(NoBackoff(), 0)) as client:

        def is_served() -> bool:
            try:
                return bool(client.set("served", "yes"))
            except redis.ResponseError:
                return False

        assert wait_until(is_served, seconds=WAIT_SECONDS_MAX)

        assert len(told) > 1
        assert int(client.get("tried") or 0) <= 1


def test_an_http_request_is_cut_off(register: LiveCluster) -> None:
    """What a browser posts is cut off before its body, which may hold commands."""
    page = b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET stolen\r\n"
    with connect(register, "A") as browser:
        browser.sendall(page)

        assert receive_to_the_end(browser) == b""
    with library(register, "A") as client:
        assert client.execute_command("GET") != "stolen"


@pytest.mark.parametrize("data", [b"*1000000000\r\n$1\r\n", b"%1000000000\r\n", b"$" * 70_000])
def test_a_huge_announced_length_does_not_block_others(register: LiveCluster, data: bytes) -> None:
    """A huge count costs the server neither time nor memory."""
    with connect(register, "A") as attacker, library(register, "A") as client:
        attacker.sendall(data)

        assert client.ping()
        used = Path(f"/proc/{register.processes['A'].pid}/statm")
        if sys.platform == "linux":
            assert int(used.read_text(encoding="ascii").split()[1]) * 4096 < 500e6


def test_a_pipeline_goes_through_the_chain_together(dictionary: LiveCluster) -> None:
    """Through any server; one command that fails keeps no other from being done."""
    for uid in UIDS:
        with library(dictionary, uid) as client:
            client.set("text", "x")
            pipeline = client.pipeline(transaction=False)
            for number in range(40):
                pipeline.set(f"{uid}-{number}", str(number))
                pipeline.get(f"{uid}-{number}")
            pipeline.incr("text")
            pipeline.delete(f"{uid}-0")

            replies = pipeline.execute(raise_on_error=False)
            reads = client.pipeline(transaction=False)
            for number in range(40):
                reads.get(f"{uid}-{number}")

        assert replies[:80:2] == [True] * 40
        assert replies[1:80:2] == [str(number) for number in range(40)]
        assert isinstance(replies[80], redis.ResponseError)
        assert replies[81] == 1
        assert reads.execute() == [None, *(str(number) for number in range(1, 40))]

        packed = [
            update["command"]
            for link in dictionary.history(uid)
            if isinstance(link.holds, dict)
            for update in link.holds.get("updates", ())
            if update["command"][0] == "PIPELINE"
        ]
        found = [command for one in packed for command in pipelines.commands_of(tuple(one))]
        assert sum(command[:2] == ("SET", f"{uid}-7") for command in found) == 1


def test_the_lock_of_redis_py_works(dictionary: LiveCluster) -> None:
    """With its three scripts, and keys that end."""
    client = library(dictionary, "A")
    lock, other = client.lock("lock", timeout=60), client.lock("lock", timeout=60)

    assert lock.acquire(blocking=False)
    assert not other.acquire(blocking=False)
    assert lock.extend(60)
    assert 60 < client.ttl("lock") <= 120
    assert lock.reacquire()
    assert client.ttl("lock") <= 60
    lock.release()
    assert other.acquire(blocking=False)
    other.release()


def test_a_key_expires_on_all_servers(dictionary: LiveCluster) -> None:
    """Never early, and watchers are notified."""
    began_at = time.monotonic()
    assert library(dictionary, "A").set("short", "v", px=300)
    with connect_library(dictionary) as value:
        changes = value.watch("short")
        if value.get("short") is not None:
            assert next(changes).value is None
    assert time.monotonic() - began_at >= 0.29
    assert library(dictionary, "C").get("short") is None


def test_clients_that_know_sentinel_find_the_next_master(tmp_path: Path) -> None:
    """Redis' own library, unmodified: it is told where to write, and told anew."""
    with running_cluster(tmp_path, master=True) as cluster:
        name = cluster.config.cluster
        ends = [("127.0.0.1", port_of(cluster, uid)) for uid in UIDS]
        sentinel = Sentinel(ends, socket_timeout=WAIT_SECONDS_MAX)
        cluster.wait("C", lambda status: status["master"] is not None)
        master = sentinel.master_for(name, decode_responses=True)
        assert wait_until(lambda: has_written(master, "1"), seconds=WAIT_SECONDS_MAX)
        first = sentinel.discover_master(name)
        assert len(sentinel.discover_slaves(name)) == 2

        cluster.kill(UIDS[ends.index(first)])

        assert wait_until(lambda: has_written(master, "2"), seconds=WAIT_SECONDS_MAX)
        assert master.get("k") == "2"
        assert sentinel.discover_master(name) != first


def has_written(master: Any, text: str) -> bool:
    """Tell whether *text* could be written."""
    try:
        return bool(master.set("k", text))
    except redis.RedisError:
        return False
