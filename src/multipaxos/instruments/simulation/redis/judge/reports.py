"""
Checks what the servers and proxies report about the cluster, once it has been healthy for a while.

Clients rely on these reports to find the master, and to learn whether anybody listens to a channel.
During faults a report may be out of date, so it is checked only at the end.
"""

from typing import Any

from multipaxos.configuration.address import Address
from multipaxos.instruments.invariants.names import LINEARIZABLE, NO_SILENT_WAIT
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import CLUSTER
from multipaxos.instruments.simulation.redis.judge.shown import (
    shown_call,
    shown_replies,
    wrong_reply,
)
from multipaxos.instruments.simulation.redis.judge.single_copy import fits
from multipaxos.instruments.simulation.redis.record import Record, RecordedCall
from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.instruments.simulation.workloads.redis.visits import COUNTED_CHANNEL

Expected = dict[Words, Any]
"""Some requests, each with the reply that it must get. A type stands for any of its instances."""


def reports_of_master(master: Address, *, is_master: bool) -> Expected:
    """Return what a server must say while the server at the address *master* leads the cluster."""
    host, port = master.host.encode(), master.port
    where = b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", CLUSTER.encode()
    if is_master:
        # The master names the address at which the client has reached it.
        return {(b"ROLE",): [b"master", int, list], where: [bytes, bytes]}
    return {(b"ROLE",): [b"slave", host, port, b"connected", int], where: [host, b"%d" % port]}


def report_of_subscribers(record: Record, *, has_cut: bool) -> Expected:
    """
    Return what each server and proxy must say about the subscribers of COUNTED_CHANNEL.

    *has_cut* says whether some server stays cut off, wholly or partly.
    """
    subscribers = [
        call.connection
        for call in record.calls()
        if fits(call.replies, [[b"subscribe", COUNTED_CHANNEL, 1]]) and call.connection.is_open
    ]
    # The subscribers of a server that is partly cut off may be counted or not. Those of a proxy are
    # reported by the server that the proxy uses, which may be such a server.
    certain = sum(
        not (one.is_orphaned or (has_cut and one.route.is_proxied)) for one in subscribers
    )
    count = range(certain, len(subscribers) + 1)
    return {
        (b"PUBSUB", b"NUMSUB", COUNTED_CHANNEL): [COUNTED_CHANNEL, count],
        (b"PUBSUB", b"CHANNELS", COUNTED_CHANNEL): [COUNTED_CHANNEL] if certain else list,
    }


def check_report(call: RecordedCall, expected: Expected) -> None:
    """Raise InvariantViolation unless *call* got the reply that is *expected* for its request."""
    replies = [expected[call.requests[0]]]
    if call.returned is None:
        wrong = f"{call.connection.name} has no reply to {shown_call(call)}"
        raise InvariantViolation(NO_SILENT_WAIT, None, wrong, calls=[call.name])
    if not fits(call.replies, replies):
        raise wrong_reply(LINEARIZABLE, call, f"but the truth is {shown_replies(replies)}")
