"""
Follows as whom a connection is logged in, so that ``requests`` knows whether it may use a script.

Valkey checks the real rights. The keeper does not parse replies, so it expects the reply to a login
in Valkey's next output.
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
        """Note that one of the LOGINS, with these *arguments*, is on its way to Valkey."""
        match [argument.upper() for argument in arguments]:
            case [b"RESET"] | [b"AUTH", _]:
                self.pending_user = _DEFAULT_USER
            case [b"AUTH", _, _]:
                self.pending_user = arguments[1]
            case [b"HELLO", _, b"AUTH", _, _, *_] | [b"HELLO", _, b"SETNAME", _, b"AUTH", _, _]:
                self.pending_user = arguments[3 if arguments[2].upper() == b"AUTH" else 5]

    def on_output(self, output: bytes) -> None:
        """Follow the login that was tried, unless Valkey's *output* refuses it."""
        if self.pending_user is not None and not _REFUSAL.search(output):
            self.user = self.pending_user
        self.pending_user = None
