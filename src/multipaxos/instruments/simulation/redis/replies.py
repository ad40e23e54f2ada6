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
        """Return whether the reply has any content."""
        return bool(self.content)


class ReplyReader:
    """
    A reply parser that has the same interface as hiredis' Reader.

    A bulk string becomes bytes (None if it is null), an integer an int, an array a list, and an
    error an Exception. Any other reply, including the null array, becomes a :class:`TypedReply`.
    """

    def __init__(self) -> None:
        self.unread = b""

    def feed(self, received: bytes) -> None:
        """Append *received* to the buffer."""
        self.unread += received

    def gets(self) -> Any:
        """Return the next reply; False if it is incomplete. Raises MalformedReplyError."""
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
        """Return the reply at offset *begin*, and its end. Raises IndexError if incomplete."""
        line_end = self._line_end(begin)
        type_byte = self.unread[begin : begin + 1]
        line = self.unread[begin + 1 : line_end]
        end = line_end + 2
        reply: Any
        if type_byte not in _FIRST_LINES or not re.fullmatch(_FIRST_LINES[type_byte], line):
            raise MalformedReplyError(f"no reply begins with {(type_byte + line)[:80]!r}")
        if type_byte in b"$*" and line == b"-1":
            reply = None if type_byte == b"$" else TypedReply(type_byte, None)
            return reply, end
        if type_byte in b"$=":
            stop = end + int(line)
            if self._line_end(stop) != stop:
                raise MalformedReplyError("a string is longer than its header says")
            text = self.unread[end:stop]
            reply = text if type_byte == b"$" else TypedReply(type_byte, text)
            return reply, stop + 2
        if type_byte in b"*~%>":
            items = []
            items_per_entry = 2 if type_byte == b"%" else 1  # A map's header counts pairs.
            for _ in range(int(line) * items_per_entry):
                item, end = self._reply_at(end)
                items.append(item)
            reply = items if type_byte == b"*" else TypedReply(type_byte, items)
            return reply, end
        if type_byte == b":":
            return int(line), end
        if type_byte == b"-":
            return Exception(line.decode(errors="replace")), end
        return TypedReply(type_byte, line), end


def parse_reply(encoded: bytes) -> Any:
    """Return the one complete reply in *encoded*."""
    reader = ReplyReader()
    reader.feed(encoded)
    return reader.gets()
