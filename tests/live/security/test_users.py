"""Logins and per-prefix permissions on real servers, through our client, our CLI and redis-py."""

import asyncio
import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from math import inf
from pathlib import Path
from queue import SimpleQueue
from subprocess import PIPE, Popen
from typing import Any

import pytest
import redis
from click.testing import CliRunner
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, stop_and_check_servers
from harness.virtual.users import make_user

from multipaxos import ReplicatedDict, Store, connect, connect_async
from multipaxos.cli import main
from multipaxos.client import AuthenticationError, RefusedError
from multipaxos.client.multiplexing.watch_streams import DEDICATED_STREAMS_MAX
from multipaxos.configuration.user_editions import with_new_stamp
from multipaxos.configuration.users import Users, format_users_file, users_digest
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.recipes import Configuration, Lock, Queue, Session

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

USERS = {
    "ann": make_user(write=("ann/", "also/")),
    "bob": make_user(write=("bob/",)),
    "admin": make_user(write=("",), admin=True),
}


def write_private_file(path: Path, text: str) -> None:
    path.touch(mode=0o600)
    path.write_text(text)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path_factory.mktemp("users"), master=True)
    write_private_file(cluster.directory / "users.toml", format_users_file(USERS))
    write_private_file(cluster.directory / "pw", "pw")
    text = cluster.config_path.read_text()
    cluster.config_path.write_text(f'users_file = "users.toml"\naudit_file = "audit"\n{text}')
    try:
        cluster.start("A", "B", "C", options=["--quiet"])
        yield cluster
    finally:
        stop_and_check_servers(cluster.all_processes)


def log_in(cluster: LiveCluster, name: str) -> Store:
    return connect(cluster.addresses, user=name, password="pw", timeout_seconds=WAIT_SECONDS_MAX)


def run_cli_as(cluster: LiveCluster, name: str, command: str, *arguments: str) -> Any:
    options = ["--config", str(cluster.config_path), "--timeout", str(WAIT_SECONDS_MAX)]
    login = ["--user", name, "--password-file", str(cluster.directory / "pw")]
    return CliRunner().invoke(main, [command, *options, *login, *arguments])


@contextmanager
def temporary_users(cluster: LiveCluster, users: Users) -> Iterator[None]:
    def load(users: Users) -> None:
        path = cluster.directory / "users.toml"
        digest_field = f'"users": "{users_digest(users)}"'
        write_private_file(
            path,
            with_new_stamp(format_users_file(users), old_text=path.read_text(), now_milliseconds=0),
        )
        assert wait_until(
            lambda: (
                run_cli_as(cluster, "admin", "status", "--json").stdout.count(digest_field) == 3
            ),
            seconds=WAIT_SECONDS_MAX,
        )

    try:
        load(users)
        yield
    finally:
        load(USERS)


def test_a_user_can_log_in_by_arguments_url_or_configuration(cluster: LiveCluster) -> None:
    client_config = cluster.directory / "ann.toml"
    client_config.write_text(
        f'client_user = "ann"\nclient_password_file = "pw"\n{cluster.config_path.read_text()}'
    )
    url = f"redis://ann:pw@{cluster.addresses}"

    async def count() -> int:
        async with connect_async(
            cluster.addresses, user="ann", password="pw", timeout_seconds=WAIT_SECONDS_MAX
        ) as store:
            return await store.increment("ann/n")

    counts = [asyncio.run(count())]
    for option, target in (("--via", url), ("--config", str(client_config))):
        with connect(target, timeout_seconds=WAIT_SECONDS_MAX) as store:
            counts.append(store.increment("ann/n"))
        arguments = ["execute", option, target, "--timeout", "60", "--json", "INCR", "ann/n"]
        counts.append(json.loads(CliRunner().invoke(main, arguments).stdout)["result"])

    assert counts == [1, 2, 3, 4, 5]
    with pytest.raises(AuthenticationError, match="ann needs a password"):
        connect(cluster.addresses, user="ann", timeout_seconds=WAIT_SECONDS_MAX)


