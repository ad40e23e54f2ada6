"""Track what is known for certain about one request while it is retried."""

from collections.abc import Callable
from dataclasses import replace

from multipaxos.chain.outcomes import Chosen, Code, Outcome, Refused, Unknown
from multipaxos.client.errors import (
    AuthenticationError,
    ClientError,
    ClosedError,
    NotReachableError,
    OtherServerError,
    ProtocolError,
    RefusedError,
)
from multipaxos.client.servers import Endpoint, Servers, shown
from multipaxos.client.tls_errors import is_about_tls
from multipaxos.client.wire import outcome_of

SETTLED = (Code.FORGOTTEN, Code.NOT_PROPOSED, Code.SUPERSEDED)
"""
The codes that make an Unknown outcome final, because every server would give the same answer.

If an Unknown outcome has any other code, a retry at another server may still reveal what happened.
"""
TEMPORARY = (Code.BUSY, Code.NOT_MEMBER)
"""The codes of the refusals after which another attempt may succeed."""


class RequestState:
    """What is known about one request."""

    def __init__(self, explain: Callable[[], str] = str) -> None:
        """Begin with a request that was not sent. If it times out, *explain* may know the cause."""
        self._explain = explain
        self.may_be_taken = False
        """Whether an attempt was sent and neither answered nor refused, so it may take effect."""
        self.strangers: set[Endpoint] = set()
        """The endpoints at which an unexpected server answered."""
        self._refusal: Refused | None = None
        """The newest refusal from any server."""
        self._reasons: dict[Endpoint, str] = {}
        """For each server, why the last attempt there gave no outcome."""
        self._has_tls_failed = False

    def is_hopeless(self, server: Endpoint, error: ClientError, servers: Servers) -> bool:
        """Record that *error* prevented sending to *server*; return whether to stop trying."""
        # These errors go straight to the caller, unless an earlier attempt may still take effect:
        # then the outcome must be reported as unknown.
        if (
            isinstance(error, AuthenticationError | RefusedError | ClosedError)
            and not self.may_be_taken
        ):
            raise error
        if isinstance(error, ClosedError):
            return True
        self.not_sent(server, error)
        return len(self.strangers) == len(servers.endpoints)

    def not_sent(self, server: Endpoint, error: Exception) -> None:
        """Record that *server* could not be asked."""
        self._has_tls_failed |= is_about_tls(error)
        if isinstance(error.__cause__, TimeoutError):
            # Time ran out during this attempt. An earlier attempt's error says more, so keep that.
            self._reasons.setdefault(server, str(error))
            return
        self._reasons[server] = str(error)
        if isinstance(error, OtherServerError):
            self.strangers.add(server)
        else:
            self.strangers.discard(server)

    def unanswered(self, server: Endpoint, reason: str) -> None:
        """Record that *server* was sent the request, but did not say whether it took effect."""
        self.may_be_taken = True
        self._reasons[server] = reason

    def judge(
        self, server: Endpoint, reply: object, *, is_in_bytes: bool = False
    ) -> Outcome | None:
        """Return the final outcome in *server*'s *reply*, or None if the request needs a retry."""
        try:
            outcome = outcome_of(reply, is_in_bytes=is_in_bytes)
        except ProtocolError as error:
            self.unanswered(server, str(error))
            return None
        match outcome:
            case Chosen():
                return outcome
            case Unknown(reason=reason):
                self.unanswered(server, reason)
                return outcome if outcome.code in SETTLED else None
            case Refused(reason=reason):
                self._refusal = outcome
                self._reasons[server] = reason
                # A refusal says nothing about an earlier attempt, which may still take effect. So
                # the refusal is final only if no such attempt exists.
                return None if outcome.code in TEMPORARY or self.may_be_taken else outcome

    def outcome(self) -> Outcome:
        """Return the outcome as known when time is up. Raises if no server could be asked."""
        if self.may_be_taken:
            return Unknown(reason=self._all_reasons())
        if self._refusal is None:
            raise self.unreached()
        return replace(self._refusal, reason=self._explained(self._refusal.reason))

    def unreached(self) -> ClientError:
        """Return the error that tells why no server could be asked."""
        if self._reasons and self.strangers == self._reasons.keys():
            return OtherServerError("; ".join(self._reasons.values()))
        reason = self._all_reasons() or "there was no time left to ask a server"
        return NotReachableError(reason, is_about_tls=self._has_tls_failed)

    def _all_reasons(self) -> str:
        reasons = (f"{shown(server)}: {why}" for server, why in self._reasons.items())
        return self._explained("; ".join(reasons))

    def _explained(self, reason: str) -> str:
        return "; ".join(filter(None, (self._explain(), reason)))
