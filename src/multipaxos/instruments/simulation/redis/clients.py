"""Simulated Redis clients. Each speaks RESP to one server or our Redis proxy, and never retries."""

import json
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any

import hiredis

from multipaxos.front_end.commands.resp import Encoding
from multipaxos.instruments.simulation.clock import VirtualTime
from multipaxos.instruments.simulation.redis.connections import LATENCIES_SECONDS, Endpoint, Pipe
from multipaxos.instruments.simulation.redis.record import (
    ClientRecording,
    RecordedCall,
    RecordedConnection,
)
from multipaxos.instruments.simulation.redis.replies import ReplyReader, TypedReply, parse_reply
from multipaxos.instruments.simulation.workloads.redis.client_operations import PROPOSE
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.json_values import result_from_json

SLOW_READER_FRACTION = 0.1
"""The fraction of clients that read so slowly that the server's buffer for them fills."""
SPLIT_WRITE_FRACTION = 0.1
"""The fraction of a client's writes to its socket that are split and arrive in two parts."""
INLINE_COMMAND_FRACTION = 0.01
"""The fraction of requests that are sent as inline commands, instead of as RESP arrays."""

_PUBSUB_MESSAGE_TYPES = ([b"message"], [b"pmessage"], [b"smessage"])
_pack: Any = hiredis.pack_command


class RedisClient:
    """Sends requests over one connection, and records what comes back."""

    def __init__(
        self,
        connection: RecordedConnection,
        endpoint: Endpoint,
        record: ClientRecording,
        time: VirtualTime,
        rng: Random,
        *,
        low_latency: bool,
    ) -> None:
        """Connect to *endpoint*. The latency is random, unless *low_latency* is true."""
        self.connection = connection
        self._record = record
        self._rng = rng
        self._reader = ReplyReader()
        self._pending_calls: deque[RecordedCall] = deque()
        """The commands and transactions that were sent and still lack a reply, oldest first."""
        self._on_replies: Callable[[], None] = lambda: None
        seconds = min(LATENCIES_SECONDS) if low_latency else rng.choice(LATENCIES_SECONDS)
        is_slow = rng.random() < SLOW_READER_FRACTION
        other_end = endpoint.accept(Pipe(time, seconds, self, is_slow))
        self._pipe = None if other_end is None else Pipe(time, seconds, other_end)
        if other_end is None:
            connection.closed_by_server = record.now()

    @property
    def is_connected(self) -> bool:
        """Whether neither end has closed the connection, as far as the client knows."""
        return self._pipe is not None and not self._pipe.is_closed

    def send(self, requests: Sequence[RawCommand], on_replies: Callable[[], None]) -> None:
        """Send *requests* together. Once all have their replies, run the callback *on_replies*."""
        if self._pipe is None or self._pipe.is_closed:
            return
        for group in _group_transactions(requests):
            call = RecordedCall(
                connection=self.connection, requests=group, called=self._record.now()
            )
            self.connection.calls.append(call)
            self._pending_calls.append(call)
        self._on_replies = on_replies
        data = b"".join(map(self._encode, requests))
        split_at = 0
        if self._rng.random() < SPLIT_WRITE_FRACTION:
            split_at = self._rng.randrange(len(data))
        self._pipe.send(data[:split_at])
        self._pipe.send(data[split_at:])

    def _encode(self, arguments: RawCommand) -> bytes:
        if self._rng.random() >= INLINE_COMMAND_FRACTION:
            return bytes(_pack(arguments))
        return b" ".join(map(_quote_inline, arguments)) + b"\r\n"

    def disconnect(self) -> None:
        """Close the connection. Replies that are already on their way are still recorded."""
        if self._pipe is not None and not self._pipe.is_closed:
            if not self.connection.closed_by_client:
                self.connection.closed_by_client = self._record.now()
            self._pipe.close()

    def receive(self, data: bytes) -> None:
        """Record the replies and published messages in *data*."""
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            items = reply.content if isinstance(reply, TypedReply) else reply
            if isinstance(items, list) and items[:1] in _PUBSUB_MESSAGE_TYPES:
                self.connection.messages.append((items[-2], items[-1]))
            elif self._pending_calls:
                self._record_reply(reply)
            else:
                # Any other unsolicited reply comes from MULTIPAXOS WATCH, our stream of changes.
                self.connection.changes.append(reply)

    def receive_close(self) -> None:
        """Note that the other end has closed the connection, and close this end too."""
        if self._pipe is not None and not self._pipe.is_closed:
            self.connection.closed_by_server = self._record.now()
            self._pipe.close()

    def _record_reply(self, reply: object) -> None:
        call = self._pending_calls[0]
        if call.requests[0][:2] == PROPOSE and isinstance(reply, list):
            reply = _from_json(reply)
        call.replies.append(reply)
        if len(call.replies) == len(call.requests):
            call.returned = self._record.now()
            self._pending_calls.popleft()
            if not self._pending_calls:
                self._on_replies()


def _from_json(reply: Any) -> Any:
    """Convert the *reply* to a command wrapped in MULTIPAXOS PROPOSE to an ordinary reply."""
    _log_index, result_json = reply
    return parse_reply(Encoding(version=2).result(result_from_json(json.loads(result_json))))


def _quote_inline(argument: bytes) -> bytes:
    """Return *argument* as it is written in an inline command."""
    if argument.isalnum():
        return argument
    escaped = b"".join(b"\\x%02x" % byte for byte in argument)
    return b'"%b"' % escaped


def _group_transactions(requests: Sequence[RawCommand]) -> Iterator[tuple[RawCommand, ...]]:
    """Yield each request by itself, except that those of a transaction stay together."""
    begin = 0
    while begin < len(requests):
        is_transaction = requests[begin] == (b"MULTI",) and (b"EXEC",) in requests[begin:]
        last = requests.index((b"EXEC",), begin) if is_transaction else begin
        end = last + 1
        yield tuple(requests[begin:end])
        begin = end
