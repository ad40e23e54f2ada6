"""Patterns for keys, as Redis has them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from multipaxos.machines.texts.patterns import literal, matcher

TEXTS = st.text("ab*?[]\\^-", max_size=8)


@pytest.mark.uncounted
@given(TEXTS, TEXTS)
def test_a_literal_pattern_matches_its_text_alone(text: str, other: str) -> None:
    """Whatever signs it has."""
    matches = matcher(literal(text))

    assert matches(text)
    assert bool(matches(other)) == (other == text)
