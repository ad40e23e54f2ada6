"""
Follows as whom a connection is logged in, so that ``requests`` knows whether it may use a script.

Valkey checks the real rights. The keeper does not parse replies, so it expects the reply to a login
in Valkey's next output.
"""

import re
from collections.abc import Sequence

LOGINS = {b"AUTH", b"HELLO", b"RESET"}
_DEFAULT_USER = b"default"
_REFUSAL = re.compile(
    rb"^-(WRONGPASS|NOPROTO|ERR (AUTH|Protocol version|Syntax error in HELLO|Client names)) ",
    re.MULTILINE,
)


class Login:
    """The user of one connection."""

    def __init__(self) -> None:
        self.user = _DEFAULT_USER
        self.tried: bytes | None = None
        """The user of a login that Valkey has yet to answer."""

    def send(self, words: Sequence[bytes]) -> None:
        """Note that one of the LOGINS, with these *words*, is on its way to Valkey."""
        match [word.upper() for word in words]:
            case [b"RESET"] | [b"AUTH", _]:
                self.tried = _DEFAULT_USER
            case [b"AUTH", _, _]:
                self.tried = words[1]
            case [b"HELLO", _, b"AUTH", _, _, *_] | [b"HELLO", _, b"SETNAME", _, b"AUTH", _, _]:
                self.tried = words[3 if words[2].upper() == b"AUTH" else 5]

    def receive(self, output: bytes) -> None:
        """Follow the login that was tried, unless Valkey's *output* refuses it."""
        if self.tried is not None and not _REFUSAL.search(output):
            self.user = self.tried
        self.tried = None
