"""
A user may use only the Redis databases that the users' file lists, by default only database 0.

The user "earlier" has no such list, as in the files of earlier releases.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.virtual.users import ServerWithUsers, make_user
from tests.users.request_paths import REQUEST_PATHS, send_with_request_id, transaction_command

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.users import User, format_users_file, parse_users
from multipaxos.machines.keyspace.databases import DATABASES, key_counts

USERS = {
    "earlier": make_user(write=("",)),
    "two": make_user(write=("",), databases=(1, 2)),
    "owner": make_user(write=("",), databases=tuple(DATABASES)),
}
DATABASE_1_DENIED = "NOPERM user earlier lacks the right to use database 1"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ServerWithUsers]:
    """Yield a server with a key in database 0, and one in database 1."""
    with ServerWithUsers(tmp_path, USERS, 'audit_file = "audit"') as cluster:
        cluster.log_in("owner").ask_all(("SET", "k", "0"), ("SELECT", "1"), ("SET", "k", "secret"))
        yield cluster


def keys_per_database(cluster: ServerWithUsers) -> dict[int, int]:
    return key_counts(cluster.server.replica.snapshot.value)


def test_a_user_without_a_database_list_can_use_only_database_0(cluster: ServerWithUsers) -> None:
    """Backups and HISTORY (the newest log entries) would reveal the other databases."""
    client = cluster.log_in("earlier")
    client.ask("MULTIPAXOS", "BACKUP")

    for line in ("SELECT 1", "EVAL redis.call('select',1) 0", "MULTIPAXOS HISTORY 9"):
        assert DATABASE_1_DENIED in client.ask(*line.split())
    assert DATABASE_1_DENIED in client.ask("MULTIPAXOS", "BACKUP", "NEXT")
    for send in REQUEST_PATHS.values():
        assert DATABASE_1_DENIED in repr(send(client, (b"MOVE", b"k", b"1")))
        assert DATABASE_1_DENIED in repr(send(client, (b"COPY", b"k", b"c", b"DB", b"1")))


def test_a_new_login_cannot_watch_or_probe_keys_in_the_selected_database(
    cluster: ServerWithUsers,
) -> None:
    """As in Redis, AUTH does not change the connection's database."""
    client = cluster.log_in("owner")
    # This transaction succeeds only if k has the guessed value.
    guess = transaction_command((b"WATCHED", b"k", b"secret"))
    client.ask("SELECT", "1")
    assert send_with_request_id(client, guess)[1] == "[]"

    client.ask("AUTH", "earlier", "pw")

    assert DATABASE_1_DENIED in send_with_request_id(client, guess)
    # MULTIPAXOS WATCH streams the changes after a log position.
    for line in ("WATCH k", "MULTIPAXOS WATCH 0 0", "MULTIPAXOS WATCH 0 0 k"):
        assert DATABASE_1_DENIED in client.ask(*line.split())


def test_flushall_clears_no_database_that_its_user_lacks(cluster: ServerWithUsers) -> None:
    earlier = cluster.log_in("earlier")
    two = cluster.log_in("two")
    two.ask("SELECT", "1")

    for request_path, send in REQUEST_PATHS.items():
        earlier.ask("SET", "k", "0")
        send(earlier, (b"FLUSHALL",))

        assert "use database 0" in repr(send(two, (b"FLUSHALL",))), request_path
        assert keys_per_database(cluster) == {1: 1}, request_path


def test_channels_belong_to_no_database(cluster: ServerWithUsers) -> None:
    subscriber = cluster.log_in("earlier")
    subscriber.ask("SUBSCRIBE", "news")

    cluster.log_in("two").ask_all(("SELECT", "2"), ("PUBLISH", "news", "hello"))

    cluster.run_until(lambda: subscriber.read()[-1] == ["message", "news", "hello"])


def test_a_user_who_loses_a_database_is_disconnected(cluster: ServerWithUsers) -> None:
    client_state = cluster.log_in("two").connection.request_input.client_state

    cluster.replace_users(USERS | {"two": make_user(write=("",), databases=(2,))})

    assert client_state.is_revoked


def test_the_audit_log_and_info_name_the_databases(cluster: ServerWithUsers) -> None:
    client = cluster.log_in("two")
    client.ask_all(("SELECT", "1"), ("EXPIRE", "k", "99"), ("MOVE", "k", "2"))
    client.ask("EVAL", "redis.call('flushdb') redis.call('select', 2) redis.call('incr', 'n')", "0")

    lines = [*map(json.loads, (cluster.directory / "audit").read_text().splitlines())]

    assert [(line["command"], line["database"], *line["keys"]) for line in lines] == [
        *[("SET", 0, "k"), ("SET", 1, "k"), ("EXPIRE", 1, "k"), ("MOVE", 1, "k")],
        *[("MOVE", 2, "k"), ("FLUSHDB", 1), ("INCR", 2, "n")],
    ]
    keyspace_lines = client.ask("INFO", "keyspace").split()[2:]
    assert keyspace_lines == ["db0:keys=1,expires=0,avg_ttl=0", "db2:keys=2,expires=1,avg_ttl=0"]


def test_a_file_names_databases_only_where_they_are_not_the_default() -> None:
    """An earlier release must be able to read the file, and compute the same digest."""
    users = USERS | {"none": User(databases=())}

    assert parse_users(format_users_file(users)) == users
    assert "databases" not in format_users_file({"earlier": USERS["earlier"]})


@pytest.mark.parametrize("value", ["1", "[16]", "[-1]", '["1"]', "[true]", '""', "[1.0]"])
def test_invalid_database_numbers_are_refused(value: str) -> None:
    with pytest.raises(
        ConfigError, match=r"users\.ann\.databases must be a list of numbers from 0 to 15"
    ):
        parse_users(f"[users.ann]\ndatabases = {value}")
