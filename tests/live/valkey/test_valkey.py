"""A replicated Valkey as its users run it: failover, snapshots, quota and configuration."""

import os
import random
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

import pytest
import redis
from harness.certificates import CertificateAuthority
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, running_quiet_cluster
from harness.live.keepers import KeeperProcess, wait_for_primary

from multipaxos import connect
from multipaxos.instruments.cli.server_harness import PROGRAM
from multipaxos.valkey.child_process import SERVER_EXECUTABLES

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(
        not any(map(shutil.which, SERVER_EXECUTABLES)) or sys.platform != "linux",
        reason="it needs Linux, and valkey-server or redis-server",
    ),
]

StartKeeper = Callable[..., KeeperProcess]
UNIQUE_NAMES = (f"test-{number}" for number in count())
MIB = 2**20


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with running_quiet_cluster(
        tmp_path_factory.mktemp("valkey"), state_machine="dictionary"
    ) as running:
        yield running


@pytest.fixture
def valkey_name(cluster: LiveCluster) -> Iterator[str]:
    """Yield the name of a new Valkey, and delete its keys afterwards."""
    yield next(UNIQUE_NAMES)
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.delete_prefix("valkey/")
        store.set_rule("quota_mib", 2048)


@pytest.fixture
def start_keeper(cluster: LiveCluster, valkey_name: str) -> Iterator[StartKeeper]:
    """Yield a function that starts a keeper, and by default waits until it is ready."""
    with ExitStack() as keepers:

        def start(*arguments: object, is_ready: bool = True) -> KeeperProcess:
            keeper = KeeperProcess(
                ["--config", cluster.config_path, "--name", valkey_name, *arguments]
            )
            keeper.start()
            keepers.callback(keeper.close)
            if is_ready:
                keeper.wait_until_ready()
            return keeper

        yield start


def valkey_config_option(directory: Path, text: str) -> tuple[str, Path]:
    """Return the option for a configuration file with this *text*."""
    (directory / "valkey.conf").write_text(text)
    return "--valkey-config", directory / "valkey.conf"


def run_until_exit(start_keeper: StartKeeper, *arguments: object) -> tuple[int, str]:
    """Return the exit code and the output of a keeper that ends by itself."""
    keeper = start_keeper(*arguments, is_ready=False)
    return keeper.exit_code(), " ".join("".join(keeper.lines).split())


def test_all_types_survive_the_death_of_the_primary(start_keeper: StartKeeper) -> None:
    first = start_keeper()
    second = start_keeper()
    forwarder = start_keeper("--forward-only")
    library = "#!lua name=ours\nredis.register_function('five', function() return 5 end)"
    with forwarder.client(db=3) as client:
        client.set("text", b"\xff\0", ex=1000)
        client.zadd("scores", {"ann": 1.5})
        client.xadd("stream", {"a": "b"}, id="7-7")
        client.eval("redis.call('RPUSH', KEYS[1], 1, 2)", 1, "list")
        client.function_load(library)

    def check(keeper: KeeperProcess) -> None:
        with keeper.client(db=3) as client:
            assert client.get("text") == b"\xff\0"
            assert client.ttl("text") > 0
            assert client.zscore("scores", "ann") == 1.5
            assert client.xrange("stream") == [(b"7-7", {b"a": b"b"})]
            assert client.lrange("list", 0, -1) == [b"1", b"2"]
            assert client.fcall("five", 0) == 5

    first.stop()
    check(forwarder)
    forwarder.client().set("later", "in another database")
    second.stop()
    check(start_keeper())
    assert forwarder.client().get("later") == b"in another database"


def test_planned_stop_answers_every_write_that_it_has_applied(start_keeper: StartKeeper) -> None:
    first = start_keeper()
    second = start_keeper()
    replies = []

    def write() -> None:
        with suppress(redis.ConnectionError), first.client() as client:
            while True:
                replies.append(client.incr("count"))

    with ThreadPoolExecutor() as threads:
        writing = threads.submit(write)
        first.wait(lambda: len(replies) > 20)
        assert first.stop(signal.SIGTERM) == 0
        writing.result()

    assert int(second.client().get("count")) == replies[-1]
    assert first.count_log_lines("has stopped")


