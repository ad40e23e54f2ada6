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
from harness.live.cluster import (
    UIDS,
    WAIT_SECONDS_MAX,
    LiveCluster,
    running_cluster,
    running_quiet_cluster,
)
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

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
        cluster.wait_for_status("C", lambda status: status["master"] is not None)
        yield cluster


@pytest.fixture(scope="module")
def dictionary(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Three servers with master leases that keep a dictionary."""
    with running_quiet_cluster(tmp_path_factory.mktemp("dictionary"), "dictionary") as cluster:
        cluster.wait_for_status("C", lambda status: status["master"] is not None)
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
        cluster.close()


def client_port(cluster: LiveCluster, uid: str) -> int:
    """Return where clients find *uid*."""
    return cluster.config.servers[uid].client.port


def run_redis_tool(
    cluster: LiveCluster, program: str, *arguments: str, uid: str = "A", stdin: str | None = None
) -> str:
    """Run one of Redis' tools against *uid*, with what is *stdin*, and return what it prints."""
    result = subprocess.run(
        [program, "-p", str(client_port(cluster, uid)), *arguments],
        env={**os.environ, "NO_COLOR": "1"},
        input=stdin,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    return result.stdout + result.stderr


def redis_cli(cluster: LiveCluster, *arguments: str, uid: str = "A") -> str:
    """Run redis-cli against *uid*, and return what it prints."""
    return run_redis_tool(cluster, "redis-cli", *arguments, uid=uid).rstrip("\n")


def redis_client(cluster: LiveCluster, uid: str, **options: Any) -> "redis.Redis":
    """Return redis-py's client of *uid*."""
    return redis.Redis(port=client_port(cluster, uid), decode_responses=True, **options)


def multipaxos_client(cluster: LiveCluster) -> Value:
    """Return our own library's client of all servers."""
    return connect_to([f"127.0.0.1:{client_port(cluster, uid)}" for uid in UIDS])


def open_socket(cluster: LiveCluster, uid: str) -> socket.socket:
    """Open a plain connection to *uid*."""
    address = ("127.0.0.1", client_port(cluster, uid))
    return socket.create_connection(address, timeout=WAIT_SECONDS_MAX)


def read_reply(connection: socket.socket) -> Any:
    """Return one reply."""
    reader = hiredis.Reader()
    while (reply := reader.gets()) is False:
        received = connection.recv(65_536)
        assert received, "the server closed the connection"
        reader.feed(received)
    return reply


def read_until_closed(connection: socket.socket) -> bytes:
    """Return all that arrives until the server closes the connection."""
    received = b""
    while chunk := connection.recv(65_536):
        received += chunk
    return received


def encode_request(*arguments: bytes) -> bytes:
    """Encode a request."""
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(a), a) for a in arguments)


# -- redis-cli -------------------------------------------------------------------------------------


@needs_redis_tools
def test_redis_cli_works_with_a_register(register: LiveCluster) -> None:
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
def test_redis_cli_works_with_a_dictionary(dictionary: LiveCluster) -> None:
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
        output = redis_cli(dictionary, option).replace("'", "")  # Only older versions have these.
        assert f'Biggest string found "large" has {size} bytes' in output


@needs_redis_tools
def test_redis_cli_shows_info_and_role(register: LiveCluster) -> None:
    """INFO and ROLE name the master, as each server sees it."""
    master = register.status("A")["master"]
    follower = next(uid for uid in UIDS if uid != master)

    assert redis_cli(register, "ROLE", uid=master).splitlines()[0] == "master"
    role = redis_cli(register, "ROLE", uid=follower).splitlines()
    assert role[:3] == ["slave", "127.0.0.1", str(client_port(register, master))]
    assert "role:slave" in redis_cli(register, "INFO", "replication", uid=follower).splitlines()
    assert f"uid:{master}" in redis_cli(register, "INFO", uid=master).splitlines()


@needs_redis_tools
def test_redis_cli_takes_lines_from_a_pipe(register: LiveCluster) -> None:
    """Many commands over one connection, with quotes."""
    stdin = 'SET "a \\"quoted\\" word"\nGET\nPING\n'

    assert (
        run_redis_tool(register, "redis-cli", stdin=stdin, uid="B") == 'OK\na "quoted" word\nPONG\n'
    )


# -- redis-benchmark -------------------------------------------------------------------------------


@needs_redis_tools
@pytest.mark.parametrize("options", [[], ["-P", "16"], ["-3"]], ids=["plain", "pipeline", "RESP3"])
def test_redis_benchmark_runs(dictionary: LiveCluster, options: list[str]) -> None:
    """Without a warning or an error; it measures each of the tests that apply."""
    tests = "ping,set,get,incr,mset"
    output = run_redis_tool(
        dictionary, "redis-benchmark", "-t", tests, "-n", "50", "-c", "5", "--csv", *options
    )

    assert "WARNING" not in output
    assert "rror" not in output
    measured = [row[0] for row in csv.reader(output.splitlines())][1:]
    assert measured == ["PING_INLINE", "PING_MBULK", "SET", "GET", "INCR", "MSET (10 keys)"]


