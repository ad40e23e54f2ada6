"""
Escaped texts: any bytes as a text that can be read, sorted and matched.

Valid UTF-8 is unchanged. Any other byte becomes one of the last 128 Unicode code points, from
U+10FF80 on, which are practically unused. If a client sends one of those, its four bytes are
escaped in the same way. So different bytes give different texts.
"""

import re

BEGINNING = b"\xf4\x8f"
"""The first bytes of each of these characters, in UTF-8."""

_FIRST = 0x10FF00
_CHARACTER = re.compile(BEGINNING + rb"[\xbe\xbf][\x80-\xbf]")


def text_of(data: bytes) -> str:
    r"""
    Return the escaped text of *data*.

    >>> text_of("é".encode() + b"\xff")
    'é\U0010ffff'
    """
    text = data.decode(errors="surrogateescape")
    if text.isascii() or (text.encode(errors="ignore") == data and BEGINNING not in data):
        return text
    # Python's own escapes are the surrogates from U+DC80 on, which end in the same byte as ours.
    data = _CHARACTER.sub(_escaped, text.encode(errors="surrogatepass"))
    data = data.replace(b"\xed\xb2", BEGINNING + b"\xbe").replace(b"\xed\xb3", BEGINNING + b"\xbf")
    return data.decode()


def bytes_of(text: str) -> bytes:
    r"""
    Return the bytes of the escaped *text*; UnicodeEncodeError if it has lone surrogates.

    >>> bytes_of("\U0010ffff!")
    b'\xff!'
    """
    data = text.encode()
    if text.isascii() or BEGINNING not in data:
        return data
    # Encoded twice, a byte is \xc2 or \xc3 and then its low six bits, which end its escape too.
    twice = data.decode("latin-1").encode()
    twice = twice.replace(b"\xc3\xb4\xc2\x8f\xc2\xbf\xc2", b"\xc3")
    twice = twice.replace(b"\xc3\xb4\xc2\x8f\xc2\xbe\xc2", b"\xc2")
    return twice.decode().encode("latin-1")


def readable(data: bytes) -> str:
    """Decode *data* as with ``errors="backslashreplace"``, which is slow for each invalid byte."""
    # Encoding is quick, and writes such a byte as \udcff. The doubled u protects text like that.
    text = data.replace(rb"\u", rb"\uu").decode(errors="surrogateescape")
    escaped = text.encode(errors="backslashreplace")
    return escaped.replace(rb"\udc", rb"\x").replace(rb"\uu", rb"\u").decode()


def has_escapes(text: str) -> bool:
    """Tell whether *text* may have any."""
    return BEGINNING in text.encode(errors="surrogatepass")


def _escaped(character: re.Match[bytes]) -> bytes:
    return "".join(chr(_FIRST + byte) for byte in character[0]).encode()
