"""
Queues our Redis proxy's clients that are blocked in BLPOP or the like, with the server's own.

Each such client has an entry in the server's wait queues, but the server does not pop for it. When
it is the client's turn, the server notifies the proxy, which then submits the pop itself. The proxy
identifies each wait by an id, which its messages call ``ticket``.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands.actions import InvalidCommandError
from multipaxos.front_end.commands.proxy_protocol import Await
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.front_end.requests.pops import BLOCKED_KEY_BYTES, BlockedClient
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.commands.waits import BLOCKING_COMMANDS, parse_wait
from multipaxos.runtime.serving.back_end import ServerBackEnd

POP_TIMEOUT_SECONDS = 1.0
"""
The time within which a proxy must try a client's pop and report the result.

After that time the client leaves the queues, so that it does not delay the clients behind it.
"""


@dataclass(slots=True)
class _BlockedClient:
    """The entry of one of the proxy's blocked clients in the server's wait queues."""

    waiter: BlockedClient
    memory_bytes: int
    """The estimated memory use of this entry."""
    call_id: int
    """The id of the proxy's request that is answered when the client's turn comes."""
    on_pop_outcome: OnOutcome | None = None
    """The function to call if the proxy's pop finds nothing; None unless a pop is being tried."""
    timeout: Timeout = field(default_factory=Timeout)


class RemoteBlockedClients:
    """Serves a proxy's :class:`Await` requests: "tell me when it is this blocked client's turn"."""

    def __init__(self, back_end: ServerBackEnd, answer: Callable[[int, Outcome], None]) -> None:
        self.memory_bytes = 0
        """The estimated memory use of all queue entries."""
        self._back_end = back_end
        self._answer = answer
        self._clients: dict[int, _BlockedClient] = {}
        """The queue entries, by wait id."""

    def wait(self, call: Await) -> None:
        """
        Queue a blocked client, or let it continue to wait if its pop has found nothing.

        The caller must have checked the command in *call*, and the user's right to run it.
        """
        wait_id = call.ticket
        command = call.command
        if client := self._clients.get(wait_id):
            on_pop_outcome = client.on_pop_outcome
            client.on_pop_outcome = None
            client.call_id = call.number
            client.timeout.cancel()
            if on_pop_outcome is not None:
                # A nil result. Link 0 is a placeholder, as no log entry has produced this outcome.
                on_pop_outcome(Chosen(link=0, result=None))
            return
        wait = parse_wait(command) if command[0] in BLOCKING_COMMANDS else None
        if wait is None:
            raise InvalidCommandError("ERR this command does not wait")
        waiter = BlockedClient(
            command,
            wait._replace(timeout_seconds=call.seconds),
            partial(self._on_wait_ended, wait_id),
            track_request=lambda: lambda _: None,  # Do not record the outcomes of pops here.
            wake_proxy=partial(self._request_pop, wait_id),
            # Whether this server has applied all writes from before the wait began.
            is_up_to_date=call.is_current,
        )
        size = BLOCKED_KEY_BYTES * len(wait.keys) + sum(map(len, command))
        self._clients[wait_id] = _BlockedClient(waiter, size, call.number)
        self.memory_bytes += size
        self._back_end.blocked_clients.add(waiter)
        self._back_end.listen_for_links()  # Notify blocked clients whenever a link is applied.

    def leave(self, wait_id: int) -> None:
        """Remove the blocked client with this *wait_id* from the queues, if it is still there."""
        if wait_id in self._clients:
            self._back_end.blocked_clients.remove(self._remove(wait_id).waiter)

    def stop(self) -> None:
        """End all waits."""
        for wait_id in tuple(self._clients):
            self.leave(wait_id)

    def _request_pop(self, wait_id: int, on_pop_outcome: OnOutcome) -> None:
        client = self._clients[wait_id]
        client.on_pop_outcome = on_pop_outcome
        client.timeout.set(
            self._back_end.port.clock, POP_TIMEOUT_SECONDS, partial(self.leave, wait_id)
        )
        self._answer(client.call_id, Chosen(link=0, result=True))

    def _on_wait_ended(self, wait_id: int, outcome: Outcome | None) -> None:
        client = self._remove(wait_id)
        if client.on_pop_outcome is None:
            self._answer(client.call_id, outcome or Chosen(link=0, result=None))

    def _remove(self, wait_id: int) -> _BlockedClient:
        client = self._clients.pop(wait_id)
        client.timeout.cancel()
        self.memory_bytes -= client.memory_bytes
        return client
