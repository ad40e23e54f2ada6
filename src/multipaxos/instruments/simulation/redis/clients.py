"""Plain Redis clients. They know only RESP and an endpoint, and tell a checker what they see."""

from collections.abc import Callable
from typing import Any

import hiredis

from multipaxos.instruments.invariants.proxy import BATCH
from multipaxos.instruments.invariants.waiting import WaitingCheck
from multipaxos.instruments.simulation.clock import VirtualTime
from multipaxos.instruments.simulation.redis.connections import Endpoint, connect
from multipaxos.machines.pipelines import NAMES, commands_of, unpack
from multipaxos.machines.state_machine import Command

_INCOMPLETE = object()


class RedisClient:
    """
    One connection to *endpoint*, with one call at a time. It never retries.

    State: whether it *is_connected*; the replies so far, how many are due, and what takes the last.
    """

    def __init__(
        self, name: str, endpoint: Endpoint, time: VirtualTime, check: WaitingCheck, seconds: float
    ) -> None:
        """Connect to *endpoint*, which is so many *seconds* away."""
        self.name, self.endpoint = f"{name} at {endpoint.name}", endpoint
        self._check = check
        self._reader = hiredis.Reader(encoding="utf-8", notEnoughData=_INCOMPLETE)
        self._replies: list[Any] = []
        self._replies_due, self._is_batch = 0, False
        self._on_end: Callable[[Any], None] | None = None
        self._pipe = connect(time, self, endpoint, seconds)

    @property
    def is_connected(self) -> bool:
        """Whether neither end has closed the connection, as far as it knows."""
        return self._pipe is not None and not self._pipe.is_closed

    def call(self, request: Command, on_end: Callable[[Any], None]) -> None:
        """
        Send *request*: a command, a batch, or a pipeline, which becomes a transaction.

        *on_end* gets the reply. That is an exception for an error, or if the connection ends first.
        The reply to a batch is the list of all its replies.
        """
        self._replies, self._is_batch = [], request[0] == BATCH
        commands = unpack(request) if self._is_batch else commands_of(request)
        if request[0] in NAMES:
            commands = ("MULTI",), *commands, ("EXEC",)
        self._replies_due, self._on_end = len(commands), on_end
        self._check.called(self.name, request)
        if self._pipe is None:
            self.close()
        else:
            pack: Any = hiredis.pack_command
            self._pipe.send(b"".join(map(pack, commands)))

    def close(self) -> None:
        """Leave. Replies that are on their way still count as given to this client."""
        if self._pipe is not None:
            self._pipe.close()
        self._check.disconnected(self.name)
        self._end(ConnectionError())

    def receive(self, data: bytes) -> None:
        """Take replies and messages."""
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not _INCOMPLETE:
            if isinstance(reply, list) and reply[:1] in (["message"], ["pmessage"]):
                self._check.heard(self.name, *reply[-2:])
                continue
            self._replies.append(reply)
            if len(self._replies) == self._replies_due:
                reply = self._replies if self._is_batch else reply
                self._check.replied(self.name, reply)
                self._end(reply)

    def receive_close(self) -> None:
        """Close this end too."""
        self.close()

    def _end(self, reply: object) -> None:
        on_end, self._on_end = self._on_end, None
        if on_end is not None:
            on_end(reply)
