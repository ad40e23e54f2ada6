"""
Tests of permissions for Pub/Sub and blocking commands.

Channels use the same prefixes as keys.
"""

import json
from pathlib import Path

import pytest
from harness.virtual.users import ServerWithUsers, make_user
from tests.users.request_paths import REQUEST_PATHS

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.front_end.port.channels import PATTERNS_MAX, SEARCHED_CHARACTERS_MAX

USERS = {"ann": make_user(write=("ann/",), read=("shared/",)), "owner": make_user(write=("",))}
CHANNEL_COMMANDS = [
    usage.partition(" [")[0].removesuffix(" channel").removesuffix(" pattern")
    for name, rows in COMMAND_TABLE.items()
    # An entry's `form` declares the command's syntax.
    for usage in (entry.form.usage for entry in rows.values())
    if ("channel" in usage or name == "PSUBSCRIBE") and "UNSUBSCRIBE" not in name
]
"""The commands that subscribe to a channel or query it."""


@pytest.fixture
def cluster(tmp_path: Path) -> ServerWithUsers:
    """Return a server with an audit log."""
    return ServerWithUsers(tmp_path, USERS, 'audit_file = "audit.jsonl"')


def read_audit_log(cluster: ServerWithUsers) -> list[tuple[str, str, list[str]]]:
    """Return the user, command and keys of each audit line."""
    lines = map(json.loads, (cluster.directory / "audit.jsonl").read_text().splitlines())
    return [(line["user"], line["command"], line["keys"]) for line in lines]


@pytest.mark.parametrize("command", CHANNEL_COMMANDS)
def test_a_channel_needs_the_right_to_read(cluster: ServerWithUsers, command: str) -> None:
    ann = cluster.log_in("ann")

    refused = ann.ask(*command.split(), "ann/news", "bob/news")

    assert refused.startswith("-NOPERM user ann lacks the right to read")
    assert not cluster.server.port.channels
    assert "shared/news" in ann.ask(*command.split(), "shared/news")


def test_a_wildcard_subscription_delivers_only_readable_channels(cluster: ServerWithUsers) -> None:
    """Sentinel clients subscribe to such patterns as any user, so each delivery is checked."""
    ann = cluster.log_in("ann")
    demoted = cluster.log_in("owner")
    owner = cluster.log_in("owner")
    ann.ask_all(("PSUBSCRIBE", "*"), ("PSUBSCRIBE", "[-+b]*"), ("SUBSCRIBE", "+secret"))
    demoted.ask_all(("HELLO", "3"), ("SUBSCRIBE", "bob/news"), ("AUTH", "ann", "pw"))
    ann.replies = []
    demoted.replies = []

    counts = [owner.ask("PUBLISH", name, "x") for name in ("bob/news", "+secret", "shared/news")]
    cluster.run(0.1)

    assert counts == [0, 0, 1]
    assert (ann.read(), demoted.read()) == ([["pmessage", "*", "shared/news", "x"]], [])


def test_pubsub_shows_only_what_may_be_read(cluster: ServerWithUsers) -> None:
    """The names of channels are as secret as those of keys."""
    cluster.log_in("owner").send(("SUBSCRIBE", "bob/a", "ann/a"), ("PSUBSCRIBE", "bob/*", "ann/*"))

    replies = cluster.log_in("ann").ask_all(("PUBSUB", "CHANNELS"), ("PUBSUB", "NUMPAT"))

    assert replies == [["ann/a"], 1]


def test_a_message_needs_the_right_to_write_and_is_audited(cluster: ServerWithUsers) -> None:
    subscriber = cluster.log_in("owner")
    subscriber.ask("PSUBSCRIBE", "*")

    for send in REQUEST_PATHS.values():
        assert "NOPERM" in repr(send(cluster.log_in("ann"), (b"PUBLISH", b"shared/news", b"x")))
        send(cluster.log_in("ann"), (b"PUBLISH", b"ann/news", b"x"))
    cluster.run(0.1)

    assert subscriber.read()[1:] == [["pmessage", "*", "ann/news", "x"]] * len(REQUEST_PATHS)
    assert read_audit_log(cluster) == [("ann", "PUBLISH", ["ann/news"])] * len(REQUEST_PATHS)


def test_a_pop_is_audited_and_a_wait_is_not(cluster: ServerWithUsers) -> None:
    """A worker that polls an empty queue would fill the log."""
    ann = cluster.log_in("ann")

    assert ann.ask("BLPOP", "ann/q", "0.1") is None
    ann.send(("BLPOP", "ann/q", "0"))
    cluster.log_in("owner").ask("RPUSH", "ann/q", "x")
    cluster.run(0.1)

    assert read_audit_log(cluster) == [("owner", "RPUSH", ["ann/q"]), ("ann", "BLPOP", ["ann/q"])]


def test_a_revoked_users_blocked_and_subscribed_connections_are_closed(
    cluster: ServerWithUsers,
) -> None:
    waiter = cluster.log_in("ann")
    subscriber = cluster.log_in("ann")
    waiter.send(("BLPOP", "ann/q", "0"))
    subscriber.ask("SUBSCRIBE", "ann/news")

    cluster.replace_users({"owner": USERS["owner"]})
    owner = cluster.log_in("owner")
    replies = owner.ask_all(("RPUSH", "ann/q", "x"), ("PUBLISH", "ann/news", "x"))
    cluster.run(0.1)

    assert (replies, owner.ask("LLEN", "ann/q")) == ([1, 0], 1)
    assert waiter.transport.closed == subscriber.transport.closed == "after writing"


@pytest.mark.slow
def test_a_user_cannot_use_up_the_patterns_of_others(cluster: ServerWithUsers) -> None:
    first = cluster.log_in("ann")
    second = cluster.log_in("ann")
    first.send(*(("PSUBSCRIBE", f"ann/{number}") for number in range(PATTERNS_MAX)))
    cluster.run(0.1)

    assert second.ask("PSUBSCRIBE", "ann/more").startswith("-REFUSED a user has at most 1024")
    assert cluster.log_in("owner").ask("PSUBSCRIBE", "bob/*") == ["psubscribe", "bob/*", 1]
    first.connection.connectionLost()
    assert second.ask("PSUBSCRIBE", "ann/more") == ["psubscribe", "ann/more", 1]


def test_a_user_s_patterns_are_limited_by_what_they_cost_to_match(cluster: ServerWithUsers) -> None:
    """The part after a star is tried at each position in a channel's name, blocking deliveries."""
    ann = cluster.log_in("ann")
    tail = "a?" * 100
    fitting = SEARCHED_CHARACTERS_MAX // len(tail)

    replies = [ann.ask("PSUBSCRIBE", f"ann/{number}*{tail}") for number in range(fitting + 1)]

    assert [reply[-1] for reply in replies[:-1]] == [*range(1, fitting + 1)]
    assert replies[-1].startswith("-REFUSED a user's patterns have at most 16384 characters after")
    assert ann.ask("PSUBSCRIBE", f"ann/{tail}*")[-1] == fitting + 1
