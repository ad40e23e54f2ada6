"""A rate limiter's write takes a short way through the keyspace, which no other write may take."""

import pytest
from immutables import Map

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import sized_state_after
from multipaxos.machines.keyspace.entries import TIED, Entry, Expiry
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.lock_records import HELD
from multipaxos.machines.keyspace.quota import ROUTINE_CHARACTERS, sized_state_of

NOW, END = 8, 9


@pytest.mark.parametrize(
    "old, text, expiry, keeps_era",
    [
        pytest.param(("9", END), "10", (END,), True, id="longer"),
        pytest.param(("10", END, 5), "9", (END, 5), True, id="shorter, until a date"),
        pytest.param(("1", TIED, "a"), "2", (TIED, "a"), True, id="tied"),
        pytest.param(("1", TIED, "a"), "2", (TIED, "b"), False, id="another anchor"),
        pytest.param(("1", END + 1), "2", (END,), False, id="another end"),
        pytest.param(("1", END), "2", (), False, id="no more expiry"),
        pytest.param("1", "2", (END,), False, id="first expiry"),
        pytest.param(("1", NOW), "2", (NOW,), False, id="just expired"),
        pytest.param(("1" * (ROUTINE_CHARACTERS + 1), END), "2", (END,), False, id="long"),
        pytest.param(("²", END), "2", (END,), False, id="wide digit"),
        pytest.param((HELD, END), "2", (END,), False, id="was a lock"),
        pytest.param(("1", END), HELD, (END,), False, id="becomes a lock"),
    ],
)
def test_only_a_count_under_the_same_expiry_keeps_the_era(
    old: Entry, text: str, expiry: Expiry, keeps_era: bool
) -> None:
    """Either way, the size is what measuring the whole state finds."""
    machine, before = Dictionary(), sized_state_of(Map(k=old))
    keys = Keyspace(before.state, NOW, machine.coding, before)

    keys.put("k", text, expiry)

    after = sized_state_after(machine, before, keys)
    counted = sized_state_of(after.state)
    assert (after.era is before.era) is keeps_era
    assert (after.bytes, after.notable) == (counted.bytes, counted.notable)