def test_a_permission_error_in_a_batch_reaches_only_its_caller(cluster: LiveCluster) -> None:
    """The client batches concurrent calls into one request."""
    with log_in(cluster, "ann") as store, ThreadPoolExecutor(8) as threads:
        calls = [threads.submit(store.increment, key) for key in ["ann/many", "bob/many"] * 50]

        assert sorted(call.result() for call in calls[::2]) == [*range(1, 51)]
        assert {repr(call.exception()) for call in calls[1::2]} == {
            repr(RefusedError("NOPERM user ann lacks the right to write the key 'bob/many'"))
        }
        for refused in (store.stale_get, store.watch, lambda key: store.watch(prefix=key)):
            with pytest.raises(RefusedError, match="NOPERM"):
                refused("bob/many")


def test_a_queue_under_the_users_prefix_needs_no_other_permission(cluster: LiveCluster) -> None:
    attempts: SimpleQueue[int] = SimpleQueue()
    with log_in(cluster, "ann") as store:
        queue = Queue(store, key="ann/mails", attempts=2, retry_seconds=0, lease_seconds=3600)
        queue.start(lambda item: attempts.put(item.attempt) or 1 / 0)
        store.atomic(queue.put)("hello", unique="greeting")
        assert [attempts.get(timeout=WAIT_SECONDS_MAX) for _ in range(2)] == [1, 2]
        queue.stop()
        with pytest.raises(RefusedError, match="NOPERM"):
            Queue(store, key="bob/mails").put("hello")

    assert "ZeroDivisionError" in run_cli_as(cluster, "ann", "queues", "ann/").stdout


def test_a_lock_under_the_users_prefix_needs_no_other_permission(cluster: LiveCluster) -> None:
    """A session that holds many keys attaches them to one lease key, under ``#session/``."""
    with log_in(cluster, "ann") as store, ThreadPoolExecutor(3) as threads:

        def count(_: int) -> None:
            with Lock(store, key="ann/lock", lease_seconds=WAIT_SECONDS_MAX):
                store.set("ann/turns", str(int(store.get("ann/turns") or 0) + 1))

        list(threads.map(count, range(9)))
        with Session(store, lease_seconds=WAIT_SECONDS_MAX, name="worker") as session:
            assert all(session.hold(f"ann/held/{number}") for number in range(12))
            session.renew()
            listed = run_cli_as(cluster, "ann", "locks", "ann/")
            assert store.seconds_left("ann/held/0") == inf
            assert len(store.keys("#session/ann/*")) == 1

        assert store.get("ann/turns") == "9"
    assert listed.stdout.count("worker") == 12


def test_revoking_a_permission_ends_only_the_affected_multiplexed_watches(
    cluster: LiveCluster,
) -> None:
    keys = [f"{prefix}watched/{number}/" for number in range(15) for prefix in ("ann/", "also/")]
    with log_in(cluster, "ann") as store:
        watches = {key: store.watch(prefix=key) for key in keys}
        store.set_many(dict.fromkeys(keys, "1"))
        assert [next(iter(watch)).key for watch in watches.values()] == keys
        assert len(store._pool.watch_streams) <= DEDICATED_STREAMS_MAX + 2  # noqa: SLF001 - to see what it keeps
        with pytest.raises(RefusedError, match="read the key 'bob/1'"):
            store.watch("bob/1", from_link=1).next(WAIT_SECONDS_MAX)

        with temporary_users(cluster, USERS | {"ann": make_user(write=("ann/",))}):
            store.set_many(dict.fromkeys(keys[::2], "2"))

            for key in keys[1::2]:
                with pytest.raises(RefusedError, match=f"begin with '{key}'"):
                    watches[key].next(WAIT_SECONDS_MAX)
            assert {next(iter(watches[key])).value for key in keys[::2]} == {"2"}


