"""
Emulates Redis Sentinel: reports the master's address. The port's channels announce a new one.

Sentinel clients fail over unmodified. They treat our servers as sentinels, and the cluster's name
as the service name.
"""

from functools import partial
from typing import Protocol

from multipaxos.configuration.address import Address
from multipaxos.runtime.node.rights import LOGIN
from multipaxos.runtime.node.role import Role
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import Ask, ConnectionState
from multipaxos.runtime.redis.commands.command_table import Table, ask

COMMANDS = Table()
COMMANDS.serves(
    "SENTINEL GET-MASTER-ADDR-BY-NAME cluster",
    "SENTINEL MASTER cluster",
    "SENTINEL MASTERS",
    "SENTINEL REPLICAS cluster",
    "SENTINEL SENTINELS cluster",
    "SENTINEL SLAVES cluster",
    needs=LOGIN,
)(ask)


class Source(Protocol):
    """Provides information about the cluster."""

    @property
    def cluster(self) -> str:
        """The cluster's name."""

    @property
    def lacks_majority(self) -> bool:
        """Whether this server knows that it can decide nothing now."""

    def role(self) -> Role:
        """Return this server's role."""

    def client_addresses(self) -> dict[str, Address]:
        """Return each server's client address."""


def sentinel_reply(asked: Ask, source: Source, session: ConnectionState) -> resp.Reply:
    """Return the reply to a SENTINEL subcommand."""
    own = own_address(session)
    master = followed_by(source) or own
    encoding, question = session.encoding, asked.name.removeprefix("SENTINEL|")
    if asked.words not in ((), (source.cluster,)):
        is_address = question == "GET-MASTER-ADDR-BY-NAME"
        return encoding.null if is_address else resp.error("ERR No such master with that name")
    others = [address for address in source.client_addresses().values() if address != own]
    replicas = [address for address in (own, *others) if address != master]
    state = partial(_state, encoding=encoding, source=source, others=len(others))
    # A server that is cut off sends clients on to the next one, which may know a working master.
    flags = "s_down,master" if source.lacks_majority else "master"
    match question:
        case "GET-MASTER-ADDR-BY-NAME":
            place = resp.array([resp.bulk(master.host), resp.bulk(str(master.port))])
            return encoding.null if source.lacks_majority else place
        case "MASTER":
            return state(master, flags=flags)
        case "MASTERS":
            return resp.array([state(master, flags=flags)])
        case "SENTINELS":
            return resp.array([state(address, flags="sentinel") for address in others])
        case _:
            return resp.array([state(address, flags="slave") for address in replicas])


def followed_by(source: Source) -> Address | None:
    """Return the master that *source* follows; None if clients should write to *source* itself."""
    role = source.role()
    return role.master if role.is_followed else None


def _state(
    address: Address, *, flags: str, encoding: resp.Encoding, source: Source, others: int
) -> resp.Reply:
    told = {
        "name": source.cluster if flags.endswith("master") else f"{address.host}:{address.port}",
        "ip": address.host,
        "port": address.port,
        "runid": f"{address.host}:{address.port}",
        "flags": flags,
        "num-slaves": others,
        "num-other-sentinels": others,
        "quorum": (others + 1) // 2 + 1,
    }
    return encoding.mapping({name: resp.bulk(str(value)) for name, value in told.items()})


def own_address(session: ConnectionState) -> Address:
    """Return the address that the client of *session* connected to."""
    host, _, port = session.own.rpartition(":")
    return Address(host=host.strip("[]"), port=int(port))
