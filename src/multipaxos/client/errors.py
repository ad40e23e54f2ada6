"""
The exceptions of the client library.

::

    MultipaxosError
    └── ClientError
        ├── BadArgumentError       an address, a time or a name is invalid (also a ValueError)
        ├── NotReachableError      no server could be reached: certainly nothing was done
        ├── AuthenticationError    the password is missing or wrong: nothing was done
        ├── OtherServerError       an unexpected server answers: nothing was done
        ├── ProtocolError          the peer speaks another protocol or version
        ├── NoReplyError           a request was sent and not answered
        ├── ClosedError            this client was closed before
        ├── MissedChangesError     a watch has skipped changes that no server has any more
        └── OutcomeError           a request ended without a result:
            ├── RefusedError           it is not in the replicated log and never will be
            ├── CommandError           the command cannot be done, for the reason given
            │   └── TransactionError       one command failed, and the others took effect
            └── UnknownOutcomeError    it may have been done, or may be done later
"""

from collections.abc import Sequence
from typing import Any

from multipaxos.chain.outcomes import Code
from multipaxos.errors import MultipaxosError

CREDENTIALS_REVOKED_MESSAGE = (
    "the server refuses the password or certificate: it has just been revoked"
)
"""What NOAUTH means on a connection that has logged in."""


class ClientError(MultipaxosError):
    """Any error of a client; its message is written for people."""


class BadArgumentError(ClientError, ValueError):
    """An address, a time or a name is invalid; nothing was sent."""


class NotReachableError(ClientError):
    """No server could be reached; nothing was sent."""

    def __init__(self, *arguments: object, is_about_tls: bool = False) -> None:
        """Create the error. *is_about_tls* means that a server runs, but TLS with it fails."""
        super().__init__(*arguments)
        self.is_about_tls = is_about_tls


class AuthenticationError(ClientError):
    """The password is missing or wrong; nothing was done."""


class OtherServerError(ClientError):
    """An unexpected server answers at the address; nothing was done."""


class ProtocolError(ClientError):
    """The server speaks another protocol, or another version of it."""


class NoReplyError(ClientError):
    """The request was sent, at least in part, but no reply came: its outcome is unknown."""


class ClosedError(ClientError):
    """The client is closed."""


class MissedChangesError(ClientError):
    """A watch has skipped changes, because no server has them any more. Read the keys again."""


class OutcomeError(ClientError):
    """A request ended without a result; the message says why."""


class RefusedError(OutcomeError):
    """The request is not in the cluster's replicated log, and never will be."""

    def __init__(self, *arguments: object, code: Code | None = None) -> None:
        """Create the error. *code*, if given, identifies the kind of refusal."""
        super().__init__(*arguments)
        self.code = code


class CommandError(OutcomeError):
    """The command failed: its arguments are invalid, or do not fit the stored value."""


class TransactionError(CommandError):
    """
    A command of a transaction failed. The other commands have taken effect.

    *results* has the result of each command, which is a ``Failure`` if that command failed.
    """

    def __init__(self, *arguments: object, results: Sequence[Any] = ()) -> None:
        """Create the error."""
        super().__init__(*arguments)
        self.results = list(results)


class UnknownOutcomeError(OutcomeError):
    """
    The request may have been done, or may be done later: no server answered in time.

    Before you repeat the request, read the data to see whether the request has taken effect.
    """