@pytest.mark.parametrize(
    "command_line, permission",
    [
        ("get bob/1", "read the key 'bob/1'"),
        ("watch bob/1", "read the key 'bob/1'"),
        ("locks", "read"),
        ("history", "read all keys"),
        ("backup FOLDER/backup", "read all keys"),
        ("rules set quota_mib 9", "administer"),
        ("members remove C --force", "administer"),
    ],
)
def test_a_command_reports_the_missing_permission(
    cluster: LiveCluster, command_line: str, permission: str
) -> None:
    result = run_cli_as(
        cluster, "ann", *command_line.replace("FOLDER", str(cluster.directory)).split()
    )

    assert result.exit_code == 1, result.output
    assert f"user ann lacks the right to {permission}" in result.stderr, result.output


def test_redis_py_logs_in_and_is_audited(cluster: LiveCluster) -> None:
    """redis-py's lock runs a script, and 40 increments trigger the server's fast path."""
    host, port = cluster.config.server("B").client.endpoint
    with redis.Redis(host, port, username="bob", password="pw", socket_timeout=60) as bob:
        with bob.lock("bob/lock"):
            counts = [bob.incr("bob/n") for _ in range(40)]
            with pytest.raises(redis.exceptions.NoPermissionError):
                bob.get("ann/n")
        with pytest.raises(redis.exceptions.NoPermissionError):
            bob.eval("return redis.call('GET', 'ann/n')", 0)

    lines = map(json.loads, (cluster.directory / "audit").read_text().splitlines())
    written_by_bob = [line["command"] for line in lines if line["user"] == "bob"]
    assert (counts[-1], written_by_bob) == (40, ["SET", *["INCRBY"] * 40, "DEL"])


def test_removing_a_user_ends_their_watches(
    cluster: LiveCluster, caplog: pytest.LogCaptureFixture
) -> None:
    remaining_users = {name: USERS[name] for name in ("ann", "admin")}
    arguments = ["locks", "bob/", "--follow", "--via", f"redis://bob:pw@{cluster.addresses}"]
    arguments += ["--timeout", str(WAIT_SECONDS_MAX)]

    with (
        log_in(cluster, "bob") as store,
        store.watch("bob/1") as changes,
        Configuration(store, prefix="bob/", json=False),
        Popen([sys.executable, "-m", "multipaxos", *arguments], stdout=PIPE, stderr=PIPE) as locks,
        ExitStack() as cleanup,
    ):
        cleanup.callback(locks.kill)
        assert locks.stdout is not None
        assert locks.stdout.readline()
        with temporary_users(cluster, remaining_users):
            with pytest.raises(AuthenticationError):
                next(iter(changes))
            assert wait_until(lambda: "no longer follows" in caplog.text, seconds=WAIT_SECONDS_MAX)
            _, stderr = locks.communicate(timeout=WAIT_SECONDS_MAX)

    assert (locks.returncode, b"refuses the password" in stderr) == (1, True), stderr


def test_an_unauthorized_atomic_call_does_not_fail_the_rest_of_its_batch(
    cluster: LiveCluster,
) -> None:
    """``store.atomic`` runs a function on a ``ReplicatedDict`` as an optimistic transaction."""

    async def add_to_all() -> list[Any]:
        login = {"user": "ann", "password": "pw", "timeout_seconds": WAIT_SECONDS_MAX}
        async with connect_async(cluster.addresses, **login) as store:
            sums = ReplicatedDict(store, "", type=int, allow_overlap=True)
            add = store.atomic(lambda key: sums.update({key: sums.get(key, 0) + 1}) or sums[key])
            calls = map(add, ["ann/sum", "bob/sum", "ann/sum"])
            return await asyncio.gather(*calls, return_exceptions=True)

    first, refused, second = asyncio.run(add_to_all())

    assert (first, second, type(refused)) == (1, 2, RefusedError)
    assert "NOPERM" in str(refused)
