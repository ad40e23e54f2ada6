"""A long string in a reply is parsed by another library than a short string."""

import json

import pytest

from multipaxos.client.wire import LONG_STRING_BYTES, from_json


@pytest.mark.parametrize("is_escaped", [True, False])
@pytest.mark.parametrize("end", ["", '\0"\\é🙂', "\udcff"], ids=ascii)
def test_a_long_string_comes_back_unchanged(end, is_escaped):
    text = "x" * LONG_STRING_BYTES + end
    encoded = json.dumps(text, ensure_ascii=is_escaped).encode(errors="surrogatepass")

    assert from_json(encoded) == text
