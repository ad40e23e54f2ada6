"""Redis' patterns for keys: ``*``, ``?``, ``[abc]``, ``[^a]``, ``[a-z]``, and a backslash."""

import re
from collections.abc import Callable, Sequence
from functools import lru_cache

PATTERN_CHARACTERS_MAX = 1024
PATTERNS_REMEMBERED = 128
NOTHING_MATCHES = "(?!)"

_SIGN = re.compile(r"\\.?|\[(?:\\.|[^\]\\])*\]|.", re.DOTALL)
"""A part of a pattern: an escaped character, a class, or any other character."""
_MEMBER = re.compile(r"\\.|.-[^\\]|.", re.DOTALL)
_WIDE = re.compile(r"[^\x00-\x7f]")
_RANGE = re.compile(r"(.)-(.)", re.DOTALL)


@lru_cache(maxsize=PATTERNS_REMEMBERED)
def matcher(pattern: str) -> Callable[[str], object]:
    """
    Return a predicate for keys that match the Redis *pattern*, such as ``h?llo*[0-9]``.

    Each part between two stars is searched for once, from left to right, so no pattern causes
    exponential backtracking. Each part may still be tried at every position.
    """
    if pattern == "*":
        return lambda _: True
    first, *others = _parts(pattern)
    if not others:
        return re.compile(first, re.DOTALL).fullmatch
    *middle, last = others
    jumps = "".join(f"(?>.*?{part})" for part in middle if part)
    return re.compile(f"{first}{jumps}.*{last}", re.DOTALL).fullmatch


def names_matching(pattern: str, names: Sequence[str]) -> list[str]:
    """
    Return those of the short ASCII *names* that match. No *pattern* is slow to compile then.

    >>> names_matching("[b-é]?", ["at", "by", "c"]), names_matching("???*", ["at"])
    (['by'], [])
    """
    narrow = _WIDE.sub("\x80", pattern)
    is_too_long = sum(sign != "*" for sign in _SIGN.findall(narrow)) > max(map(len, names))
    return [] if is_too_long else [*filter(matcher(narrow), names)]


def work_to_compile(pattern: str) -> int:
    """Return about how many nanoseconds :func:`matcher` takes. A class of wide ranges is slow."""
    classes = 0 if pattern.isascii() else min(pattern.count("["), pattern.count("-"))
    return 20_000 * min(len(pattern), PATTERN_CHARACTERS_MAX) + 4_000_000 * classes


def work_to_match(pattern: str) -> tuple[int, int]:
    """Return the most nanoseconds that a match takes: for a key, and for each of its characters."""
    return 2 * len(pattern), 2 * len(pattern.partition("*")[2].rstrip("*"))


def literal(text: str) -> str:
    r"""
    Return the pattern that *text* alone matches.

    >>> literal("why?")
    'why\\?'
    """
    return "".join(f"\\{sign}" if sign in "*?[]\\" else sign for sign in text)


def _parts(pattern: str) -> list[str]:
    """Split *pattern* at its stars into fixed-length regular expressions."""
    parts = [""]
    for sign in _SIGN.findall(pattern):
        if sign == "*":
            parts.append("")
        elif sign == "?":
            parts[-1] += "."
        elif sign[0] == "[" and len(sign) > 1:
            parts[-1] += _character_class(sign)
        else:
            parts[-1] += re.escape(sign.removeprefix("\\") or "\\")
    return parts


def _character_class(sign: str) -> str:
    negation = "^" if sign[1] == "^" else ""
    inner = sign[1 + len(negation) : -1]
    if not inner:
        return "." if negation else NOTHING_MATCHES
    members = "".join(_class_member(member) for member in _MEMBER.findall(inner))
    return f"[{negation}{members}]"


def _class_member(member: str) -> str:
    range_ends = _RANGE.fullmatch(member)
    if range_ends is None:
        return re.escape(member[-1])
    # As in Redis, the ends of a range may be in either order.
    first, last = sorted(range_ends.groups())
    return f"{re.escape(first)}-{re.escape(last)}"
