"""Track what is known for certain about one request while it is retried."""

from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.client.errors import NotReachableError, OtherServerError, ProtocolError
from multipaxos.client.servers import Endpoint, shown
from multipaxos.client.wire import outcome_of

SETTLED = ("it waited so long", "a later request of this client")
"""
The beginnings of reasons that are final at every server, because the chain itself gives them.

They come from ``multipaxos.chain.ledger``. Any other Unknown is one server's temporary state.
"""

SENT_AWAY = " is not a member of the cluster: ask "
"""Part of the answer of a server that is not a member; the members' names follow."""

BUSY = "busy"
"""The beginning of the reason of an overloaded server."""


class RequestState:
    """
    What is known about one request.

    State: *may_be_taken*, true if an attempt was sent and neither answered nor refused; *is_busy*,
    true if the last server was overloaded; *was_sent_away*, true if it redirected the client to the
    chain's members; the newest refusal; each server's newest reason for having no outcome; the
    *strangers*: endpoints where another server than the expected one answered.
    """

    def __init__(self) -> None:
        """Start before anything was sent."""
        self.may_be_taken = False
        self.is_busy = False
        self.was_sent_away = False
        self.strangers: set[Endpoint] = set()
        self._refusal: Refused | None = None
        self._reasons: dict[Endpoint, str] = {}

    def not_sent(self, server: Endpoint, error: Exception) -> None:
        """Record that *server* could not be asked."""
        self.is_busy = False
        if isinstance(error.__cause__, TimeoutError):
            # Time ran out during an attempt; the error of an earlier one tells more.
            self._reasons.setdefault(server, str(error))
            return
        self._reasons[server] = str(error)
        if isinstance(error, OtherServerError):
            self.strangers.add(server)
        else:
            self.strangers.discard(server)

    def unanswered(self, server: Endpoint, reason: str) -> None:
        """Record that *server* was asked, but its answer, if any, does not tell what it did."""
        self.is_busy = False
        self.may_be_taken = True
        self._reasons[server] = reason

    def judge(
        self, server: Endpoint, reply: object, *, is_in_bytes: bool = False
    ) -> Outcome | None:
        """Return the outcome in the *reply* of *server*; None if another attempt may say more."""
        self.is_busy = self.was_sent_away = False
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
                return outcome if reason.startswith(SETTLED) else None
            case Refused(reason=reason):
                self._refusal = outcome
                self._reasons[server] = reason
                self.is_busy = reason.startswith(BUSY)
                self.was_sent_away = SENT_AWAY in reason
                # A refusal says nothing about an earlier attempt, which may still be on its way.
                is_final = not (self.is_busy or self.was_sent_away or self.may_be_taken)
                return outcome if is_final else None

    def outcome(self) -> Outcome:
        """
        Return the outcome as far as it is known when time is up.

        If no server was asked, raises NotReachableError, or OtherServerError if all are strangers.
        """
        if not self.may_be_taken and self._refusal is not None:
            return self._refusal
        reasons = "; ".join(f"{shown(server)}: {why}" for server, why in self._reasons.items())
        if self.may_be_taken:
            return Unknown(reason=reasons)
        if self._reasons and self.strangers == self._reasons.keys():
            raise OtherServerError("; ".join(self._reasons.values()))
        raise NotReachableError(reasons or "there was no time left to ask a server")