# -- redis-py --------------------------------------------------------------------------------------


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_works(dictionary: LiveCluster, protocol: int) -> None:
    """It connects as it always does, and each result has the type that it expects."""
    with redis_client(dictionary, "A", protocol=protocol, client_name="ann") as client:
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
    all_bytes = bytes(range(256))
    with (
        redis.Redis(port=client_port(register, "A")) as binary_client,
        redis_client(register, "B") as text_client,
    ):
        assert binary_client.set(b"photo\xff", all_bytes)
        assert binary_client.get(b"photo\xff") == all_bytes
        assert binary_client.getrange(b"photo\xff", 254, -1) == b"\xfe\xff"
        assert binary_client.append(b"photo\xff", "é") == 258
        assert binary_client.keys(b"photo*") == [b"photo\xff"]
        assert text_client.incrbyfloat("pi", 3.14) == 3.14
        assert text_client.setnx("pi", "4") is False
        assert text_client.msetnx({"a": "1", "pi": "4"}) is False
        assert (text_client.type("pi"), text_client.getdel("pi"), text_client.type("pi")) == (
            "string",
            "3.14",
            "none",
        )
        assert {entry["id"] for entry in text_client.client_list()} >= {
            str(text_client.client_id())
        }
        assert abs(text_client.time()[0] - time.time()) < WAIT_SECONDS_MAX


def test_databases_are_isolated(dictionary: LiveCluster) -> None:
    """Also once the I/O worker has their connections. A cleared cache leaves the queue."""
    with redis_client(dictionary, "A", db=1) as cache, redis_client(dictionary, "B", db=2) as queue:
        for count in range(1, 30):
            assert (cache.incr("k"), queue.lpush("k", "task")) == (count, count)

        cache.flushdb()

        assert (cache.dbsize(), queue.llen("k"), queue.flushdb()) == (0, 29, True)


def test_a_pipeline_keeps_its_order(dictionary: LiveCluster) -> None:
    """A hundred requests in one packet, through a server that hands them on: replies in order."""
    master = dictionary.status("A")["master"]
    follower = next(uid for uid in UIDS if uid != master)
    with redis_client(dictionary, follower) as client:
        client.delete("count")
        pipeline = client.pipeline(transaction=False)
        for number in range(50):
            pipeline.incr("count")
            pipeline.echo(str(number))

        replies = pipeline.execute()

    assert replies[::2] == list(range(1, 51))
    assert replies[1::2] == [str(number) for number in range(50)]


def test_concurrent_redis_py_transactions_lose_no_increment(register: LiveCluster) -> None:
    """Counters that several clients raise by reading and writing lose nothing."""

    def increment_repeatedly(uid: str) -> None:
        with redis_client(register, uid) as client:

            def increment(pipeline: Any) -> None:
                count = int(pipeline.get("raised") or 0)
                pipeline.multi()
                pipeline.set("raised", str(count + 1))
                pipeline.get("raised")

            for _ in range(10):
                was_set, stored = client.transaction(increment, "raised")
                assert was_set is True
                assert int(stored) > 0

    with ThreadPoolExecutor() as pool:
        list(pool.map(increment_repeatedly, UIDS))

    with redis_client(register, "A") as client:
        assert client.get("raised") == "30"


def test_a_write_at_any_server_is_visible_at_all_servers(dictionary: LiveCluster) -> None:
    """What is written through one is read through all, at once."""
    for number, uid in enumerate(UIDS * 2):
        with redis_client(dictionary, uid) as client:
            client.set("shared", str(number))
        for other in UIDS:
            with redis_client(dictionary, other) as client:
                assert client.get("shared") == str(number)


# -- the password ----------------------------------------------------------------------------------


def test_a_missing_or_wrong_password_is_refused(protected: LiveCluster) -> None:
    """Without the password, or with a wrong one, redis-py says so."""
    no_retry = Retry(NoBackoff(), 0)
    for protocol in (2, 3):
        for password, reason in (
            (None, "Authentication required|must be called with the client already authenticated"),
            ("wrong", "invalid username-password pair"),
        ):
            with (
                redis_client(
                    protected, "A", protocol=protocol, password=password, retry=no_retry
                ) as client,
                pytest.raises(redis.AuthenticationError, match=reason),
            ):
                client.ping()


