"""A strict parser of RESP replies. Unlike hiredis, it keeps all of RESP's types apart."""

import re
from dataclasses import dataclass
from typing import Any

_COUNT = rb"0|[1-9]\d*"
_FIRST_LINES = {
    **dict.fromkeys((b"+", b"-", b"("), rb"[^\r\n]*"),
    **dict.fromkeys((b"$", b"*"), rb"-1|" + _COUNT),
    **dict.fromkeys((b"=", b"~", b"%", b">"), _COUNT),
    b":": rb"0|-?[1-9]\d*",
    b",": rb"-?(inf|nan|\d+(\.\d+)?(e[+-]?\d+)?)",
    b"#": rb"[tf]",
    b"_": b"",
}
"""For the byte that gives a reply's type, the pattern of the rest of its first line."""


class MalformedError(Exception):
    """The received bytes are not a valid RESP reply."""


@dataclass
class Typed:
    """A reply that is not a bulk string, an integer, an array or an error."""

    sign: bytes
    """The byte that gives its type in RESP, such as ``+`` or ``%``."""
    content: Any

    def __bool__(self) -> bool:
        """Tell whether it has any content."""
        return bool(self.content)


class Reader:
    """
    A reply parser that has the same interface as hiredis' Reader.

    A bulk string becomes bytes (None if it is null), an integer an int, an array a list, and an
    error an Exception. Any other reply, including the null array, becomes a :class:`Typed`.
    """

    def __init__(self) -> None:
        """Begin with no bytes."""
        self.unread = b""

    def feed(self, received: bytes) -> None:
        """Take more bytes."""
        self.unread += received

    def gets(self) -> Any:
        """Return the next reply; False if it is incomplete. Raises MalformedError."""
        try:
            reply, end = self._reply_at(0)
        except IndexError:
            return False
        self.unread = self.unread[end:]
        return reply

    def _line_end(self, begin: int) -> int:
        end = self.unread.find(b"\r\n", begin)
        if end < 0:
            raise IndexError
        return end

    def _reply_at(self, begin: int) -> tuple[Any, int]:
        end = self._line_end(begin)
        sign, line, end = self.unread[begin : begin + 1], self.unread[begin + 1 : end], end + 2
        if sign not in _FIRST_LINES or not re.fullmatch(_FIRST_LINES[sign], line):
            raise MalformedError(f"no reply begins with {(sign + line)[:80]!r}")
        if sign in b"$*" and line == b"-1":
            return None if sign == b"$" else Typed(sign, None), end
        if sign in b"$=":
            stop = end + int(line)
            if self._line_end(stop) != stop:
                raise MalformedError("a string is longer than its header says")
            text = self.unread[end:stop]
            return text if sign == b"$" else Typed(sign, text), stop + 2
        if sign in b"*~%>":
            items = []
            for _ in range(int(line) * (2 if sign == b"%" else 1)):
                item, end = self._reply_at(end)
                items.append(item)
            return items if sign == b"*" else Typed(sign, items), end
        if sign in b":-":
            return int(line) if sign == b":" else Exception(line.decode(errors="replace")), end
        return Typed(sign, line), end


def parsed(encoded: bytes) -> Any:
    """Return the one complete reply in *encoded*."""
    reader = Reader()
    reader.feed(encoded)
    return reader.gets()
