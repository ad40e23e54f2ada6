"""Tests Pub/Sub subscriptions, including Redis Sentinel's announcements of a new master."""

from itertools import count
from typing import Any

import hiredis
import pytest
from harness.virtual.clients import request
from harness.virtual.manual_server import ManualServer

from multipaxos.configuration.address import Address
from multipaxos.front_end.port.channels import PATTERNS_MAX
from multipaxos.front_end.port.idle_timeout import IDLE_SECONDS_MAX
from multipaxos.front_end.role import Role
from multipaxos.loop.time_slices import SLICE_SECONDS
from multipaxos.machines.texts.patterns import matcher

NEW_MASTER = Address(host="10.0.0.2", port=7002)


class Subscriber:
    """A client of a server that has no master at first."""

    def __init__(self, *commands: str) -> None:
        self.service = ManualServer()
        self.connection, self.transport = self.service.connect()
        self.ask(*commands)

    def ask(self, *commands: str) -> list[Any]:
        """Send *commands*, and return all replies and messages received, with errors as strings."""
        self.connection.dataReceived(b"".join(request(*item.split()) for item in commands))
        reader = hiredis.Reader(encoding="utf-8")
        reader.feed(self.transport.take())
        replies = iter(reader.gets, False)
        return [str(item) if isinstance(item, hiredis.ReplyError) else item for item in replies]

    def change_master(self) -> list[Any]:
        """Change the master, and return what arrives."""
        # The server's view of who is master, and of how far the chain has come.
        role = Role(link=6, master=NEW_MASTER, master_has_lease=True)
        vars(self.service.server).update(role=lambda: role)
        self.service.clock.pump([0.1] * 5)
        return self.ask()


def test_each_change_of_a_subscription_is_confirmed() -> None:
    replies = Subscriber().ask(
        "SUBSCRIBE a b a", "PSUBSCRIBE x*", "UNSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE x*", "PING"
    )

    assert replies == [
        *(["subscribe", "a", 1], ["subscribe", "b", 2], ["subscribe", "a", 2]),
        ["psubscribe", "x*", 3],
        *(["unsubscribe", "a", 2], ["unsubscribe", "b", 1], ["unsubscribe", None, 1]),
        ["punsubscribe", "x*", 0],
        "PONG",
    ]


def test_in_resp2_a_subscriber_may_not_send_ordinary_commands() -> None:
    """A RESP2 client could not distinguish a reply from a message."""
    pong, get, unknown = Subscriber("SUBSCRIBE a").ask("PING", "GET k", "BOGUS")

    assert pong == ["pong", ""]
    assert get.startswith("ERR Can't execute 'get': only (P|S)SUBSCRIBE")
    assert unknown.startswith("ERR unknown command")


def test_in_resp3_a_subscriber_may_send_anything() -> None:
    client = Subscriber("HELLO 3")

    client.connection.dataReceived(b"SUBSCRIBE a\r\nPING\r\nGET k\r\n")

    assert client.transport.take() == b">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n+PONG\r\n"
    assert client.service.pending_commands() == [("GET", "k")]


def test_a_subscriber_is_notified_of_a_new_master_once() -> None:
    """The client library node-redis subscribes to these patterns."""
    client = Subscriber("SUBSCRIBE +switch-master", "PSUBSCRIBE switch-master [-+]sdown +slave")

    assert client.change_master() == [
        ["message", "+switch-master", "main 127.0.0.1 7001 10.0.0.2 7002"],
        [
            "pmessage",
            "+slave",
            "+slave",
            "slave 127.0.0.1:7001 127.0.0.1 7001 @ main 10.0.0.2 7002",
        ],
    ]


@pytest.mark.parametrize("command", ["PUNSUBSCRIBE", "RESET", "QUIT"])
def test_nothing_is_announced_after_a_subscription_ends(command: str) -> None:
    assert Subscriber("PSUBSCRIBE *", command).change_master() == []


def test_an_idle_subscriber_stays_connected() -> None:
    client = Subscriber("SUBSCRIBE a")

    client.service.clock.pump([IDLE_SECONDS_MAX] * 3)

    assert client.transport.is_open()


def test_patterns_are_bounded() -> None:
    """Each published message is matched against all patterns."""
    client = Subscriber(*(f"PSUBSCRIBE {number}" for number in range(PATTERNS_MAX - 1)))

    *refused, last = client.ask(
        "PSUBSCRIBE a b",
        f"PSUBSCRIBE {'?' * 257}",
        "PSUBSCRIBE" + f" {'?' * 256}" * 30,
        "PSUBSCRIBE c",
    )

    assert [item.split()[0] for item in refused] == ["REFUSED"] * 3
    assert last == ["psubscribe", "c", PATTERNS_MAX]


def test_patterns_are_compiled_when_they_are_subscribed_to() -> None:
    """Otherwise a failover would compile the patterns of all clients at once."""
    wide = "+[a-\uffff]w[^é-ü]*"
    subscriber = Subscriber(f"PSUBSCRIBE {wide} é* {'?' * 15}*")
    matcher.cache_clear()

    messages = subscriber.change_master()

    assert [message[:3] for message in messages] == [["pmessage", wide, "+switch-master"]]
    assert matcher.cache_info().misses == 0


def test_a_pipeline_that_needs_no_link_yields_to_other_clients(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = Subscriber()
    seconds = count(step=SLICE_SECONDS / 3)
    with monkeypatch.context() as patch:
        patch.setattr(client.service.clock, "seconds", lambda: next(seconds))
        first = client.ask(*["PING"] * 20)

    client.service.clock.advance(1)

    assert 1 < len(first) < 10
    assert first + client.ask() == ["PONG"] * 20
