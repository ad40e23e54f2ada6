"""Users on real servers, as our client, the commands and redis-py meet them."""

import asyncio
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
from click.testing import CliRunner
from tests.live.cluster import WAIT_SECONDS_MAX, LiveCluster, clear_away
from tests.users.server import user

from multipaxos import connect, connect_async
from multipaxos.cli import main
from multipaxos.client import AuthenticationError, RefusedError, Value
from multipaxos.configuration.users import Users, digest_of, written
from multipaxos.instruments.cli.processes import wait_until
from multipaxos.recipes import Lock, Session

pytestmark = pytest.mark.live

USERS = {
    "ann": user(write=("ann/", "also/")),
    "bob": user(write=("bob/",)),
    "admin": user(write=("",), admin=True),
}


def save(path: Path, text: str) -> None:
    """Write a private file."""
    path.touch(mode=0o600)
    path.write_text(text)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Yield three servers with USERS and an audit log."""
    cluster = LiveCluster(tmp_path_factory.mktemp("users"), master=True)
    save(cluster.directory / "users.toml", written(USERS))
    save(cluster.directory / "pw", "pw")
    text = cluster.config_path.read_text()
    cluster.config_path.write_text(f'users_file = "users.toml"\naudit_file = "audit"\n{text}')
    try:
        cluster.start("A", "B", "C", options=["--quiet"])
        yield cluster
    finally:
        clear_away(cluster.started)


def log_in(cluster: LiveCluster, name: str) -> Value:
    """Return a client of the user *name*."""
    return connect(cluster.addresses, user=name, password="pw", timeout_seconds=WAIT_SECONDS_MAX)


def run(cluster: LiveCluster, name: str, command: str, *words: str) -> Any:
    """Run a command as the user *name*."""
    options = ["--config", str(cluster.config_path), "--timeout", str(WAIT_SECONDS_MAX)]
    login = ["--user", name, "--password-file", str(cluster.directory / "pw")]
    return CliRunner().invoke(main, [command, *options, *login, *words])


def test_each_way_to_name_a_user_logs_in(cluster: LiveCluster) -> None:
    """Those are arguments, a URL, and a client's configuration."""
    own = cluster.directory / "ann.toml"
    own.write_text(
        f'client_user = "ann"\nclient_password_file = "pw"\n{cluster.config_path.read_text()}'
    )
    url = f"redis://ann:pw@{cluster.addresses}"

    async def count() -> int:
        async with connect_async(
            cluster.addresses, user="ann", password="pw", timeout_seconds=WAIT_SECONDS_MAX
        ) as store:
            return await store.increment("ann/n")

    counts = [asyncio.run(count())]
    for option, where in (("--via", url), ("--config", str(own))):
        with connect(where, timeout_seconds=WAIT_SECONDS_MAX) as store:
            counts.append(store.increment("ann/n"))
        words = ["execute", option, where, "--timeout", "60", "--json", "INCR", "ann/n"]
        counts.append(json.loads(CliRunner().invoke(main, words).stdout)["result"])

    assert counts == [1, 2, 3, 4, 5]
    with pytest.raises(AuthenticationError, match="ann needs a password"):
        connect(cluster.addresses, user="ann", timeout_seconds=WAIT_SECONDS_MAX)


def test_a_refusal_reaches_only_its_caller(cluster: LiveCluster) -> None:
    """The callers of one program share requests, and none of them has to wait for its timeout."""
    with log_in(cluster, "ann") as store, ThreadPoolExecutor(8) as threads:
        calls = [threads.submit(store.increment, key) for key in ["ann/many", "bob/many"] * 50]

        assert sorted(call.result() for call in calls[::2]) == [*range(1, 51)]
        assert {repr(call.exception()) for call in calls[1::2]} == {
            repr(RefusedError("NOPERM user ann lacks the right to write the key 'bob/many'"))
        }
        for refused in (store.stale_get, store.watch, lambda key: store.watch(prefix=key)):
            with pytest.raises(RefusedError, match="NOPERM"):
                refused("bob/many")


def test_a_lock_under_the_prefix_needs_no_other_right(cluster: LiveCluster) -> None:
    """Neither does waiting for it, nor a session with enough holds to tie them."""
    with log_in(cluster, "ann") as store, ThreadPoolExecutor(3) as threads:

        def count(_: int) -> None:
            with Lock(store, key="ann/lock", lease_seconds=WAIT_SECONDS_MAX):
                store.set("ann/turns", str(int(store.get("ann/turns") or 0) + 1))

        list(threads.map(count, range(9)))
        with Session(store, lease_seconds=WAIT_SECONDS_MAX, name="worker") as session:
            assert all(session.hold(f"ann/held/{number}") for number in range(12))
            session.renew()
            listed = run(cluster, "ann", "locks", "ann/")

        assert store.get("ann/turns") == "9"
    assert listed.stdout.count("worker") == 12


def test_many_watches_share_a_stream_across_prefixes(cluster: LiveCluster) -> None:
    """Their common prefix is wider than the user's rights."""
    keys = [f"{prefix}watched/{number}" for number in range(5) for prefix in ("ann/", "also/")]
    with log_in(cluster, "ann") as store:
        watches = [store.watch(prefix=key) for key in keys]

        store.set_many(dict.fromkeys(keys, "new"))

        assert [next(iter(watch)).key for watch in watches] == keys


@pytest.mark.parametrize(
    "words, right",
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
def test_a_command_says_which_right_is_missing(
    cluster: LiveCluster, words: str, right: str
) -> None:
    """It fails at once, with exit code 1."""
    done = run(cluster, "ann", *words.replace("FOLDER", str(cluster.directory)).split())

    assert (done.exit_code, f"user ann lacks the right to {right}" in done.stderr) == (1, True), (
        done.output
    )


def test_redis_py_logs_in_and_is_audited(cluster: LiveCluster) -> None:
    """Its lock runs a script in a worker process, and a busy connection goes to the I/O worker."""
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


def test_a_removed_users_watch_ends(cluster: LiveCluster) -> None:
    """Every server reports the new file's digest."""
    rest = {name: USERS[name] for name in ("ann", "admin")}

    def have_loaded(users: Users) -> bool:
        return wait_until(
            lambda: run(cluster, "ann", "status", "--json").stdout.count(digest_of(users)) == 3,
            seconds=WAIT_SECONDS_MAX,
        )

    with log_in(cluster, "bob") as store, store.watch("bob/1") as changes:
        save(cluster.directory / "users.toml", written(rest))

        with pytest.raises(AuthenticationError):
            next(iter(changes))

    assert have_loaded(rest)
    save(cluster.directory / "users.toml", written(USERS))
    assert have_loaded(USERS)
