"""Tests the prefix by which a client watches several keys at once."""

import pytest

from multipaxos.machines.texts import common_prefix


@pytest.mark.parametrize(
    "texts, prefix",
    [
        ([], ""),
        (["job"], "job"),
        (["a/12", "a/1"], "a/1"),
        (["a/1", "ab", "a/2"], "a"),
        (["a", "b"], ""),
    ],
)
def test_the_longest_shared_beginning_is_found(texts: list[str], prefix: str) -> None:
    assert common_prefix(texts) == prefix
