"""Counts the memory that one client holds, for the budget of all clients and for CLIENT LIST."""

from multipaxos.front_end.port.channels import BACKLOG_BYTES_MAX
from multipaxos.front_end.port.served_client import ServedClient
from multipaxos.front_end.requests.pops import BLOCKED_KEY_BYTES
from multipaxos.units import format_size


class ClientMemory:
    """The buffers of one client, and the request that is being served."""

    def __init__(self, client: ServedClient) -> None:
        self._client = client
        self.request_bytes = 0
        """The size of the request that is being served."""

    def update(self) -> None:
        """Report this client's memory to the shared budget, which may disconnect the client."""
        client = self._client
        dispatcher = client.dispatcher
        if client.submitter.pending is None and dispatcher.cancel_wait is None:
            self.request_bytes = dispatcher.large_request_bytes = 0
        used_bytes = len(client.request_input) + dispatcher.large_request_bytes
        used_bytes += client.output.memory_bytes + client.subscriber.memory_bytes
        # During EXEC, these two sizes count the same commands, so only the larger is added.
        used_bytes += max(self.request_bytes, client.request_input.client_state.transaction_bytes)
        if dispatcher.waiter is not None:
            used_bytes += BLOCKED_KEY_BYTES * len(dispatcher.waiter.wait.keys)
        if client.is_closing:
            client.port.memory_budget.set_usage(client, 0)
        else:
            client.port.memory_budget.set_usage(client, used_bytes + client.session.memory_bytes)
        if client.subscriber.backlog_bytes > BACKLOG_BYTES_MAX:
            client.port.memory_budget.evict(client)

    def client_list_fields(self) -> dict[str, int]:
        """Return the sizes of the buffers, as CLIENT LIST shows them."""
        client = self._client
        input_bytes = len(client.request_input)
        unsent_bytes = client.output.memory_bytes + client.subscriber.backlog_bytes
        return {
            "qbuf": input_bytes,
            "qbuf-free": 0,
            "argv-mem": self.request_bytes,
            "multi-mem": client.request_input.client_state.transaction_bytes,
            "obl": 0,
            "oll": 0,
            "omem": unsent_bytes,
            "tot-mem": input_bytes + self.request_bytes + unsent_bytes,
        }

    def log_eviction(self) -> None:
        """Log why the client is disconnected for the memory that it holds."""
        client = self._client
        port, subscriber = client.port, client.subscriber
        memory_used = format_size(subscriber.memory_bytes + client.output.memory_bytes)
        if subscriber.backlog_bytes > BACKLOG_BYTES_MAX:
            why = f"it has fallen {memory_used} behind"
        else:
            why = f"the clients are short of memory, and it holds the most: {memory_used}"
        port.channels.log_disconnect([subscriber], why)
        if not (subscriber.is_subscribed or client.is_closing):
            user = client.request_input.client_state.login.user
            address = client.request_input.client_state.peer_address
            text = (
                f"disconnects a client of user {user} at {address}: all clients together may hold "
                f"{format_size(port.memory_budget.bytes_max)}, and it holds the most"
            )
            port.log.warning_event("client dropped", text, user=user, address=address)
