"""
Keeps the newest Pub/Sub messages, so that our Redis proxy misses none when it switches servers.

The messages are grouped by the link that published them.
"""

from collections import deque
from collections.abc import Callable
from itertools import takewhile

from multipaxos.chain.effects import AppliedCommands, Changes
from multipaxos.front_end.port.channels import size_of_requests
from multipaxos.machines.commands.publishing import may_publish
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.node import Node

BYTES_MAX = 64 * 2**20
"""The most bytes of messages that are kept, not counting those of the newest link."""
AGE_SECONDS_MAX = 60
"""The age at which messages are dropped. It is checked only when a new message arrives."""


class PubSubBacklog:
    """
    Keeps the requests that may have published something.

    The server creates this backlog when a proxy first connects.
    """

    def __init__(self, server: Node) -> None:
        """Start recording the messages of each link that *server* applies from now on."""
        next_link = server.instance
        self.complete_after = next_link - 1
        """The number of the link after which all published messages are still available."""
        self.listeners: dict[Callable[[], None], None] = {}
        """The callbacks to be called when there are new messages."""
        self._server = server
        self._links: deque[tuple[int, float, int, list[Command]]] = deque()
        """The number, time, size and requests of each link that is kept, oldest first."""
        self._bytes = 0
        server.change_log.key_listeners += (self._on_link_applied,)

    def requests_after(self, link: int | None) -> tuple[int, list[Command]]:
        """
        Return the number of the newest link, and the requests of the links after *link*.

        No requests are returned if *link* is None.

        Do not call this while the Paxos code is handling an event. At that moment, the server may
        have applied a link that has not been reported to this object yet.
        """
        newest = self._server.instance - 1
        if link is None:
            link = newest
        later = [*takewhile(lambda entry: entry[0] > link, reversed(self._links))]
        later_requests = [request for *_, requests in reversed(later) for request in requests]
        return max(link, newest), later_requests

    def _on_link_applied(self, event: Changes | AppliedCommands, _: object) -> None:
        if isinstance(event, Changes):  # A snapshot has skipped links, whose messages are unknown.
            self.complete_after = max(self.complete_after, event.link)
        elif requests := [*filter(may_publish, event.commands)]:
            self._append(event.link, requests)
        else:
            return
        for listener in tuple(self.listeners):
            listener()

    def _append(self, link: int, requests: list[Command]) -> None:
        links = self._links
        now = self._server.reactor.seconds()
        while links:
            oldest, added_at, size, _ = links[0]
            if self._bytes <= BYTES_MAX and now - added_at <= AGE_SECONDS_MAX:
                break
            links.popleft()
            self.complete_after = max(self.complete_after, oldest)
            self._bytes -= size
        size = size_of_requests(requests)
        links.append((link, now, size, requests))
        self._bytes += size
