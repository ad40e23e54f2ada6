"""A user's prefixes apply in the databases that the file lists, and by default only in 0."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.users.server import Site, user
from tests.users.ways import WAYS, packed, with_id

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.users import User, parse_users, written
from multipaxos.machines.keyspace.databases import DATABASES, key_counts

USERS = {
    "earlier": user(write=("",)),
    "two": user(write=("",), databases=(1, 2)),
    "owner": user(write=("",), databases=tuple(DATABASES)),
}
NOT_IN_ONE = "NOPERM user earlier lacks the right to use database 1"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """Yield a server with a key in database 0, and one in database 1."""
    with Site(tmp_path, USERS, 'audit_file = "audit"') as site:
        site.log_in("owner").ask_all(("SET", "k", "0"), ("SELECT", "1"), ("SET", "k", "secret"))
        yield site


def counts(site: Site) -> dict[int, int]:
    """Return the number of keys in each database."""
    return key_counts(site.server.replica.snapshot.value)


def test_a_file_from_before_databases_opens_no_way_into_them(site: Site) -> None:
    """Not even with the right to all keys."""
    client = site.log_in("earlier")
    client.ask("MULTIPAXOS", "BACKUP")

    for line in ("SELECT 1", "EVAL redis.call('select',1) 0", "MULTIPAXOS HISTORY 9"):
        assert NOT_IN_ONE in client.ask(*line.split())
    assert NOT_IN_ONE in client.ask("MULTIPAXOS", "BACKUP", "NEXT")
    for send in WAYS.values():
        assert NOT_IN_ONE in repr(send(client, (b"MOVE", b"k", b"1")))
        assert NOT_IN_ONE in repr(send(client, (b"COPY", b"k", b"c", b"DB", b"1")))


def test_a_connection_that_changes_its_user_cannot_watch_or_guess(site: Site) -> None:
    """It stays in its database, as in Redis."""
    client, guess = site.log_in("owner"), packed((b"WATCHED", b"k", b"secret"))
    client.ask("SELECT", "1")
    assert with_id(client, guess)[1] == "[]"

    client.ask("AUTH", "earlier", "pw")

    assert NOT_IN_ONE in with_id(client, guess)
    for line in ("WATCH k", "MULTIPAXOS WATCH 0 0", "MULTIPAXOS WATCH 0 0 k"):
        assert NOT_IN_ONE in client.ask(*line.split())


def test_flushall_clears_no_database_that_its_user_lacks(site: Site) -> None:
    """For a user with one database it clears that, as it always did."""
    earlier, two = site.log_in("earlier"), site.log_in("two")
    two.ask("SELECT", "1")

    for way, send in WAYS.items():
        earlier.ask("SET", "k", "0")
        send(earlier, (b"FLUSHALL",))

        assert "use database 0" in repr(send(two, (b"FLUSHALL",))), way
        assert counts(site) == {1: 1}, way


def test_channels_belong_to_no_database(site: Site) -> None:
    """Only the prefixes count for them."""
    listener = site.log_in("earlier")
    listener.ask("SUBSCRIBE", "news")

    site.log_in("two").ask_all(("SELECT", "2"), ("PUBLISH", "news", "hello"))

    site.run_until(lambda: listener.read()[-1] == ["message", "news", "hello"])


def test_a_user_who_loses_a_database_is_disconnected(site: Site) -> None:
    """As with any right."""
    caller = site.log_in("two").connection.intake.caller

    site.change(USERS | {"two": user(write=("",), databases=(2,))})

    assert caller.is_revoked


def test_the_audit_log_and_info_name_the_databases(site: Site) -> None:
    """A command that touches two has a line for each."""
    client = site.log_in("two")
    client.ask_all(("SELECT", "1"), ("EXPIRE", "k", "99"), ("MOVE", "k", "2"))
    client.ask("EVAL", "redis.call('flushdb') redis.call('select', 2) redis.call('incr', 'n')", "0")

    lines = [*map(json.loads, (site.directory / "audit").read_text().splitlines())]

    assert [(one["command"], one["database"], *one["keys"]) for one in lines] == [
        *[("SET", 0, "k"), ("SET", 1, "k"), ("EXPIRE", 1, "k"), ("MOVE", 1, "k")],
        *[("MOVE", 2, "k"), ("FLUSHDB", 1), ("INCR", 2, "n")],
    ]
    told = client.ask("INFO", "keyspace").split()[2:]
    assert told == ["db0:keys=1,expires=0,avg_ttl=0", "db2:keys=2,expires=1,avg_ttl=0"]


def test_a_file_names_databases_only_where_they_are_not_the_default() -> None:
    """So an earlier release reads it, and finds the same digest."""
    users = USERS | {"none": User(databases=())}

    assert parse_users(written(users)) == users
    assert "databases" not in written({"earlier": USERS["earlier"]})


@pytest.mark.parametrize("value", ["1", "[16]", "[-1]", '["1"]', "[true]", '""', "[1.0]"])
def test_anything_but_numbers_of_databases_is_refused(value: str) -> None:
    """The error shows the right form."""
    with pytest.raises(ConfigError, match=r"users\.ann\.databases must list numbers from 0 to 15"):
        parse_users(f"[users.ann]\ndatabases = {value}")
