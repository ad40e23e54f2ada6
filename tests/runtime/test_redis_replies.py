"""
Compares our replies with recorded replies of Redis, byte for byte.

In ``redis_replies.txt``, each command is followed by a line with the reply of Redis 7.0 (7.2 for
``COMMAND GETKEYS GET``). A second client sends the commands that begin with ``2>``.

To record the replies again, edit the commands, start ``redis-server --port 7999``, and run ``python
-m tests.runtime.test_redis_replies 7999`` in the checkout.
"""

import socket
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path

import hiredis
from harness.virtual.cluster import Cluster

from multipaxos.client.wire import encode_resp
from multipaxos.front_end.commands.request_reader import split_quoted

REPLIES_PATH = Path(__file__).with_name("redis_replies.txt")
SECOND_CLIENT_PREFIX = "2> "


def _escape(reply: bytes) -> str:
    return repr(reply)[2:-1]


def _encode_request(line: str) -> bytes:
    arguments = split_quoted(line.encode()) or []
    return encode_resp(*(argument.decode(errors="surrogateescape") for argument in arguments))


def test_replies_match_those_of_redis() -> None:
    # A single server with the key-value state machine, in virtual time.
    cluster = Cluster(uids="A", has_master=False, options={"state": "dictionary"})
    clients = {is_second: cluster.connect() for is_second in (False, True)}
    lines = REPLIES_PATH.read_text(encoding="ascii").splitlines()
    differences = []
    for line, expected in zip(lines[::2], lines[1::2], strict=True):
        client = clients[line.startswith(SECOND_CLIENT_PREFIX)]
        client.connection.dataReceived(_encode_request(line.removeprefix(SECOND_CLIENT_PREFIX)))
        cluster.reactor.advance(0)
        reply = _escape(client.transport.take())
        if reply != expected.strip():
            differences.append((line, reply, expected.strip()))

    assert differences == []


def _connect(port: int) -> Callable[[bytes], bytes]:
    connection = socket.create_connection(("127.0.0.1", port))

    def round_trip(request: bytes) -> bytes:
        connection.sendall(request)
        reply = b""
        reader = hiredis.Reader()
        while reader.gets() is False:
            received = connection.recv(65_536)
            reader.feed(received)
            reply += received
        return reply

    return round_trip


def _record(port: int) -> None:
    client = cache(lambda is_second: _connect(port))  # noqa: ARG005 - only the cache key
    client(False)(_encode_request("FLUSHALL"))
    commands = [
        line for line in REPLIES_PATH.read_text(encoding="ascii").splitlines() if line[:1] != " "
    ]
    replies = []
    for line in commands:
        round_trip = client(line.startswith(SECOND_CLIENT_PREFIX))
        request = _encode_request(line.removeprefix(SECOND_CLIENT_PREFIX))
        replies.append(_escape(round_trip(request)))
    pairs = zip(commands, replies, strict=True)
    REPLIES_PATH.write_text(
        "".join(f"{line}\n    {reply}\n" for line, reply in pairs), encoding="ascii"
    )


if __name__ == "__main__":
    _record(int(sys.argv[1]))
