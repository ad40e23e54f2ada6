"""
Checks what servers and our Redis proxies report about a cluster that has been healthy for a while.

Clients rely on these reports to find the master, and to learn whether anybody listens to a channel.
During faults a report may be out of date, so it is checked only at the end.
"""

from typing import Any

from multipaxos.configuration.address import Address
from multipaxos.instruments.invariants.names import LINEARIZABLE, NO_SILENT_WAIT
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.checker.formatting import (
    format_call,
    format_last_reply,
    wrong_reply_violation,
)
from multipaxos.instruments.simulation.redis.checker.reference_model import reply_matches
from multipaxos.instruments.simulation.redis.record import ClientRecording, RecordedCall
from multipaxos.instruments.simulation.servers.assembly import CLUSTER
from multipaxos.instruments.simulation.workloads.redis.client_operations import COUNTED_CHANNEL
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand

ExpectedReplies = dict[RawCommand, Any]
"""Some requests, each with the reply that it must get. A type stands for any of its instances."""


def expected_role_replies(master: Address, *, is_master: bool) -> ExpectedReplies:
    """Return the replies that a server must give while the master is at the address *master*."""
    host = master.host.encode()
    port = master.port
    address_request = b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", CLUSTER.encode()
    if is_master:
        # The master names the address at which the client has reached it.
        return {(b"ROLE",): [b"master", int, list], address_request: [bytes, bytes]}
    return {
        (b"ROLE",): [b"slave", host, port, b"connected", int],
        address_request: [host, b"%d" % port],
    }


def expected_pubsub_replies(record: ClientRecording, *, has_partition: bool) -> ExpectedReplies:
    """
    Return the subscribers that each server and proxy must report for a test channel.

    *has_partition* says whether some server stays cut off, wholly or partly.
    """
    subscribers = [
        call.connection
        for call in record.calls()
        if reply_matches(call.replies, [[b"subscribe", COUNTED_CHANNEL, 1]])
        and call.connection.is_open
    ]
    # The subscribers of a server that is partly cut off may be counted or not. Those of a proxy are
    # reported by the server that the proxy uses, which may be such a server.
    count_min = sum(
        not (subscriber.has_lost_server or (has_partition and subscriber.route.is_proxied))
        for subscriber in subscribers
    )
    count = range(count_min, len(subscribers) + 1)
    channels = [COUNTED_CHANNEL] if count_min else list
    return {
        (b"PUBSUB", b"NUMSUB", COUNTED_CHANNEL): [COUNTED_CHANNEL, count],
        (b"PUBSUB", b"CHANNELS", COUNTED_CHANNEL): channels,
    }


def check_introspection_reply(call: RecordedCall, expected: ExpectedReplies) -> None:
    """Raise InvariantViolation unless *call* got the reply that is *expected* for its request."""
    replies = [expected[call.requests[0]]]
    if call.returned is None:
        message = f"{call.connection.name} has no reply to {format_call(call)}"
        link = None  # The violation, a client that is left waiting, concerns no particular link.
        raise InvariantViolation(NO_SILENT_WAIT, link, message, calls=[call.name])
    if not reply_matches(call.replies, replies):
        reason = f"but the truth is {format_last_reply(replies)}"
        raise wrong_reply_violation(LINEARIZABLE, call, reason)
