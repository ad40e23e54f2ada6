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


class MalformedReplyError(Exception):
    """The received bytes are not a valid RESP reply."""


@dataclass
class TypedReply:
    """A reply that is not a bulk string, an integer, an array or an error."""

    type_byte: bytes
    """The byte that gives its type in RESP, such as ``+`` or ``%``."""
    content: Any

    def __bool__(self) -> bool:
        """Tell whether it has any content."""
        return bool(self.content)


class ReplyReader:
    """
    A reply parser that has the same interface as hiredis' Reader.

    A bulk string becomes bytes (None if it is null), an integer an int, an array a list, and an
    error an Exception. Any other reply, including the null array, becomes a :class:`TypedReply`.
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
        type_byte, line, end = self.unread[begin : begin + 1], self.unread[begin + 1 : end], end + 2
        if type_byte not in _FIRST_LINES or not re.fullmatch(_FIRST_LINES[type_byte], line):
            raise MalformedReplyError(f"no reply begins with {(type_byte + line)[:80]!r}")
        if type_byte in b"$*" and line == b"-1":
            return None if type_byte == b"$" else TypedReply(type_byte, None), end
        if type_byte in b"$=":
            stop = end + int(line)
            if self._line_end(stop) != stop:
                raise MalformedReplyError("a string is longer than its header says")
            text = self.unread[end:stop]
            return text if type_byte == b"$" else TypedReply(type_byte, text), stop + 2
        if type_byte in b"*~%>":
            items = []
            for _ in range(int(line) * (2 if type_byte == b"%" else 1)):
                item, end = self._reply_at(end)
                items.append(item)
            return items if type_byte == b"*" else TypedReply(type_byte, items), end
        if type_byte in b":-":
            return int(line) if type_byte == b":" else Exception(line.decode(errors="replace")), end
        return TypedReply(type_byte, line), end


def parse_reply(encoded: bytes) -> Any:
    """Return the one complete reply in *encoded*."""
    reader = ReplyReader()
    reader.feed(encoded)
    return reader.gets()
