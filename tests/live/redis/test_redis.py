"""redis-cli, redis-benchmark and redis-py work unchanged against real servers."""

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
from multipaxos.front_end.port.file_limit import allowed_connections
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.machines import pipelines
from multipaxos.stores.store import Store

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

needs_redis_tools = pytest.mark.skipif(
    shutil.which("redis-cli") is None,
    reason="needs Debian's redis-tools: apt-get install redis-tools",
)
PASSWORD = "sésame ouvre-toi"


@pytest.fixture(scope="module")
def register_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    directory = tmp_path_factory.mktemp("register")
    with running_cluster(directory, master=True, options=["--quiet"]) as cluster:
        cluster.wait_for_status("C", lambda status: status["master"] is not None)
        yield cluster


@pytest.fixture(scope="module")
def dictionary_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with running_quiet_cluster(tmp_path_factory.mktemp("dictionary"), "dictionary") as cluster:
        cluster.wait_for_status("C", lambda status: status["master"] is not None)
        yield cluster


@pytest.fixture(scope="module")
def password_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Yield a cluster that requires a password. Only server A runs, and it writes a trace."""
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
    return cluster.config.servers[uid].client.port


def run_redis_tool(
    cluster: LiveCluster, program: str, *arguments: str, uid: str = "A", stdin: str | None = None
) -> str:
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
    return run_redis_tool(cluster, "redis-cli", *arguments, uid=uid).rstrip("\n")


def redis_client(cluster: LiveCluster, uid: str, **options: Any) -> "redis.Redis":
    return redis.Redis(port=client_port(cluster, uid), decode_responses=True, **options)


def multipaxos_client(cluster: LiveCluster) -> Store:
    return connect_to([f"127.0.0.1:{client_port(cluster, uid)}" for uid in UIDS])


def open_socket(cluster: LiveCluster, uid: str) -> socket.socket:
    address = ("127.0.0.1", client_port(cluster, uid))
    return socket.create_connection(address, timeout=WAIT_SECONDS_MAX)


def read_reply(connection: socket.socket) -> Any:
    reader = hiredis.Reader()
    while (reply := reader.gets()) is False:
        received = connection.recv(65_536)
        assert received, "the server closed the connection"
        reader.feed(received)
    return reply


def read_until_closed(connection: socket.socket) -> bytes:
    received = b""
    while chunk := connection.recv(65_536):
        received += chunk
    return received


def encode_request(*arguments: bytes) -> bytes:
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(a), a) for a in arguments)


# -- redis-cli -------------------------------------------------------------------------------------


@needs_redis_tools
def test_redis_cli_works_with_a_register(register_cluster: LiveCluster) -> None:
    assert redis_cli(register_cluster, "SET", "", "hello world", uid="A") == "OK"
    assert {redis_cli(register_cluster, "GET", uid=uid) for uid in UIDS} == {"hello world"}
    assert redis_cli(register_cluster, "-3", "GET", uid="B") == "hello world"
    assert redis_cli(register_cluster, "CAS", "", "hello world", "bye", uid="C") == "OK"
    assert (
        redis_cli(register_cluster, "--no-raw", "CAS", "", "hello world", "no", uid="B") == "(nil)"
    )
    assert redis_cli(register_cluster, "SET", "greeting", "hi") == "OK"
    assert redis_cli(register_cluster, "GET", "greeting", uid="B") == "hi"
    assert redis_cli(register_cluster, "GET", uid="C") == "bye"


@needs_redis_tools
def test_redis_cli_works_with_a_dictionary(dictionary_cluster: LiveCluster) -> None:
    assert redis_cli(dictionary_cluster, "MSET", "ann", "1", "bob", "2", uid="A") == "OK"
    assert redis_cli(dictionary_cluster, "INCR", "ann", uid="B") == "2"
    assert redis_cli(dictionary_cluster, "MGET", "ann", "bob", uid="C").splitlines() == ["2", "2"]
    assert {"ann", "bob"} <= set(redis_cli(dictionary_cluster, "--scan", uid="B").splitlines())
    error = redis_cli(dictionary_cluster, "FCALL", "l", "x")
    assert "unknown command 'FCALL', with args beginning with: 'l' 'x'" in error


@needs_redis_tools
def test_redis_cli_looks_for_large_keys(dictionary_cluster: LiveCluster) -> None:
    if "valkey" in redis_cli(dictionary_cluster, "--version"):
        pytest.skip("Valkey's redis-cli needs READONLY for this; put Redis' own first on the PATH")
    redis_cli(dictionary_cluster, "SET", "large", "x" * 1000)

    for option, size in (("--bigkeys", 1000), ("--memkeys", 1005)):
        output = redis_cli(dictionary_cluster, option).replace("'", "")  # Older versions quote.
        assert f'Biggest string found "large" has {size} bytes' in output


@needs_redis_tools
def test_redis_cli_shows_info_and_role(register_cluster: LiveCluster) -> None:
    master = register_cluster.status("A")["master"]
    follower = next(uid for uid in UIDS if uid != master)

    assert redis_cli(register_cluster, "ROLE", uid=master).splitlines()[0] == "master"
    role = redis_cli(register_cluster, "ROLE", uid=follower).splitlines()
    assert role[:3] == ["slave", "127.0.0.1", str(client_port(register_cluster, master))]
    assert (
        "role:slave"
        in redis_cli(register_cluster, "INFO", "replication", uid=follower).splitlines()
    )
    assert f"uid:{master}" in redis_cli(register_cluster, "INFO", uid=master).splitlines()


@needs_redis_tools
def test_redis_cli_takes_lines_from_a_pipe(register_cluster: LiveCluster) -> None:
    stdin = 'SET "" "a \\"quoted\\" word"\nGET\nPING\n'

    output = run_redis_tool(register_cluster, "redis-cli", stdin=stdin, uid="B")
    assert output == 'OK\na "quoted" word\nPONG\n'


# -- redis-benchmark -------------------------------------------------------------------------------


@needs_redis_tools
@pytest.mark.parametrize("options", [[], ["-P", "16"], ["-3"]], ids=["plain", "pipeline", "RESP3"])
def test_redis_benchmark_runs(dictionary_cluster: LiveCluster, options: list[str]) -> None:
    tests = "ping,set,get,incr,mset"
    output = run_redis_tool(
        dictionary_cluster, "redis-benchmark", "-t", tests, "-n", "50", "-c", "5", "--csv", *options
    )

    assert "WARNING" not in output
    assert "rror" not in output
    measured = [row[0] for row in csv.reader(output.splitlines())][1:]
    assert measured == ["PING_INLINE", "PING_MBULK", "SET", "GET", "INCR", "MSET (10 keys)"]


# -- redis-py --------------------------------------------------------------------------------------


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_works(dictionary_cluster: LiveCluster, protocol: int) -> None:
    with redis_client(dictionary_cluster, "A", protocol=protocol, client_name="ann") as client:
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


def test_redis_py_keeps_any_bytes(register_cluster: LiveCluster) -> None:
    all_bytes = bytes(range(256))
    with (
        redis.Redis(port=client_port(register_cluster, "A")) as binary_client,
        redis_client(register_cluster, "B") as text_client,
    ):
        assert binary_client.set(b"photo\xff", all_bytes)
        assert binary_client.get(b"photo\xff") == all_bytes
        assert binary_client.getrange(b"photo\xff", 254, -1) == b"\xfe\xff"
        assert binary_client.append(b"photo\xff", "é") == 258
        assert binary_client.keys(b"photo*") == [b"photo\xff"]
        assert text_client.incrbyfloat("pi", 3.14) == 3.14
        assert text_client.setnx("pi", "4") is False
        assert text_client.msetnx({"a": "1", "pi": "4"}) is False
        assert text_client.type("pi") == "string"
        assert text_client.getdel("pi") == "3.14"
        assert text_client.type("pi") == "none"
        client_ids = {entry["id"] for entry in text_client.client_list()}
        assert str(text_client.client_id()) in client_ids
        assert abs(text_client.time()[0] - time.time()) < WAIT_SECONDS_MAX


def test_databases_are_isolated(dictionary_cluster: LiveCluster) -> None:
    """The loop makes the connections busy enough to be handed to the I/O worker."""
    with (
        redis_client(dictionary_cluster, "A", db=1) as cache,
        redis_client(dictionary_cluster, "B", db=2) as queue,
    ):
        for count in range(1, 30):
            assert (cache.incr("k"), queue.lpush("k", "task")) == (count, count)

        cache.flushdb()

        assert (cache.dbsize(), queue.llen("k"), queue.flushdb()) == (0, 29, True)


def test_a_pipeline_keeps_its_order(dictionary_cluster: LiveCluster) -> None:
    master = dictionary_cluster.status("A")["master"]
    follower = next(uid for uid in UIDS if uid != master)
    with redis_client(dictionary_cluster, follower) as client:
        client.delete("count")
        pipeline = client.pipeline(transaction=False)
        for number in range(50):
            pipeline.incr("count")
            pipeline.echo(str(number))

        replies = pipeline.execute()

    assert replies[::2] == list(range(1, 51))
    assert replies[1::2] == [str(number) for number in range(50)]


def test_concurrent_redis_py_transactions_lose_no_increment(register_cluster: LiveCluster) -> None:
    def increment_repeatedly(uid: str) -> None:
        with redis_client(register_cluster, uid) as client:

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

    with redis_client(register_cluster, "A") as client:
        assert client.get("raised") == "30"


def test_a_write_at_any_server_is_visible_at_all_servers(dictionary_cluster: LiveCluster) -> None:
    for number, uid in enumerate(UIDS * 2):
        with redis_client(dictionary_cluster, uid) as client:
            client.set("shared", str(number))
        for other in UIDS:
            with redis_client(dictionary_cluster, other) as client:
                assert client.get("shared") == str(number)


# -- the password ----------------------------------------------------------------------------------


def test_a_missing_or_wrong_password_is_refused(password_cluster: LiveCluster) -> None:
    no_retry = Retry(NoBackoff(), 0)
    for protocol in (2, 3):
        for password, reason in (
            (None, "Authentication required|must be called with the client already authenticated"),
            ("wrong", "invalid username-password pair"),
        ):
            with (
                redis_client(
                    password_cluster, "A", protocol=protocol, password=password, retry=no_retry
                ) as client,
                pytest.raises(redis.AuthenticationError, match=reason),
            ):
                client.ping()


def test_the_right_password_is_accepted(password_cluster: LiveCluster) -> None:
    for protocol in (2, 3):
        for username in (None, "default"):
            options = {"protocol": protocol, "password": PASSWORD, "username": username}
            with redis_client(password_cluster, "A", **options) as client:
                assert client.ping()
    if shutil.which("redis-cli"):
        assert redis_cli(password_cluster, "--no-auth-warning", "-a", PASSWORD, "PING") == "PONG"

    written = (
        "".join(password_cluster.processes["A"].lines)
        + (password_cluster.directory / "trace").read_text()
    )
    assert PASSWORD not in written
    assert json.dumps(PASSWORD) not in written


def test_the_commands_use_the_configured_password(password_cluster: LiveCluster) -> None:
    result = subprocess.run(
        [
            sys.executable,
            "-m",
            "multipaxos",
            "status",
            "--config",
            str(password_cluster.config_path),
        ],
        capture_output=True,
        text=True,
        timeout=30,
        check=True,
    )

    assert "Authentication" not in result.stdout
    assert result.stdout.count("not reachable") == 2
    assert PASSWORD not in result.stdout + result.stderr


@needs_redis_tools
def test_redis_benchmark_authenticates(password_cluster: LiveCluster) -> None:
    """redis-benchmark sends AUTH and PING in one packet."""
    output = run_redis_tool(
        password_cluster,
        "redis-benchmark",
        "-a",
        PASSWORD,
        "-t",
        "ping",
        "-n",
        "50",
        "-c",
        "2",
        "--csv",
    )

    assert "rror" not in output
    assert len(output.splitlines()) == 3


def test_a_large_request_before_authentication_is_refused(password_cluster: LiveCluster) -> None:
    """An unauthenticated client cannot make the server buffer much."""
    with open_socket(password_cluster, "A") as connection:
        connection.sendall(b"*2\r\n$4\r\nAUTH\r\n$100000\r\n")

        assert read_until_closed(connection) == (
            b"-ERR Protocol error: unauthenticated bulk length\r\n"
        )


# -- many clients, slow clients, broken clients ----------------------------------------------------


def test_more_than_a_thousand_connections_are_served(register_cluster: LiveCluster) -> None:
    """All clients write at once. Requests beyond the server's capacity must wait, not fail."""
    connection_count = allowed_connections(1200)
    with ExitStack() as stack:
        connections = [
            stack.enter_context(open_socket(register_cluster, "A")) for _ in range(connection_count)
        ]
        for connection in connections:
            connection.sendall(encode_request(b"SET", b"", b"x"))
        assert all(connection.recv(100) == b"+OK\r\n" for connection in connections)
    assert wait_until(lambda: count_other_clients(register_cluster) == 0, seconds=WAIT_SECONDS_MAX)


