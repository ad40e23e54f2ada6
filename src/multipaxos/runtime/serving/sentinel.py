"""
Emulates Redis Sentinel: reports the master's address, and announces each new master.

Thanks to this emulation, client libraries that support Sentinel can follow a failover without any
change to their code. They treat our servers as sentinels, and the cluster's name as the service
name.
"""

from functools import partial

from multipaxos.configuration.address import Address
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, LocalCommand, SubscriptionKind
from multipaxos.front_end.port.channels import Channels
from multipaxos.front_end.port.pubsub_delivery import MessageBatch
from multipaxos.machines.commands.publishing import (
    REPLICA_CHANNEL,
    SENTINEL_CHANNELS,
    SWITCH_MASTER_CHANNEL,
)
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.runtime.node.node import Node

POLL_SECONDS = 0.1
"""How often the server checks for a new master while it has subscribers."""


class FailoverAnnouncer:
    """Publishes Sentinel's messages to the subscribers of one server when the master changes."""

    def __init__(self, server: Node, channels: Channels) -> None:
        self._server = server
        self._channels = channels
        self._is_polling = False
        self._master: Address | None = None
        """The address of the master that was last announced; None if that was this server."""

    def start(self) -> None:
        """Start checking periodically who is master. The checks end when no subscriber is left."""
        if not self._is_polling:
            self._is_polling = True
            self._master = remote_master(self._server)
            self._server.reactor.callLater(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        old_master = self._master
        self._master = master_to_announce(self._server, self._master)
        if old_master != self._master:
            self._channels.queue.add(self._announce(old_master, self._master))
        self._is_polling = bool(self._channels)
        if self._is_polling:
            self._server.reactor.callLater(POLL_SECONDS, self._poll)

    def _announce(self, old_master: Address | None, new_master: Address | None) -> Steps[None]:
        """Notify the subscribers, and yield after each, so that other work can be done."""
        for channel in SENTINEL_CHANNELS:
            subscribers = yield from self._channels.find_receivers(
                SubscriptionKind.CHANNEL, channel
            )
            for subscriber, patterns in subscribers.items():
                local = local_address(subscriber.request_input.client_state)
                cluster = self._server.cluster
                messages = _announcements(cluster, old_master or local, new_master or local)
                batch = MessageBatch(SubscriptionKind.CHANNEL, channel, [messages[channel]])
                subscriber.queue_messages(batch, patterns)
                yield


def _announcements(cluster: str, old: Address, new: Address) -> dict[str, str]:
    old_address = f"{old.host} {old.port}"
    new_address = f"{new.host} {new.port}"
    return {
        SWITCH_MASTER_CHANNEL: f"{cluster} {old_address} {new_address}",
        REPLICA_CHANNEL: f"slave {old.host}:{old.port} {old_address} @ {cluster} {new_address}",
    }


def sentinel_reply(query: LocalCommand, server: Node, caller: ConnectionState) -> resp.Reply:
    """Return the reply to a SENTINEL subcommand."""
    local = local_address(caller)
    master = remote_master(server) or local
    encoding = caller.encoding  # RESP2 or RESP3.
    subcommand = query.name.removeprefix("SENTINEL|")
    if query.arguments not in ((), (server.cluster,)):
        is_address = subcommand == "GET-MASTER-ADDR-BY-NAME"
        return encoding.null if is_address else resp.error("ERR No such master with that name")
    addresses = server.client_addresses()
    others = [address for address in addresses.values() if address != local]
    replicas = [address for address in (local, *others) if address != master]
    describe = partial(_describe_instance, encoding=encoding, server=server, others=len(others))
    # A server that is cut off from the majority reports the master as down. Clients then ask the
    # next server, which may know a working master.
    is_cut_off = server.role().lacks_quorum
    flags = "s_down,master" if is_cut_off else "master"
    down = [*map(addresses.get, server.connectivity.unresponsive_peers())]
    if is_cut_off:
        down.append(local)

    def describe_all(instances: list[Address], role: str) -> resp.Reply:
        descriptions = []
        for instance in instances:
            instance_flags = f"s_down,{role}" if instance in down else role
            descriptions.append(describe(instance, flags=instance_flags))
        return resp.array(descriptions)

    match subcommand:
        case "GET-MASTER-ADDR-BY-NAME":
            host_and_port = resp.array([resp.bulk(master.host), resp.bulk(str(master.port))])
            return encoding.null if is_cut_off else host_and_port
        case "MASTER":
            return describe(master, flags=flags)
        case "MASTERS":
            return resp.array([describe(master, flags=flags)])
        case "SENTINELS":
            return describe_all(others, "sentinel")
        case _:
            return describe_all(replicas, "slave")


def remote_master(server: Node) -> Address | None:
    """Return the master's address; None if clients should write to *server* itself."""
    role = server.role()
    return role.master if role.master_has_lease else None


def master_to_announce(server: Node, last_announced: Address | None) -> Address | None:
    """
    Return the address of the master to announce, or None if *server* should announce itself.

    Return *last_announced* again if that master's lease seems to have expired, and no new master is
    known.

    The reason is that *server* may merely have missed the master's messages. If *server* then
    announced itself, clients would switch to it and never be told to go back.
    """
    role = server.role()
    if role.master and not role.master_has_lease:
        return last_announced
    return remote_master(server)


def _describe_instance(
    address: Address, *, flags: str, encoding: resp.Encoding, server: Node, others: int
) -> resp.Reply:
    host_and_port = f"{address.host}:{address.port}"
    name = server.cluster if flags.endswith("master") else host_and_port
    fields = {
        "name": name,
        "ip": address.host,
        "port": address.port,
        "runid": host_and_port,
        "flags": flags,
        "num-slaves": others,
        "num-other-sentinels": others,
        "quorum": (others + 1) // 2 + 1,
    }
    return encoding.mapping({field: resp.bulk(str(value)) for field, value in fields.items()})


def local_address(caller: ConnectionState) -> Address:
    """Return the address that *caller* connected to."""
    host, _, port = caller.local_address.rpartition(":")
    return Address(host=host.strip("[]"), port=int(port))
