"""Tests that the value in a lock's key keeps its format, on which replays of old links depend."""

import doctest
import json
import re

from hypothesis import given
from hypothesis import strategies as st

from multipaxos.machines.keyspace import recipe_formats
from multipaxos.recipes.leasing.lock_record import LockRecord, format_lease_value, parse_holder

VERSION_5_HELD_PATTERN = re.compile(r'\{"holder": ".*", "(hold|lost)": "[0-9a-f]+"\}')
VERSION_5_FREE_PATTERN = re.compile(r'\{"token": \d+, "owner": null, "renewals": \d+\}')
"""The patterns that the state machine used up to version 5."""

HELD_TOKENS = ['{"holder": "', "ann", '", "', "hold", '": "', "5f", '"}']
FREE_TOKENS = ['{"token": ', "7", ', "owner": null, "renewals": ', "0", "}"]
TOKENS = [*HELD_TOKENS, *FREE_TOKENS, "", "lost", "\n", " ", '"', ", ", "F", "-", "²", "٣"]


def test_the_doctests_pass() -> None:
    failed, tried = doctest.testmod(recipe_formats)

    assert (failed, tried > 0) == (0, True)


def test_mutated_records_are_parsed_as_in_version_5() -> None:
    for tokens in (HELD_TOKENS, FREE_TOKENS):
        for index in range(len(tokens)):
            for replacement in (first + second for first in TOKENS for second in TOKENS):
                record = "".join([*tokens[:index], replacement, *tokens[index + 1 :]])
                held_match = VERSION_5_HELD_PATTERN.fullmatch(record)
                lost = None
                if held_match:
                    start, end = held_match.span(1)
                    lost = f"{record[:start]}lost{record[end:]}"

                assert recipe_formats.mark_lost(record) == lost
                free_match = VERSION_5_FREE_PATTERN.fullmatch(record)
                assert recipe_formats.is_free(record) == bool(free_match)


@given(st.text())
def test_the_client_writes_lock_records_in_the_released_format(name: str) -> None:
    acquired_at = 17.5
    acquisition_id = "5f"
    record = format_lease_value(name, acquired_at, acquisition_id)

    assert record == json.dumps({"holder": name, "since": "17", "hold": "5f"}, ensure_ascii=False)
    assert parse_holder(recipe_formats.mark_lost(record)) == name
    assert LockRecord(token=7).serialized == json.dumps({"token": 7, "owner": None, "renewals": 0})