def count_other_clients(cluster: LiveCluster) -> int:
    with redis_client(cluster, "A") as client:
        return int(client.info("clients")["connected_clients"]) - 1


def test_a_client_that_does_not_read_does_not_block_others(dictionary_cluster: LiveCluster) -> None:
    value = "x" * 100_000
    with (
        redis_client(dictionary_cluster, "A") as client,
        open_socket(dictionary_cluster, "A") as stalled_reader,
    ):
        client.set("large", value)
        before = client.info("stats")["total_commands_processed"]
        stalled_reader.sendall(encode_request(b"GET", b"large") * 2000)

        with ThreadPoolExecutor(4) as pool:
            sizes = list(pool.map(lambda _: len(client.get("large") or ""), range(50)))

        assert sizes == [len(value)] * 50
        assert client.ping()
        # The stalled reader was served only until the buffers were full, and can now resume.
        served = client.info("stats")["total_commands_processed"] - before
        assert served < 1000
        assert read_reply(stalled_reader) == value.encode()


def test_a_protocol_error_closes_its_connection_only(register_cluster: LiveCluster) -> None:
    with open_socket(register_cluster, "A") as broken, redis_client(register_cluster, "A") as other:
        assert other.ping()
        broken.sendall(
            encode_request(b"PING") + b"*1\r\n:1\r\n" + encode_request(b"SET", b"", b"lost")
        )

        assert read_until_closed(broken) == (
            b"+PONG\r\n-ERR Protocol error: expected '$', got ':'\r\n"
        )
        assert other.ping()
        assert other.execute_command("GET") != "lost"


