"""
Encodes replies in the Redis protocols RESP2 and RESP3.

Requests are parsed by :mod:`multipaxos.runtime.client_port.request_reader`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TypeAlias, assert_never

import msgspec
from typing_extensions import override

from multipaxos.machines.state_machine import Failure, Result
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.values import result_to_plain
from multipaxos.machines.walks import Steps

Reply: TypeAlias = bytes

ITEMS_TOGETHER = 1000
"""Long lists are encoded in steps of this many items."""

VERSIONS = (2, 3)
NEWER_VERSION = 3


def simple(text: str) -> Reply:
    """Encode a simple string, such as ``OK``."""
    return b"+%b\r\n" % text.encode()


def error(text: str) -> Reply:
    """Encode an error, whose first word is its code; line breaks become spaces."""
    line = text.replace("\r", " ").replace("\n", " ")
    return b"-%b\r\n" % line.encode(errors="backslashreplace")


def integer(number: int) -> Reply:
    """Encode an integer."""
    return b":%d\r\n" % number


def bulk(content: str | bytes) -> Reply:
    """Encode a bulk string."""
    if isinstance(content, str):
        content = content.encode() if content.isascii() else bytes_of(content)
    return b"$%d\r\n%b\r\n" % (len(content), content)


def array(replies: Sequence[Reply]) -> Reply:
    """Combine encoded *replies* into an array."""
    return b"*%d\r\n%b" % (len(replies), b"".join(replies))


OK = simple("OK")
NO_ARRAY = b"*-1\r\n"
"""RESP2's null array: the reply of an aborted EXEC."""
NOTHING = b"_\r\n"
"""RESP3's null."""


@dataclass(frozen=True, slots=True)
class Encoding:
    """Encodes the replies that differ between RESP2 and RESP3."""

    version: int = VERSIONS[0]

    @property
    def null(self) -> Reply:
        """The null reply."""
        return NOTHING if self.version >= NEWER_VERSION else b"$-1\r\n"

    def bulk(self, text: str | None) -> Reply:
        """Encode text of any content; None is the null reply."""
        return self.null if text is None else bulk(text)

    def mapping(self, replies: Mapping[str, Reply]) -> Reply:
        """Encode *replies* as a map, or in RESP2 as an array of alternating names and replies."""
        items = b"".join(bulk(name) + reply for name, reply in replies.items())
        if self.version >= NEWER_VERSION:
            return b"%%%d\r\n%b" % (len(replies), items)
        return b"*%d\r\n%b" % (2 * len(replies), items)

    def verbatim(self, text: str) -> Reply:
        """Encode *text* as a verbatim string, for display."""
        if self.version < NEWER_VERSION:
            return bulk(text)
        encoded = b"txt:" + text.encode()
        return b"=%d\r\n%b\r\n" % (len(encoded), encoded)

    def result(self, told: Result) -> Reply:
        """Encode a state machine's result: True as ``OK``, False and None as the null reply."""
        match told:
            case str():
                return bulk(told)
            case bool():
                return OK if told else self.null
            case int():
                return integer(told)
            case None:
                return self.null
            case Failure(text=text):
                return error(text)
            case tuple():
                return b"*%d\r\n%b" % (len(told), self.items(told))
            case _:
                assert_never(told)

    def items(self, told: tuple[Result, ...]) -> bytes:
        """Encode the items of a list, without its header."""
        if {*map(type, told)} == {str}:
            # The fast path for the most common list takes a third of the time.
            texts = "".join([f"${len(text)}\r\n{text}\r\n" for text in told])  # type: ignore[arg-type]
            if texts.isascii():
                return texts.encode()
        return b"".join(map(self.result, told))


@dataclass(frozen=True, slots=True)
class StatusEncoding(Encoding):
    """The encoding for a command whose result is a status."""

    @override
    def result(self, told: Result) -> Reply:
        """Encode text as a simple string."""
        return simple(told) if isinstance(told, str) else super().result(told)


def link_and_result(link: int, result: Result) -> Reply:
    """Encode *link*, followed by *result* as JSON, which preserves its exact type."""
    return array([integer(link), bulk(msgspec.json.encode(result_to_plain(result)))])


def list_in_steps(link: int, items: tuple[Result, ...], encoding: Encoding | None) -> Steps[Reply]:
    """
    Encode a list of many *items* in steps, and return the reply.

    If *encoding* is None, use the format of :func:`link_and_result`.
    """
    parts = [b"*%d\r\n" % len(items)]
    for begin in range(0, len(items), ITEMS_TOGETHER):
        some = items[begin : begin + ITEMS_TOGETHER]
        if encoding is None:
            json = msgspec.json.encode(result_to_plain(some))
            parts.append(b",%b" % json[1:-1] if begin else json[:-1])
        else:
            parts.append(encoding.items(some))
        yield
    if encoding is None:
        size = sum(map(len, parts[1:])) + 1
        parts[0] = b"*2\r\n%b$%d\r\n" % (integer(link), size)
        parts.append(b"]\r\n")
    return b"".join(parts)
