"""What clients that know Redis Sentinel are told, and those that send scripts."""

from dataclasses import replace
from hashlib import sha1
from typing import Any

import hiredis
import pytest
from tests.runtime.test_client_commands import DICTIONARY, ask
from twisted.internet.task import Clock

from multipaxos.machines import lock_scripts
from multipaxos.runtime.address import Address
from multipaxos.runtime.client_port import redis_commands
from multipaxos.runtime.client_port.actions import Follow, Propose, Role, Say, Session, TellSentinel
from multipaxos.runtime.client_port.resp import Encoding
from multipaxos.runtime.client_port.sentinel import SwitchFeed, sentinel_reply

A, B, C = (Address(host=f"10.0.0.{number}", port=7001) for number in (1, 2, 3))
CLIENT = Session(own="10.0.0.1:7001")


class Source:
    """Server A of a cluster whose master the test names."""

    cluster = "main"

    def __init__(self, master: Address | None = None, *, is_followed: bool = True) -> None:
        """Follow *master*, None: be it."""
        self.master = master
        self.is_followed = is_followed

    def role(self) -> Role:
        """Return the part that A plays."""
        return Role(link=7, master=self.master, is_followed=self.is_followed)

    def client_addresses(self) -> dict[str, Address]:
        """Return where all servers are."""
        return {"A": A, "B": B, "C": C}


def told(*words: str, source: Source, session: Session = CLIENT) -> Any:
    """Return what a client reads that asks *words*."""
    asked = ask("SENTINEL", *words)
    assert isinstance(asked, TellSentinel)
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(sentinel_reply(asked, source, session))
    return reader.gets()


@pytest.mark.parametrize(
    "source, address",
    [
        (Source(), A),
        (Source(B), B),
        (Source(B, is_followed=False), A),
    ],
)
def test_the_master_is_where_writes_go(source: Source, address: Address) -> None:
    """While there is none, this server takes them."""
    found = told("get-master-addr-by-name", "main", source=source)

    assert found == [address.host, str(address.port)]


def test_another_name_has_no_master() -> None:
    """The service has the cluster's name."""
    assert told("get-master-addr-by-name", "mymaster", source=Source()) is None
    assert str(told("MASTER", "mymaster", source=Source())).startswith("ERR No such master")


def test_all_servers_are_told() -> None:
    """As masters, replicas and sentinels, in both versions of the protocol."""
    newer = replace(CLIENT, encoding=Encoding(3))
    (master,) = told("MASTERS", source=Source(B), session=newer)

    assert (master["name"], master["ip"], master["flags"]) == ("main", "10.0.0.2", "master")
    assert master["num-other-sentinels"] == "2"
    assert told("MASTER", "main", source=Source(B), session=newer) == master
    for question, others in (("REPLICAS", [A, C]), ("SENTINELS", [B, C])):
        found = told(question, "main", source=Source(B), session=newer)
        assert [each["ip"] for each in found] == [other.host for other in others]


def test_who_has_subscribed_is_told_a_new_master() -> None:
    """On Sentinel's channel, in its words; nothing where nothing changed."""
    assert ask("SUBSCRIBE", "+switch-master", "x") == Follow(channels=("+switch-master", "x"))
    source, clock, written = Source(B), Clock(), list[bytes]()
    looks: list[int] = []
    feed = SwitchFeed(
        source,
        A,
        ("+switch-master",),
        clock=clock,
        write=written.append,
        on_look=lambda: looks.append(1),
    )
    feed.start()
    clock.advance(1)
    assert len(written) == 1

    source.master = C
    clock.advance(1)
    feed.stop()
    source.master = B
    clock.advance(1)

    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(written[1])
    text = "main 10.0.0.2 7001 10.0.0.3 7001"
    assert reader.gets() == ["message", "+switch-master", text]
    assert len(written) == 2
    assert len(looks) == 2, "the connection is kept though its client says nothing"
    assert feed.pong(b"+PONG\r\n") == b"*2\r\n$4\r\npong\r\n$0\r\n\r\n"
    assert replace(feed, version=3).pong(b"+PONG\r\n") == b"+PONG\r\n"


def test_a_script_is_known_by_its_text(monkeypatch: pytest.MonkeyPatch) -> None:
    """Those of redis-py's lock; no other is run."""
    digest = sha1(b"mine", usedforsecurity=False).hexdigest()
    known = {**lock_scripts.SCRIPTS, digest: next(iter(lock_scripts.SCRIPTS.values()))}
    monkeypatch.setattr(redis_commands, "SCRIPTS", known)
    monkeypatch.setattr(lock_scripts, "SCRIPTS", known)

    assert ask("SCRIPT", "LOAD", "mine") == Say(reply=b"$40\r\n%b\r\n" % digest.encode())
    assert ask("SCRIPT", "EXISTS", digest, "0") == Say(reply=b"*2\r\n:1\r\n:0\r\n")
    assert ask("SCRIPT", "FLUSH") == Say(reply=b"+OK\r\n")
    asked = ask("EVAL", "mine", "1", "k", "token", rules=DICTIONARY)
    assert isinstance(asked, Propose)
    assert asked.command == ("EVALSHA", digest, "1", "k", "token")
    refused = ask("EVAL", "return 1", "0", rules=DICTIONARY)
    assert refused == Say(reply=f"-{redis_commands.NO_SCRIPTS}\r\n".encode())