@pytest.mark.skipif(sys.platform != "linux", reason="MSG_MORE needs Linux")
def test_a_half_closed_connection_gets_all_its_replies(dictionary_cluster: LiveCluster) -> None:
    """``nc -N`` half-closes its connection at the end of its input."""
    with open_socket(dictionary_cluster, "B") as piped:
        # MSG_MORE sends the last bytes together with the FIN, however slow this machine is.
        piped.send(encode_request(b"INCR", b"piped") * 1000, socket.MSG_MORE)
        piped.shutdown(socket.SHUT_WR)

        assert read_until_closed(piped) == b"".join(b":%d\r\n" % n for n in range(1, 1001))


@pytest.fixture
def unpipelined_cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    """Keep one link in flight. A busy machine's latency could otherwise turn pipelining on."""
    options = ["--quiet", "--without", "pipelining"]
    with running_cluster(tmp_path, master=True, options=options) as cluster:
        cluster.wait_for_status("C", lambda status: status["master"] is not None)
        yield cluster


def test_retries_without_a_majority_do_not_pile_up(unpipelined_cluster: LiveCluster) -> None:
    master = unpipelined_cluster.status("C")["master"]
    others = [unpipelined_cluster.processes[uid].pid for uid in UIDS if uid != master]
    options: dict[str, Any] = {"socket_timeout": 1.0, "retry": Retry(NoBackoff(), 0)}
    error_names: list[str] = []
    with redis_client(unpipelined_cluster, master, **options) as client:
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
    with redis_client(unpipelined_cluster, master, retry=Retry(NoBackoff(), 0)) as client:

        def is_served() -> bool:
            try:
                return bool(client.set("served", "yes"))
            except redis.ResponseError:
                return False

        assert wait_until(is_served, seconds=WAIT_SECONDS_MAX)

        assert len(error_names) > 1
        assert int(client.get("tried") or 0) <= 1


