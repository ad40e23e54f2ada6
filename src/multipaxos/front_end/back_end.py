"""The interface between the Redis front end and its back end: a server or the proxy."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Mapping
from typing import Protocol

from multipaxos.chain.links import Chosen
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Action, ConnectionState, LocalCommand, ReadStale
from multipaxos.front_end.requests.interface import OnOutcome, Requests
from multipaxos.front_end.requests.pops import BlockedClient
from multipaxos.front_end.requests.scripts import ScriptSubmitter
from multipaxos.front_end.role import Role
from multipaxos.machines.state_machine import Command, StateMachine


class BlockedClients(Protocol):
    """Serves the clients that wait in a blocking command."""

    def __len__(self) -> int:
        """Return how many clients wait."""

    def add(self, waiter: BlockedClient) -> None:
        """Let *waiter* wait until its command finds something, or its time is up."""

    def remove(self, waiter: BlockedClient) -> None:
        """End the wait of *waiter*. From now on, no element may be popped for it."""


class BackEnd(Protocol):
    """The services that a server or a proxy offers to all connections of one client port."""

    @property
    def requests(self) -> Requests:
        """Submits commands, pipelines, transactions and scripts to the cluster."""

    @property
    def scripts(self) -> ScriptSubmitter:
        """Finds the source code of Lua scripts, and submits each script call as a request."""

    @property
    def blocked_clients(self) -> BlockedClients:
        """Serves blocking commands."""

    @property
    def machine(self) -> StateMachine:
        """The state machine, in the version that the cluster uses now."""

    @property
    def is_halted(self) -> bool:
        """Whether a fault has stopped the whole server, and not just one request."""

    def role(self) -> Role:
        """Return the replication role that HELLO and ROLE report."""

    def why_unavailable(self, received_at: float) -> str | None:
        """
        Return why a request must be refused without trying it; None if it may be submitted.

        *received_at* is the time at which the request arrived.
        """

    def answer_locally(
        self, query: LocalCommand | ReadStale, client_state: ConnectionState
    ) -> resp.Reply | resp.Chunks:
        """Answer a *query* that needs no other server, or raise InvalidCommandError."""

    def count_receivers(
        self, request: Command, outcome: Chosen
    ) -> Generator[bytes, None, Chosen] | None:
        """
        Return a generator that fills in the number of receivers for each PUBLISH in *request*.

        *outcome* holds the state machine's result for *request*. The state machine does not know
        the subscribers, so its result for a PUBLISH is always 0. The generator returns *outcome*
        with the correct numbers. It yields empty bytes wherever it may be paused for other work.

        Return None instead of a generator if there is nothing to correct.
        """


class BackEndSession(ABC):
    """
    The back end's handler for one connection.

    The client's parsed requests (actions) go to the session first. The session serves some actions
    itself, and passes the rest on to the connection's dispatcher.
    """

    @property
    def memory_bytes(self) -> int:
        """About how much memory the session holds for its client."""
        return 0

    @property
    def is_streaming(self) -> bool:
        """Whether the session sends its client a stream of changes, as after MULTIPAXOS WATCH."""
        return False

    @property
    def is_without_server(self) -> bool:
        """Whether the client is connected to a proxy that has no usable server at the moment."""
        return False

    def closes_instead_of(self, _error: bytes) -> bool:
        """Return whether the connection is to be closed, in place of this error reply."""
        return False

    @abstractmethod
    def log_in_without_password(self, certificate: str | None) -> None:
        """
        Log a new connection in, with the rights that a client has before it sends a password.

        *certificate* is the common name in the client's TLS certificate, if the client has one.
        """

    @abstractmethod
    def perform(self, action: Action) -> None:
        """Serve *action*, or pass it on to the connection's dispatcher."""

    @abstractmethod
    def check_watched(
        self, watched: Mapping[str, int], on_outcome: OnOutcome
    ) -> Callable[[], object] | None:
        """
        Find out whether a key was written since its WATCH, and give *on_outcome* the answer.

        *watched* maps each key to the number of the newest log entry at the time of its WATCH.

        In the answer, ``result`` is true if any of the keys was written, and ``link`` is the number
        of the last log entry that the check covers.

        If the answer is not available at once, return a function that cancels the check.
        """

    @abstractmethod
    def close(self) -> None:
        """Release the session's resources, because the connection ends. It may be called twice."""

    def try_fast_path(self, received: bytes) -> bool:  # noqa: ARG002 - for subclasses
        """
        Try to serve the *received* bytes without the usual parser; return whether that worked.

        A server uses this shortcut for the messages that it gets from a proxy. By default, nothing
        is served this way.
        """
        return False

    def apply_backpressure(self, *, is_output_full: bool) -> None:  # noqa: B027 - it is optional
        """Pause or resume the client's MULTIPAXOS WATCH stream. Does nothing by default."""
