"""Patterns for keys, as Redis has them."""

from hypothesis import given
from hypothesis import strategies as st

from multipaxos.machines.patterns import literal, matcher, names_matching

TEXTS = st.text("ab*?[]\\^-", max_size=8)


@given(TEXTS, TEXTS)
def test_a_literal_pattern_matches_its_text_alone(text: str, other: str) -> None:
    """Whatever signs it has."""
    matches = matcher(literal(text))

    assert matches(text)
    assert bool(matches(other)) == (other == text)


@given(st.lists(st.sampled_from(["a", "é", "*", "?", "[^é-ü]", "[b-é]", "[ü-a]", "\\"])), TEXTS)
def test_short_names_are_matched_as_keys_are(signs: list[str], name: str) -> None:
    """Although wide ranges are narrowed, and a pattern that is too long is not compiled."""
    names, pattern = [name, "a", "ab"], "".join(signs)

    assert names_matching(pattern, names) == [one for one in names if matcher(pattern)(one)]
    assert names_matching("?" * 9, names) == []