@pytest.mark.release
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_planned_stop_answers_a_long_script(
    start_keeper: StartKeeper, tmp_path: Path, is_forwarded: bool
) -> None:
    """Valkey's silence does not mean that it has answered everything."""
    primary = start_keeper(*valkey_config_option(tmp_path, "lua-time-limit 10"))
    keeper = start_keeper("--forward-only") if is_forwarded else primary
    script = b'EVAL \'for _ = 1, 1e8 do end return redis.call("INCR", "done")\' 0\r\n'

    def has_begun() -> bool:
        with socket.create_connection(("127.0.0.1", primary.port)) as other:
            other.sendall(b"EXISTS done\r\n")
            return other.recv(100) != b":0\r\n"

    with socket.create_connection(("127.0.0.1", keeper.port)) as client:
        client.sendall(script)
        keeper.wait(has_begun)
        assert keeper.stop(signal.SIGTERM) == 0

        assert client.recv(100) == b":1\r\n"


def test_keeper_replaces_a_valkey_that_dies(start_keeper: StartKeeper) -> None:
    keeper = start_keeper()
    keeper.client().set("a", "kept")

    keeper.signal_valkey(signal.SIGKILL)
    # A term begins each time that the keeper becomes the primary.
    keeper.wait(lambda: keeper.metric("terms_total") == 2)

    assert keeper.client().get("a") == b"kept"
    assert keeper.count_log_lines("starts a new Valkey from the log")


@pytest.mark.release
def test_death_of_each_server_breaks_no_connection(
    start_keeper: StartKeeper, cluster: LiveCluster
) -> None:
    client = start_keeper().client(single_connection_client=True)
    client_id = client.client_id()

    for number, uid in enumerate(UIDS, start=1):
        cluster.kill(uid)
        assert client.incr("count") == number
        cluster.start(uid, options=["--state-machine", "dictionary", "--quiet"])
        cluster.wait_until_serving(*UIDS)

    assert client.client_id() == client_id


@pytest.mark.release
def test_snapshots_keep_the_log_short(start_keeper: StartKeeper, cluster: LiveCluster) -> None:
    keeper = start_keeper()
    large = random.Random(0).randbytes(20 * MIB)
    client = keeper.client(db=3)

    for number in range(12):
        client.set("small", large[number : number + MIB])
    keeper.wait(lambda: keeper.metric("snapshots_total") >= 1)
    with connect(cluster.addresses) as store:
        keeper.wait(lambda: not store.keys("valkey/*/log/1"))
    client.set("large", large)
    keeper.stop()

    assert start_keeper().client(db=3).mget("small", "large") == [large[11 : 11 + MIB], large]


