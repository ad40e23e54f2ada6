"""Simulated Redis clients. Each speaks RESP to one server or proxy, and never retries."""

import json
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any

import hiredis

from multipaxos.front_end.commands.resp import Encoding
from multipaxos.instruments.simulation.clock import VirtualTime
from multipaxos.instruments.simulation.redis.connections import DISTANCES, Endpoint, Pipe
from multipaxos.instruments.simulation.redis.record import Connection, Record, RecordedCall
from multipaxos.instruments.simulation.redis.replies import Reader, Typed, parsed
from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.instruments.simulation.workloads.redis.visits import PROPOSE
from multipaxos.machines.json_values import result_from_plain

SLOW_READERS = 0.1
"""The fraction of clients that read so slowly that the server's buffer for them fills."""
IN_PIECES = 0.1
"""The fraction of a client's writes to its socket that are split and arrive in two parts."""
INLINE = 0.01
"""The fraction of requests that are sent as inline commands, instead of as RESP arrays."""

_MESSAGES = ([b"message"], [b"pmessage"], [b"smessage"])
_pack: Any = hiredis.pack_command


class RedisClient:
    """Sends requests over one connection, and records what comes back."""

    def __init__(
        self,
        connection: Connection,
        endpoint: Endpoint,
        record: Record,
        time: VirtualTime,
        rng: Random,
        *,
        is_near: bool,
    ) -> None:
        """Connect to *endpoint*. If *is_near* is true, the connection gets the lowest latency."""
        self.connection, self._record, self._rng = connection, record, rng
        self._reader = Reader()
        self._open: deque[RecordedCall] = deque()
        """The commands and transactions that were sent and still lack a reply, oldest first."""
        self._then: Callable[[], None] = lambda: None
        seconds = min(DISTANCES) if is_near else rng.choice(DISTANCES)
        other_end = endpoint.accept(Pipe(time, seconds, self, rng.random() < SLOW_READERS))
        self._pipe = None if other_end is None else Pipe(time, seconds, other_end)
        if other_end is None:
            connection.dropped = record.now()

    @property
    def is_connected(self) -> bool:
        """Whether neither end has closed the connection, as far as the client knows."""
        return self._pipe is not None and not self._pipe.is_closed

    def send(self, requests: Sequence[Words], then: Callable[[], None]) -> None:
        """Send *requests* together. Once all have their replies, run the callback *then*."""
        if self._pipe is None or self._pipe.is_closed:
            return
        for some in _in_calls(requests):
            call = RecordedCall(
                connection=self.connection, requests=some, called=self._record.now()
            )
            self.connection.calls.append(call)
            self._open.append(call)
        self._then, data = then, b"".join(map(self._encoded, requests))
        cut = self._rng.randrange(len(data)) if self._rng.random() < IN_PIECES else 0
        self._pipe.send(data[:cut])
        self._pipe.send(data[cut:])

    def _encoded(self, words: Words) -> bytes:
        if self._rng.random() >= INLINE:
            return bytes(_pack(words))
        return b" ".join(map(_quoted, words)) + b"\r\n"

    def leave(self) -> None:
        """Close the connection. Replies that are already on their way are still recorded."""
        if self._pipe is not None and not self._pipe.is_closed:
            self.connection.left = self.connection.left or self._record.now()
            self._pipe.close()

    def receive(self, data: bytes) -> None:
        """Record the replies and published messages in *data*."""
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            items = reply.content if isinstance(reply, Typed) else reply
            if isinstance(items, list) and items[:1] in _MESSAGES:
                self.connection.messages.append((items[-2], items[-1]))
            elif self._open:
                self._take(reply)
            else:
                self.connection.changes.append(reply)

    def receive_close(self) -> None:
        """Note that the other end has closed the connection, and close this end too."""
        if self._pipe is not None and not self._pipe.is_closed:
            self.connection.dropped = self._record.now()
            self._pipe.close()

    def _take(self, reply: object) -> None:
        call = self._open[0]
        is_of_library = call.requests[0][:2] == PROPOSE and isinstance(reply, list)
        call.replies.append(_from_json(reply) if is_of_library else reply)
        if len(call.replies) == len(call.requests):
            call.returned = self._record.now()
            self._open.popleft()
            if not self._open:
                self._then()


def _from_json(reply: Any) -> Any:
    """Convert the *reply* to MULTIPAXOS PROPOSE, a log index and JSON, to an ordinary reply."""
    _, text = reply
    return parsed(Encoding(2).result(result_from_plain(json.loads(text))))


def _quoted(word: bytes) -> bytes:
    """Return *word* as it is written in an inline command."""
    return word if word.isalnum() else b'"%b"' % b"".join(b"\\x%02x" % byte for byte in word)


def _in_calls(requests: Sequence[Words]) -> Iterator[tuple[Words, ...]]:
    """Yield each request by itself, except that those of a transaction stay together."""
    begin = 0
    while begin < len(requests):
        is_transaction = requests[begin] == (b"MULTI",) and (b"EXEC",) in requests[begin:]
        end = 1 + (requests.index((b"EXEC",), begin) if is_transaction else begin)
        yield tuple(requests[begin:end])
        begin = end
