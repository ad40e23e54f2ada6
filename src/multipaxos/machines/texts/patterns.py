"""Redis' patterns for keys: ``*``, ``?``, ``[abc]``, ``[^a]``, ``[a-z]``, and backslash escapes."""

import re
from collections.abc import Callable
from functools import lru_cache
from operator import methodcaller

PATTERN_CHARACTERS_MAX = 1024
PATTERN_CACHE_SIZE = 128
NOTHING_MATCHES = "(?!)"

_TOKEN = re.compile(r"(\\.?|\[(?:\\.|[^\]\\]++)*+\]|[^\[])|(.+)", re.DOTALL)
"""
Matches one token of a pattern: an escaped character, a class in brackets, or another character.

If a bracket is never closed, the second group matches that bracket and everything after it.
"""
_LITERAL = re.compile(r"\\?.", re.DOTALL)
_FIXED_START = re.compile(r"(?:\\.|[^*?\[\\])*", re.DOTALL)
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_CLASS_MEMBER = re.compile(r"\\.|.-[^\\]|.", re.DOTALL)


@lru_cache(maxsize=PATTERN_CACHE_SIZE)
def matcher(pattern: str) -> Callable[[str], object]:
    """
    Return a predicate for keys that match the Redis *pattern*, such as ``h?llo*[0-9]``.

    Each part between two stars is searched for once, from left to right, so no pattern causes
    exponential backtracking. Each part may still be tried at every position.
    """
    if pattern == "*":
        return lambda _: True
    prefix = fixed_start(pattern)
    if pattern == prefix_pattern(prefix):
        return methodcaller("startswith", prefix)  # Compiling would take longer than a listing.
    first, *others = _split_at_stars(pattern)
    if not others:
        return re.compile(first, re.DOTALL).fullmatch
    *middle, last = others
    middle_regex = "".join(f"(?>.*?{part})" for part in middle if part)
    return re.compile(f"{first}{middle_regex}.*{last}", re.DOTALL).fullmatch


def cost_to_compile(pattern: str) -> int:
    """
    Estimate the nanoseconds that :func:`matcher` takes to compile *pattern*.

    A range in brackets is especially slow to compile if it includes non-ASCII characters.
    """
    classes = 0 if pattern.isascii() else min(pattern.count("["), pattern.count("-"))
    return 20_000 * min(len(pattern), PATTERN_CHARACTERS_MAX) + 4_000_000 * classes


def cost_to_match(pattern: str) -> tuple[int, int]:
    """
    Estimate the nanoseconds that matching a key against *pattern* takes at worst.

    Return the fixed time for each key, and the further time for each character of the key.
    """
    return 2 * len(pattern), 2 * length_after_first_star(pattern)


def length_after_first_star(pattern: str) -> int:
    """
    Return the length of *pattern* after its first star.

    That part may have to be tried at each position of a key.
    """
    return len(pattern.partition("*")[2].rstrip("*"))


def escape_pattern(text: str) -> str:
    r"""
    Return a pattern that matches exactly *text*, by escaping its special characters.

    >>> escape_pattern("why?")
    'why\\?'
    """
    return "".join(f"\\{character}" if character in "*?[]\\" else character for character in text)


def prefix_pattern(prefix: str) -> str:
    """Return the pattern that matches the keys that begin with *prefix*."""
    return escape_pattern(prefix) + "*"


def fixed_start(pattern: str) -> str:
    """
    Return the text before the first wildcard of *pattern*, with which all its matches begin.

    >>> fixed_start("user:[0-9]*")
    'user:'
    """
    match = _FIXED_START.match(pattern)
    assert match is not None, "it also matches an empty string"
    return _ESCAPED.sub(r"\1", match[0])


def _tokenize(pattern: str) -> list[str]:
    """Split *pattern* into its elements: characters, wildcards and sets in brackets."""
    # From the first "[" that is never closed, take the rest of the pattern literally. No later "["
    # is closed either, and searching for a "]" after each of them would take quadratic time.
    matches = _TOKEN.findall(pattern)
    rest = matches[-1][1] if matches else ""
    return [token for token, _ in matches if token] + _LITERAL.findall(rest)


def _split_at_stars(pattern: str) -> list[str]:
    """Split *pattern* at its stars into fixed-length regular expressions."""
    parts = [""]
    for element in _tokenize(pattern):
        if element == "*":
            parts.append("")
        else:
            is_negated, ranges = _character_ranges(element)
            parts[-1] += _ranges_to_regex(ranges, is_negated=is_negated)
    return parts


def _character_ranges(element: str) -> tuple[bool, list[list[str]]]:
    """
    Return which characters one *element* of a pattern matches.

    The result is a flag and a list of character ranges. If the flag is true, the ranges are
    negated: the element matches any character outside them.
    """
    if element == "?":
        return True, []
    if element[0] != "[" or len(element) == 1:
        return False, [[element[-1], element[-1]]]
    is_negated = element[1] == "^"
    content = element[1:-1].removeprefix("^")
    ranges = []
    for member in dict.fromkeys(_CLASS_MEMBER.findall(content)):
        if len(member) == len("a-z"):
            # As in Redis, the ends of a range may be in either order.
            ranges.append(sorted([member[0], member[-1]]))
        else:
            ranges.append([member[-1], member[-1]])
    return is_negated, ranges


def _ranges_to_regex(ranges: list[list[str]], *, is_negated: bool) -> str:
    members = "".join(f"{re.escape(first)}-{re.escape(last)}" for first, last in ranges)
    if not members:
        return "." if is_negated else NOTHING_MATCHES
    if is_negated:
        return f"[^{members}]"
    first, last = ranges[0]
    if len(ranges) == 1 and first == last:
        return re.escape(first)
    return f"[{members}]"