def test_the_right_password_is_accepted(protected: LiveCluster) -> None:
    """In both protocols, with the name of the user or without; it is in no file of the server."""
    for protocol in (2, 3):
        for username in (None, "default"):
            options = {"protocol": protocol, "password": PASSWORD, "username": username}
            with redis_client(protected, "A", **options) as client:
                assert client.ping()
    if shutil.which("redis-cli"):
        assert redis_cli(protected, "--no-auth-warning", "-a", PASSWORD, "PING") == "PONG"

    written = "".join(protected.processes["A"].lines) + (protected.directory / "trace").read_text()
    assert PASSWORD not in written
    assert json.dumps(PASSWORD) not in written


def test_the_commands_use_the_configured_password(protected: LiveCluster) -> None:
    """They never print it."""
    result = subprocess.run(
        [sys.executable, "-m", "multipaxos", "status", "--config", str(protected.config_path)],
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )

    assert "Authentication" not in result.stdout
    assert result.stdout.count("not reachable") == 2
    assert PASSWORD not in result.stdout + result.stderr


@needs_redis_tools
def test_redis_benchmark_authenticates(protected: LiveCluster) -> None:
    """It sends AUTH and PING in one packet, in both request formats."""
    output = run_redis_tool(
        protected, "redis-benchmark", "-a", PASSWORD, "-t", "ping", "-n", "50", "-c", "2", "--csv"
    )

    assert "rror" not in output
    assert len(output.splitlines()) == 3


def test_a_large_request_before_authentication_is_refused(protected: LiveCluster) -> None:
    """An unauthenticated client cannot make the server buffer much."""
    with open_socket(protected, "A") as connection:
        connection.sendall(b"*2\r\n$4\r\nAUTH\r\n$100000\r\n")

        assert read_until_closed(connection) == (
            b"-ERR Protocol error: unauthenticated bulk length\r\n"
        )


# -- many clients, slow clients, broken clients ----------------------------------------------------


def test_more_than_a_thousand_connections_are_served(register: LiveCluster) -> None:
    """All write at the same moment: those for which the protocol has no room wait for it."""
    connection_count = allowed_connections(1200)
    with ExitStack() as stack:
        connections = [
            stack.enter_context(open_socket(register, "A")) for _ in range(connection_count)
        ]
        for connection in connections:
            connection.sendall(encode_request(b"SET", b"x"))
        assert all(connection.recv(100) == b"+OK\r\n" for connection in connections)
    assert wait_until(lambda: count_other_clients(register) == 0, seconds=WAIT_SECONDS_MAX)


def count_other_clients(cluster: LiveCluster) -> int:
    """Return how many clients A has, the one that asks not counted."""
    with redis_client(cluster, "A") as client:
        return int(client.info("clients")["connected_clients"]) - 1


def test_a_client_that_does_not_read_does_not_block_others(dictionary: LiveCluster) -> None:
    """Its two thousand large replies are not produced until it reads."""
    value = "x" * 100_000
    with redis_client(dictionary, "A") as client, open_socket(dictionary, "A") as stalled_reader:
        client.set("large", value)
        before = client.info("stats")["total_commands_processed"]
        stalled_reader.sendall(encode_request(b"GET", b"large") * 2000)

        with ThreadPoolExecutor(4) as pool:
            sizes = list(pool.map(lambda _: len(client.get("large") or ""), range(50)))

        assert sizes == [len(value)] * 50
        assert client.ping()
        # It has been served as far as buffers reach, and goes on where it stopped.
        served = client.info("stats")["total_commands_processed"] - before
        assert served < 1000
        assert read_reply(stalled_reader) == value.encode()


def test_a_protocol_error_closes_its_connection_only(register: LiveCluster) -> None:
    """What is before the error is served; another connection does not notice."""
    with open_socket(register, "A") as broken, redis_client(register, "A") as other:
        assert other.ping()
        broken.sendall(encode_request(b"PING") + b"*1\r\n:1\r\n" + encode_request(b"SET", b"lost"))

        assert read_until_closed(broken) == (
            b"+PONG\r\n-ERR Protocol error: expected '$', got ':'\r\n"
        )
        assert other.ping()
        assert other.execute_command("GET") != "lost"


@pytest.mark.skipif(sys.platform != "linux", reason="MSG_MORE needs Linux")
def test_a_half_closed_connection_gets_all_its_replies(dictionary: LiveCluster) -> None:
    """Like ``nc -N`` at the end of a pipe: all is done, all is answered, and then it is over."""
    with open_socket(dictionary, "B") as piped:
        # The last bytes and the end leave together, however slow this machine is.
        piped.send(encode_request(b"INCR", b"piped") * 1000, socket.MSG_MORE)
        piped.shutdown(socket.SHUT_WR)

        assert read_until_closed(piped) == b"".join(b":%d\r\n" % n for n in range(1, 1001))


@pytest.fixture
def in_turn(tmp_path: Path) -> Iterator[LiveCluster]:
    """Servers with one link in flight: under load, they might take each other for distant."""
    options = ["--quiet", "--without", "pipelining"]
    with running_cluster(tmp_path, master=True, options=options) as cluster:
        cluster.wait_for_status("C", lambda status: status["master"] is not None)
        yield cluster


