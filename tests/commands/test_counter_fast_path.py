"""
The keyspace has a fast path for updating a counter with a TTL, as rate limiters do.

The fast path keeps the state's change marker, which lets the server skip its search for new
expiries. No other write with an expiry may take it.
"""

import pytest

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import sized_state_after
from multipaxos.machines.keyspace.entries import ATTACHED, Entry, Expiry
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.quota import SHORT_VALUE_CHARACTERS_MAX, measure_state
from multipaxos.machines.keyspace.recipe_formats import HELD_PREFIX
from multipaxos.machines.maps import Map

NOW, EXPIRY_TIME = 8, 9


@pytest.mark.parametrize(
    "old, value, expiry, keeps_marker",
    [
        pytest.param(("9", EXPIRY_TIME), "10", (EXPIRY_TIME,), True, id="longer"),
        pytest.param(
            ("10", EXPIRY_TIME, 5), "9", (EXPIRY_TIME, 5), True, id="shorter, until a date"
        ),
        pytest.param(("1", ATTACHED, "a"), "2", (ATTACHED, "a"), True, id="attached"),
        pytest.param(("1", ATTACHED, "a"), "2", (ATTACHED, "b"), False, id="another lease key"),
        pytest.param(("1", EXPIRY_TIME + 1), "2", (EXPIRY_TIME,), False, id="another expiry"),
        pytest.param(("1", EXPIRY_TIME), "2", (), False, id="no more expiry"),
        pytest.param("1", "2", (EXPIRY_TIME,), False, id="first expiry"),
        pytest.param(("1", NOW), "2", (NOW,), False, id="just expired"),
        pytest.param(
            ("1" * (SHORT_VALUE_CHARACTERS_MAX + 1), EXPIRY_TIME),
            "2",
            (EXPIRY_TIME,),
            False,
            id="long",
        ),
        pytest.param(("²", EXPIRY_TIME), "2", (EXPIRY_TIME,), False, id="wide digit"),
        pytest.param((HELD_PREFIX, EXPIRY_TIME), "2", (EXPIRY_TIME,), False, id="was a lock"),
        pytest.param(("1", EXPIRY_TIME), HELD_PREFIX, (EXPIRY_TIME,), False, id="becomes a lock"),
    ],
)
def test_only_a_counter_update_with_the_same_expiry_keeps_the_change_marker(
    old: Entry, value: str, expiry: Expiry, keeps_marker: bool
) -> None:
    key_value_machine = Dictionary()
    before = measure_state(Map(k=old))  # The state, with its size and its key index.
    keyspace = Keyspace(before.state, NOW, key_value_machine.features, before)

    keyspace.put("k", value, expiry)

    after = sized_state_after(key_value_machine, before, keyspace)
    measured = measure_state(after.state)
    assert (after.change_marker is before.change_marker) is keeps_marker
    assert (after.bytes, after.key_index) == (measured.bytes, measured.key_index)
