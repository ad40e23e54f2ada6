"""
Escaped strings, which represent any bytes as a string that can be read, sorted and matched.

Valid UTF-8 is decoded as usual. Any other byte becomes an *escape*: one of the last 128 Unicode
code points, from U+10FF80 on, which are practically unused. If a client sends one of those code
points, each of its four bytes is escaped in the same way. So different bytes always give different
strings.
"""

import re

ESCAPE_LEAD_BYTES = b"\xf4\x8f"
"""The first two bytes of every escape character, when it is encoded in UTF-8."""

_ESCAPE_BASE = 0x10FF00
_ESCAPE_PATTERN = re.compile(ESCAPE_LEAD_BYTES + rb"[\xbe\xbf][\x80-\xbf]")


def text_of(data: bytes) -> str:
    r"""
    Return the escaped string of *data*.

    >>> text_of("é".encode() + b"\xff")
    'é\U0010ffff'
    """
    text = data.decode(errors="surrogateescape")
    if text.isascii() or (text.encode(errors="ignore") == data and ESCAPE_LEAD_BYTES not in data):
        return text
    # Python's "surrogateescape" has turned each invalid byte into a surrogate from U+DC80 on. In
    # UTF-8, such a surrogate has the same last byte as our escape character. So replacing its first
    # two bytes turns it into the escape.
    data = _ESCAPE_PATTERN.sub(_escape_match, text.encode(errors="surrogatepass"))
    data = data.replace(b"\xed\xb2", ESCAPE_LEAD_BYTES + b"\xbe")
    data = data.replace(b"\xed\xb3", ESCAPE_LEAD_BYTES + b"\xbf")
    return data.decode()


def bytes_of(text: str) -> bytes:
    r"""
    Return the bytes of the escaped *text*; UnicodeEncodeError if it has lone surrogates.

    >>> bytes_of("\U0010ffff!")
    b'\xff!'
    """
    data = text.encode()
    if text.isascii() or ESCAPE_LEAD_BYTES not in data:
        return data
    # Replace each escape (four bytes) by the byte that it stands for, without a loop in Python:
    # 1. Encode the bytes as UTF-8 a second time. Each byte from 0x80 on becomes \xc2 or \xc3,
    #    followed by its low six bits.
    # 2. Replace each double-encoded escape by the encoding of its byte. Both end with the same six
    #    bits, so it is enough to replace what comes before those bits.
    # 3. Undo the second encoding.
    double_encoded = data.decode("latin-1").encode()
    double_encoded = double_encoded.replace(b"\xc3\xb4\xc2\x8f\xc2\xbf\xc2", b"\xc3")
    double_encoded = double_encoded.replace(b"\xc3\xb4\xc2\x8f\xc2\xbe\xc2", b"\xc2")
    return double_encoded.decode().encode("latin-1")


def decode_with_backslashes(data: bytes) -> str:
    """Decode *data* as ``errors="backslashreplace"`` does, but faster for invalid bytes."""
    # "backslashreplace" is quick only when encoding. So decode invalid bytes to surrogates, encode
    # those (0xff gives \udcff), and replace "\udc" with "\x". To protect any literal "\u" in the
    # data from that replacement, change it to "\uu" first, and change it back at the end.
    text = data.replace(rb"\u", rb"\uu").decode(errors="surrogateescape")
    escaped = text.encode(errors="backslashreplace")
    return escaped.replace(rb"\udc", rb"\x").replace(rb"\uu", rb"\u").decode()


def has_escapes(text: str) -> bool:
    """Return whether *text* may contain escape characters. False means that it has none."""
    return ESCAPE_LEAD_BYTES in text.encode(errors="surrogatepass")


def _escape_match(character: re.Match[bytes]) -> bytes:
    return "".join(chr(_ESCAPE_BASE + byte) for byte in character[0]).encode()