def test_retries_without_a_majority_do_not_pile_up(in_turn: LiveCluster) -> None:
    """A client that retries every second is finally refused; at most one attempt is applied."""
    master = in_turn.status("C")["master"]
    others = [in_turn.processes[uid].pid for uid in UIDS if uid != master]
    options: dict[str, Any] = {"socket_timeout": 1.0, "retry": Retry(NoBackoff(), 0)}
    error_names: list[str] = []
    with redis_client(in_turn, master, **options) as client:
        for pid in others:
            os.kill(pid, signal.SIGSTOP)
        try:
            while "ClusterDownError" not in error_names:
                with pytest.raises((redis.TimeoutError, redis.ResponseError)) as caught:
                    client.incr("tried")
                error_names.append(caught.type.__name__)
        finally:
            for pid in others:
                os.kill(pid, signal.SIGCONT)
    with redis_client(in_turn, master, retry=Retry(NoBackoff(), 0)) as client:

        def is_served() -> bool:
            try:
                return bool(client.set("served", "yes"))
            except redis.ResponseError:
                return False

        assert wait_until(is_served, seconds=WAIT_SECONDS_MAX)

        assert len(error_names) > 1
        assert int(client.get("tried") or 0) <= 1


def test_an_http_request_is_cut_off(register: LiveCluster) -> None:
    """What a browser posts is cut off before its body, which may hold commands."""
    http_request = b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET stolen\r\n"
    with open_socket(register, "A") as browser:
        browser.sendall(http_request)

        assert read_until_closed(browser) == b""
    with redis_client(register, "A") as client:
        assert client.execute_command("GET") != "stolen"


@pytest.mark.parametrize("data", [b"*1000000000\r\n$1\r\n", b"%1000000000\r\n", b"$" * 70_000])
def test_a_huge_announced_length_does_not_block_others(register: LiveCluster, data: bytes) -> None:
    """A huge count costs the server neither time nor memory."""
    with open_socket(register, "A") as attacker, redis_client(register, "A") as client:
        attacker.sendall(data)

        assert client.ping()
        statm = Path(f"/proc/{register.processes['A'].pid}/statm")
        if sys.platform == "linux":
            assert int(statm.read_text(encoding="ascii").split()[1]) * 4096 < 500e6


def test_a_pipeline_is_replicated_as_a_batch_and_its_commands_fail_independently(
    dictionary: LiveCluster,
) -> None:
    """Through any server; one command that fails keeps no other from being done."""
    for uid in UIDS:
        with redis_client(dictionary, uid) as client:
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

        batches = [
            update["command"]
            for link in dictionary.history(uid)
            if isinstance(link.holds, dict)
            for update in link.holds.get("updates", ())
            if update["command"][0] == "PIPELINE"
        ]
        commands = [command for batch in batches for command in pipelines.commands_of(tuple(batch))]
        assert sum(command[:2] == ("SET", f"{uid}-7") for command in commands) == 1


def test_the_lock_of_redis_py_works(dictionary: LiveCluster) -> None:
    """With its three scripts, and keys that end."""
    client = redis_client(dictionary, "A")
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
    assert redis_client(dictionary, "A").set("short", "v", px=300)
    with multipaxos_client(dictionary) as value:
        changes = value.watch("short")
        if value.get("short") is not None:
            assert next(changes).value is None
    assert time.monotonic() - began_at >= 0.29
    assert redis_client(dictionary, "C").get("short") is None


def test_clients_that_know_sentinel_find_the_next_master(tmp_path: Path) -> None:
    """Redis' own library, unmodified: it is told where to write, and told anew."""
    with running_cluster(tmp_path, master=True) as cluster:
        name = cluster.config.cluster
        endpoints = [("127.0.0.1", client_port(cluster, uid)) for uid in UIDS]
        sentinel = Sentinel(endpoints, socket_timeout=WAIT_SECONDS_MAX)
        cluster.wait_for_status("C", lambda status: status["master"] is not None)
        master = sentinel.master_for(name, decode_responses=True)
        assert wait_until(lambda: try_write(master, "1"), seconds=WAIT_SECONDS_MAX)
        first = sentinel.discover_master(name)
        assert len(sentinel.discover_slaves(name)) == 2

        cluster.kill(UIDS[endpoints.index(first)])

        assert wait_until(lambda: try_write(master, "2"), seconds=WAIT_SECONDS_MAX)
        assert master.get("k") == "2"
        assert sentinel.discover_master(name) != first


def try_write(master: Any, text: str) -> bool:
    """Tell whether *text* could be written."""
    try:
        return bool(master.set("k", text))
    except redis.RedisError:
        return False