def test_an_http_request_is_cut_off(register_cluster: LiveCluster) -> None:
    """A web page can make a browser post a body that contains commands."""
    http_request = b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET stolen yes\r\n"
    with open_socket(register_cluster, "A") as browser:
        browser.sendall(http_request)

        assert read_until_closed(browser) == b""
    with redis_client(register_cluster, "A") as client:
        assert client.get("stolen") is None


@pytest.mark.parametrize("data", [b"*1000000000\r\n$1\r\n", b"%1000000000\r\n", b"$" * 70_000])
def test_a_huge_announced_length_does_not_block_others(
    register_cluster: LiveCluster, data: bytes
) -> None:
    with (
        open_socket(register_cluster, "A") as attacker,
        redis_client(register_cluster, "A") as client,
    ):
        attacker.sendall(data)

        assert client.ping()
        statm = Path(f"/proc/{register_cluster.processes['A'].pid}/statm")
        if sys.platform == "linux":
            assert int(statm.read_text(encoding="ascii").split()[1]) * 4096 < 500e6


def test_a_pipeline_is_replicated_as_a_batch_and_its_commands_fail_independently(
    dictionary_cluster: LiveCluster,
) -> None:
    for uid in UIDS:
        with redis_client(dictionary_cluster, uid) as client:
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

        # `holds` is a link's content, and its "updates" are client requests.
        batches = [
            update["command"]
            for link in dictionary_cluster.history(uid)
            if isinstance(link.holds, dict)
            for update in link.holds.get("updates", ())
            if update["command"][0] == "PIPELINE"
        ]
        commands = [command for batch in batches for command in pipelines.commands_of(tuple(batch))]
        assert sum(command[:2] == ("SET", f"{uid}-7") for command in commands) == 1


def test_the_lock_of_redis_py_works(dictionary_cluster: LiveCluster) -> None:
    client = redis_client(dictionary_cluster, "A")
    lock = client.lock("lock", timeout=60)
    other = client.lock("lock", timeout=60)

    assert lock.acquire(blocking=False)
    assert not other.acquire(blocking=False)
    assert lock.extend(60)
    assert 60 < client.ttl("lock") <= 120
    assert lock.reacquire()
    assert client.ttl("lock") <= 60
    lock.release()
    assert other.acquire(blocking=False)
    other.release()


def test_a_key_expires_on_all_servers(dictionary_cluster: LiveCluster) -> None:
    began_at = time.monotonic()
    assert redis_client(dictionary_cluster, "A").set("short", "v", px=300)
    with multipaxos_client(dictionary_cluster) as store:
        changes = store.watch("short")
        if store.get("short") is not None:
            assert next(changes).value is None
    assert time.monotonic() - began_at >= 0.29
    assert redis_client(dictionary_cluster, "C").get("short") is None


def test_clients_that_know_sentinel_find_the_next_master(tmp_path: Path) -> None:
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
    try:
        return bool(master.set("k", text))
    except redis.RedisError:
        return False
