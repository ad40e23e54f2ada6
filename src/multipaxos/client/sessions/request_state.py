"""Tracks what a client knows for certain about one request while it retries the request."""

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
from multipaxos.client.servers import Endpoint, Servers, format_endpoint
from multipaxos.client.transport.tls_errors import is_tls_failure
from multipaxos.client.wire import parse_outcome

FINAL_UNKNOWN_CODES = (Code.FORGOTTEN, Code.NOT_PROPOSED, Code.SUPERSEDED)
"""
The codes that make an Unknown outcome final, because every server would give the same answer.

Either the request is older than all that the servers remember (FORGOTTEN and NOT_PROPOSED), or they
have applied a newer request of the same client (SUPERSEDED).

If an Unknown outcome has any other code, a retry at another server may still reveal what happened.
"""
RETRYABLE_CODES = (Code.BUSY, Code.NOT_MEMBER)
"""The codes of the refusals after which another attempt may succeed."""


class RequestState:
    """What is known about one request."""

    def __init__(self, explain_outage: Callable[[], str] = str) -> None:
        """*explain_outage* returns a likely cause for the message of a timeout, or ""."""
        self._explain_outage = explain_outage
        self.may_take_effect = False
        """Whether an attempt was sent and neither answered nor refused, so it may take effect."""
        self.mismatched_endpoints: set[Endpoint] = set()
        """The endpoints at which an unexpected server answered."""
        self._refusal: Refused | None = None
        """The newest refusal from any server."""
        self._reasons: dict[Endpoint, str] = {}
        """For each server, why the last attempt there gave no outcome."""
        self._has_tls_failed = False

    def should_give_up_after(self, server: Endpoint, error: ClientError, servers: Servers) -> bool:
        """Record that *error* prevented sending to *server*; return whether to stop trying."""
        # These errors go straight to the caller, unless an earlier attempt may still take effect:
        # then the outcome must be reported as unknown.
        if (
            isinstance(error, AuthenticationError | RefusedError | ClosedError)
            and not self.may_take_effect
        ):
            raise error
        if isinstance(error, ClosedError):
            return True
        self.record_not_sent(server, error)
        return len(self.mismatched_endpoints) == len(servers.endpoints)

    def record_not_sent(self, server: Endpoint, error: Exception) -> None:
        """Record that the request could not be sent to *server*."""
        self._has_tls_failed |= is_tls_failure(error)
        if isinstance(error.__cause__, TimeoutError):
            # Time ran out during this attempt. An earlier attempt's error says more, so keep that.
            self._reasons.setdefault(server, str(error))
            return
        self._reasons[server] = str(error)
        if isinstance(error, OtherServerError):
            self.mismatched_endpoints.add(server)
        else:
            self.mismatched_endpoints.discard(server)

    def record_unanswered(
        self, server: Endpoint, reason: str, *, may_take_effect: bool = True
    ) -> None:
        """Record that *server* was sent the request, but did not say whether it took effect."""
        self.may_take_effect |= may_take_effect
        self._reasons[server] = reason

    def handle_reply(
        self, server: Endpoint, reply: object, *, wants_bytes: bool = False
    ) -> Outcome | None:
        """Return the final outcome in *server*'s *reply*, or None if the request needs a retry."""
        try:
            outcome = parse_outcome(reply, wants_bytes=wants_bytes)
        except ProtocolError as error:
            self.record_unanswered(server, str(error))
            return None
        match outcome:
            case Chosen():
                return outcome
            case Unknown(reason=reason):
                self.record_unanswered(server, reason)
                return outcome if outcome.code in FINAL_UNKNOWN_CODES else None
            case Refused(reason=reason):
                self._refusal = outcome
                self._reasons[server] = reason
                # A refusal says nothing about an earlier attempt, which may still take effect. So
                # the refusal is final only if no such attempt exists.
                if outcome.code in RETRYABLE_CODES or self.may_take_effect:
                    return None
                return outcome

    def outcome_at_timeout(self) -> Outcome:
        """Return the outcome as known when time is up. Raises if no server was reachable."""
        if self.may_take_effect:
            return Unknown(reason=self._all_reasons())
        if self._refusal is None:
            raise self.unreachable_error()
        return replace(self._refusal, reason=self._with_outage_explanation(self._refusal.reason))

    def unreachable_error(self) -> ClientError:
        """Return the error that explains why no server was reachable."""
        if self._reasons and self.mismatched_endpoints == self._reasons.keys():
            return OtherServerError("; ".join(self._reasons.values()))
        reason = self._all_reasons() or "there was no time left to ask a server"
        return NotReachableError(reason, is_about_tls=self._has_tls_failed)

    def _all_reasons(self) -> str:
        reasons = (
            f"{format_endpoint(server)}: {reason}" for server, reason in self._reasons.items()
        )
        return self._with_outage_explanation("; ".join(reasons))

    def _with_outage_explanation(self, reason: str) -> str:
        return "; ".join(filter(None, (self._explain_outage(), reason)))
