"""
Tracks the user of a client connection that a keeper forwards to its Valkey server.

The module ``request_filter`` needs the user to decide whether it may wrap a command in a Lua
script. Valkey itself enforces the ACLs. The keeper does not parse replies, so it expects the reply
to a login in Valkey's next output.

So the tracker can follow a login that had no effect: in a transaction, after ``CLIENT REPLY OFF``,
or behind a long pipeline. Until the next login, a command that needs wrapping may then fail with
``NOPERM``, or run unwrapped.
"""

import re
from collections.abc import Sequence

LOGIN_COMMANDS = {b"AUTH", b"HELLO", b"RESET"}
_DEFAULT_USER = b"default"
_REFUSAL = re.compile(
    rb"^-(WRONGPASS|NOPROTO|ERR (AUTH|Protocol version|Syntax error in HELLO|Client names)) ",
    re.MULTILINE,
)


class LoginTracker:
    """The user of one connection."""

    def __init__(self) -> None:
        self.user = _DEFAULT_USER
        self.pending_user: bytes | None = None
        """The user of a login that Valkey has yet to answer."""

    def on_request(self, arguments: Sequence[bytes]) -> None:
        """Record that one of the LOGIN_COMMANDS is being sent to Valkey."""
        match [argument.upper() for argument in arguments]:
            case [b"RESET"] | [b"AUTH", _]:
                self.pending_user = _DEFAULT_USER
            case [b"AUTH", _, _]:
                self.pending_user = arguments[1]
            case [b"HELLO", _, b"AUTH", _, _, *_]:
                self.pending_user = arguments[3]
            case [b"HELLO", _, b"SETNAME", _, b"AUTH", _, _]:
                self.pending_user = arguments[5]

    def on_output(self, output: bytes) -> None:
        """Switch to the pending user, unless Valkey's *output* refuses the login."""
        if self.pending_user is not None and not _REFUSAL.search(output):
            self.user = self.pending_user
        self.pending_user = None
