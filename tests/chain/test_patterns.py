"""Tests escaping in Redis's glob patterns for keys."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from multipaxos.machines.texts.patterns import escape_pattern, matcher

STRINGS = st.text("ab*?[]\\^-", max_size=8)


@pytest.mark.no_coverage
@given(STRINGS, STRINGS)
def test_an_escaped_pattern_matches_only_its_own_string(text: str, other: str) -> None:
    matches = matcher(escape_pattern(text))

    assert matches(text)
    assert bool(matches(other)) == (other == text)
