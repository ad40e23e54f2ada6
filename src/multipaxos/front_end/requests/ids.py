"""Request ids for a caller that has several requests in flight."""

import secrets
from collections.abc import Callable

from multipaxos.chain.links import RequestID


def new_client_id(prefix: str) -> str:
    """Return an id that no other client has, and that begins with *prefix*."""
    return f"{prefix}-{secrets.token_hex(8)}"


def new_run_id() -> str:
    """Return 40 random hex digits that identify this run of the process, for INFO's ``run_id``."""
    return secrets.token_hex(20)


class RequestIDPool:
    """
    Hands out request ids, each of which is a client id and a sequence number.

    To recognize retries, the servers remember the last request of each client id. Therefore, one
    client id can have only one request in flight, and concurrent requests need different ones.

    The servers remember only a limited number of client ids, so a new client id for each request
    would push out the ids of other clients. To avoid that, the pool reuses its client ids, with
    higher sequence numbers.
    """

    def __init__(self, new_client: Callable[[], str]) -> None:
        """*new_client* is called whenever the pool needs another client id."""
        self._new_client = new_client
        self._free: list[RequestID] = []
        """The last request id of each client id that has no request in flight."""

    def take(self) -> RequestID:
        """Return an id that was never used."""
        if not self._free:
            return RequestID(self._new_client(), 1)
        client, sequence = self._free.pop()
        return RequestID(client, sequence + 1)

    def release(self, request_id: RequestID) -> None:
        """Let the client id in *request_id* be used again, because that request has ended."""
        self._free.append(request_id)

    def clear(self) -> None:
        """Discard the free client ids, so that none of them is used again."""
        self._free.clear()
