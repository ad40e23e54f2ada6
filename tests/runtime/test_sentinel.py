"""Tests the SENTINEL commands, with which clients of Redis Sentinel find the master."""

from types import SimpleNamespace
from typing import Any

import hiredis
import pytest
from tests.runtime.test_client_commands import action_for

from multipaxos.configuration.address import Address
from multipaxos.front_end.commands.actions import ConnectionState, LocalCommand
from multipaxos.front_end.commands.resp import Encoding
from multipaxos.front_end.role import Role
from multipaxos.runtime.serving.sentinel import sentinel_reply

A, B, C = (Address(host=f"10.0.0.{number}", port=7001) for number in (1, 2, 3))
CLIENT = ConnectionState(local_address="10.0.0.1:7001")


class FakeServer:
    """Server A, which follows *master*, or is the master itself if that is None."""

    cluster = "main"
    is_cut_off = False
    connectivity = SimpleNamespace(unresponsive_peers=set)

    def __init__(self, master: Address | None = None, *, master_has_lease: bool = True) -> None:
        self.master = master
        self.master_has_lease = master_has_lease

    def role(self) -> Role:
        return Role(
            link=7,  # The newest link, which serves as the replication offset.
            master=self.master,
            master_has_lease=self.master_has_lease,
            lacks_quorum=self.is_cut_off,
        )

    def client_addresses(self) -> dict[str, Address]:
        return {"A": A, "B": B, "C": C}


def ask_sentinel(*arguments: str, source: Any, client_state: ConnectionState = CLIENT) -> Any:
    """Return the parsed reply of the server *source* to SENTINEL with *arguments*."""
    action = action_for("SENTINEL", *arguments)  # Parse the command.
    assert isinstance(action, LocalCommand)
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(sentinel_reply(action, source, client_state))
    return reader.gets()


@pytest.mark.parametrize(
    "source, address",
    [
        (FakeServer(), A),
        (FakeServer(B), B),
        (FakeServer(B, master_has_lease=False), A),
    ],
)
def test_the_master_is_the_server_that_takes_writes(source: FakeServer, address: Address) -> None:
    """While there is no master, a server names itself."""
    reply = ask_sentinel("get-master-addr-by-name", "main", source=source)

    assert reply == [address.host, str(address.port)]


def test_a_server_that_is_cut_off_names_no_master() -> None:
    """Otherwise, clients that ask this server first would never find the majority's master."""
    source = FakeServer()
    source.is_cut_off = True

    resp3_client = CLIENT._replace(encoding=Encoding(3))
    (master,) = ask_sentinel("MASTERS", source=source, client_state=resp3_client)

    assert (master["name"], master["flags"]) == ("main", "s_down,master")
    assert ask_sentinel("get-master-addr-by-name", "main", source=source) is None


def test_an_unknown_service_name_has_no_master() -> None:
    assert ask_sentinel("get-master-addr-by-name", "mymaster", source=FakeServer()) is None
    error = ask_sentinel("MASTER", "mymaster", source=FakeServer())
    assert str(error).startswith("ERR No such master")


def test_all_servers_are_listed() -> None:
    resp3_client = CLIENT._replace(encoding=Encoding(3))
    (master,) = ask_sentinel("MASTERS", source=FakeServer(B), client_state=resp3_client)

    assert (master["name"], master["ip"], master["flags"]) == ("main", "10.0.0.2", "master")
    assert master["num-other-sentinels"] == "2"
    assert ask_sentinel("MASTER", "main", source=FakeServer(B), client_state=resp3_client) == master
    for subcommand, others in (("REPLICAS", [A, C]), ("SENTINELS", [B, C])):
        reply = ask_sentinel(subcommand, "main", source=FakeServer(B), client_state=resp3_client)
        assert [entry["ip"] for entry in reply] == [other.host for other in others]