@pytest.mark.release
@pytest.mark.parametrize("is_filled_by_others", [False, True])
def test_full_store_can_be_emptied(
    start_keeper: StartKeeper, cluster: LiveCluster, is_filled_by_others: bool
) -> None:
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set_rule("quota_mib", 8)
        store.set("valkey/foreign", "x" * 6 * MIB * is_filled_by_others)
    keeper = start_keeper()
    rng = random.Random(0)
    written = 0
    client = keeper.client()
    client.config_set("maxmemory-policy", "allkeys-lru")

    with suppress(redis.OutOfMemoryError):
        while client.set(written, rng.randbytes(MIB // 6)):
            written += 1
    keeper.wait(lambda: keeper.count_log_lines("is at the cluster's quota"))
    assert client.dbsize() == written
    client.flushall()
    keeper.wait(lambda: keeper.metric("snapshot_bytes") < MIB and not keeper.metric("full"))

    assert client.set("again", "yes")
    assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "allkeys-lru"}
    assert keeper.metric("terms_total") == 1


@pytest.mark.release
def test_a_custom_valkey_config_applies_except_for_managed_settings(
    start_keeper: StartKeeper, tmp_path: Path
) -> None:
    """The file has a byte order mark and CRLF line endings, as if it was saved on Windows."""
    (tmp_path / "my users.acl").write_text("user default off\nuser ann on >secret ~ann:* +@all\n")
    (tmp_path / "more.conf").write_text("maxmemory 3mb\nmaxmemory-policy allkeys-random\n")
    text = f'\ufeffport 6379\r\nDIR "{tmp_path}"\r\naclfile "my users.acl"\r\ninclude m*.conf\r\n'
    options = valkey_config_option(tmp_path, f"{text}appendonly yes\r\n")
    first = start_keeper(*options)
    second = start_keeper(*options)
    client = first.client(username="ann", password="secret")

    for number in range(60):
        client.set(f"ann:{number}", bytes(100_000))
    with pytest.raises(redis.exceptions.NoPermissionError):
        client.get("bob:1")
    with pytest.raises(redis.AuthenticationError):
        second.client().get("ann:1")
    assert client.config_get("port", "appendonly") == {"port": "0", "appendonly": "no"}
    surviving_keys = set(client.keys())
    first.stop()

    assert len(surviving_keys) < 60
    assert set(second.client(username="ann", password="secret").keys()) <= surviving_keys
    assert first.count_log_lines(
        "ignores the setting port, because clients connect through multipaxos"
    )


def test_commands_that_would_break_replication_are_refused(start_keeper: StartKeeper) -> None:
    keeper = start_keeper()
    pipeline = keeper.client().pipeline(transaction=False)
    for command in ("INCR n", "REPLICAOF NO ONE", "CONFIG SET appendonly yes", "DEBUG RELOAD"):
        pipeline.execute_command(*command.split())

    first_count, replicaof, setting, debug, _, second_count = (
        pipeline.client_kill_filter(_type="normal").incr("n").execute(raise_on_error=False)
    )

    assert (first_count, second_count) == (1, 2)
    assert "REPLICAOF is refused: multipaxos does the replication" in str(replicaof)
    assert "appendonly is fixed, because the data is kept in the cluster" in str(setting)
    assert "DEBUG command not allowed" in str(debug)
    assert keeper.metric("terms_total") == 1


@pytest.mark.release
def test_endless_script_can_be_killed(start_keeper: StartKeeper, tmp_path: Path) -> None:
    keeper = start_keeper(
        *valkey_config_option(tmp_path, "busy-reply-threshold 50\nrequirepass secret\n")
    )

    def kill() -> bool:
        with suppress(redis.ResponseError), keeper.client(password="secret") as other:
            return bool(other.script_kill())
        return False

    with ThreadPoolExecutor() as threads:
        script = threads.submit(keeper.client(password="secret").eval, "while true do end", 0)
        keeper.wait(lambda: keeper.count_log_lines("Slow script detected"))
        keeper.wait(kill)

        assert "killed" in str(script.exception())


@pytest.mark.release
def test_notifications_and_tracking_work_after_a_failover(
    start_keeper: StartKeeper, cluster: LiveCluster
) -> None:
    first = start_keeper()
    second = start_keeper()
    first.client().config_set("notify-keyspace-events", "KEA")
    assert first.client().pipeline(transaction=False).set("a", 1).wait(1, 0).execute() == [True, 1]
    with connect(cluster.addresses) as store:
        first.wait(lambda: '"notifications":"' in str(store.get_prefix("valkey/")))
    first.stop()

    with (
        second.client().pubsub() as events,
        socket.create_connection(("127.0.0.1", second.port)) as cache,
    ):
        events.subscribe("__keyspace@0__:a")
        assert events.get_message(timeout=WAIT_SECONDS_MAX)["type"] == "subscribe"
        cache.sendall(b"HELLO 3\r\nCLIENT TRACKING ON\r\nGET a\r\n")
        lines = cache.makefile("rb")
        assert b"1\r\n" in lines
        second.client().set("a", 2)

        assert events.get_message(timeout=WAIT_SECONDS_MAX)["data"] == b"set"
        assert b"invalidate\r\n" in lines
        lines.close()


@pytest.mark.release
def test_a_half_closed_connection_gets_its_replies(start_keeper: StartKeeper) -> None:
    start_keeper()

    with socket.create_connection(("127.0.0.1", start_keeper().port)) as client:
        client.sendall(b"SET a b\r\nGET a\r\n")
        client.shutdown(socket.SHUT_WR)

        assert b"".join(iter(lambda: client.recv(100), b"")) == b"+OK\r\n$1\r\nb\r\n"


@pytest.mark.release
def test_clients_wait_while_valkey_accepts_none(start_keeper: StartKeeper, tmp_path: Path) -> None:
    keeper = start_keeper(*valkey_config_option(tmp_path, "tcp-backlog 2\n"))
    keeper.signal_valkey(signal.SIGSTOP)

    with ExitStack() as stack:
        address = "127.0.0.1", keeper.port
        clients = [stack.enter_context(socket.create_connection(address)) for _ in range(20)]
        for client in clients:
            client.sendall(b"PING\r\n")
        keeper.wait(lambda: keeper.metric("clients") == len(clients))
        keeper.signal_valkey(signal.SIGCONT)

        assert {client.recv(100) for client in clients} == {b"+PONG\r\n"}


@pytest.mark.release
def test_a_client_receives_valkeys_maxclients_error(start_keeper: StartKeeper) -> None:
    """The request may reach the keeper before Valkey's error does, and then cannot be sent."""
    keeper = start_keeper()

    with keeper.client(single_connection_client=True) as first, ExitStack() as stack:
        first.config_set("maxclients", 1)
        keeper.process.send_signal(signal.SIGSTOP)
        address = "127.0.0.1", keeper.port
        clients = [stack.enter_context(socket.create_connection(address)) for _ in range(20)]
        for client in clients:
            client.sendall(b"PING\r\n")
        keeper.process.send_signal(signal.SIGCONT)

        assert {client.recv(100) for client in clients} == {
            b"-ERR max number of clients reached\r\n"
        }


@pytest.mark.release
@pytest.mark.skipif(not shutil.which("redis-cli"), reason="it needs redis-cli")
def test_an_exported_rdb_file_imports_only_intact_and_under_a_new_name(
    start_keeper: StartKeeper, tmp_path: Path, valkey_name: str
) -> None:
    keeper = start_keeper()
    file = tmp_path / "dump.rdb"
    copy = ("--name", f"{valkey_name}-copy")
    keeper.client().set("a", "original")
    export = [str(shutil.which("redis-cli")), "-p", str(keeper.port), "--rdb", str(file)]
    subprocess.run(export, check=True, capture_output=True, timeout=WAIT_SECONDS_MAX)
    (tmp_path / "cut.rdb").write_bytes(file.read_bytes()[:-12])

    truncated = run_until_exit(start_keeper, "--import", tmp_path / "cut.rdb", *copy)
    duplicate = run_until_exit(start_keeper, "--import", file)
    assert run_until_exit(start_keeper, "--import", file, *copy)[0] == 0
    start_keeper(*copy).client().append("a", " and more")

    assert (truncated[0], duplicate[0]) == (1, 1)
    assert "Valkey cannot load it" in truncated[1]
    assert "the cluster already has the keys" in duplicate[1]
    assert start_keeper(*copy, "--forward-only").client().get("a") == b"original and more"
    assert keeper.client().get("a") == b"original"


@pytest.mark.release
def test_clients_and_keepers_can_use_tls(
    start_keeper: StartKeeper, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = CertificateAuthority(tmp_path)
    authority.issue("server")
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
    files = ("--certificate", tmp_path / "server.crt", "--certificate-key", tmp_path / "server.key")
    primary = start_keeper(*files)
    large = os.urandom(3 * MIB)

    start_keeper("--forward-only").client().set("a", large)

    assert primary.client(ssl=True, ssl_ca_certs=str(authority.file)).get("a") == large
    with pytest.raises(redis.ConnectionError):
        primary.client().get("a")


@pytest.mark.release
def test_client_is_told_when_there_is_no_primary(start_keeper: StartKeeper) -> None:
    keeper = start_keeper("--forward-only", "--timeout", 0.2, is_ready=False)
    keeper.wait(lambda: keeper.http_get("/readyz") == "there is no primary\n")

    with pytest.raises(redis.RedisError, match="not done: no primary was reached"):
        keeper.client().get("a")


@pytest.mark.release
def test_bad_start_names_its_cause(
    start_keeper: StartKeeper, tmp_path: Path, cluster: LiveCluster, valkey_name: str
) -> None:
    code, output = run_until_exit(start_keeper, *valkey_config_option(tmp_path, "maxmemroy 1gb\n"))
    assert (code, "maxmemroy 1gb" in output) == (2, True)

    without_valkey = subprocess.run(
        [*PROGRAM, "valkey"],
        env={"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert without_valkey.returncode == 2
    assert "apt install valkey-server" in without_valkey.stderr

    with connect(cluster.addresses) as store:
        # The head key describes the Valkey's stored data.
        store.set(f"valkey/{valkey_name}/head", '{"format":2}')
    code, output = run_until_exit(start_keeper)
    assert (code, "has format 2, and this release knows only 1" in output) == (1, True)


@pytest.mark.release
def test_one_of_several_new_keepers_becomes_the_primary(start_keeper: StartKeeper) -> None:
    keepers = [start_keeper(is_ready=False) for _ in range(3)]

    for keeper in keepers:
        keeper.wait_until_ready()

    assert wait_for_primary(keepers)
    assert [keeper.client().incr("n") for keeper in keepers] == [1, 2, 3]
