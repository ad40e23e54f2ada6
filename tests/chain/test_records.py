"""The layout of a lock's key never changes: stored keys and replays of old links depend on it."""

import doctest
import json
import re

from hypothesis import given
from hypothesis import strategies as st

from multipaxos.machines.keyspace import lock_records
from multipaxos.recipes.lock_record import LockRecord, holder_in, text_of_hold

RELEASED_HELD = re.compile(r'\{"holder": ".*", "(hold|lost)": "[0-9a-f]+"\}')
RELEASED_FREE = re.compile(r'\{"token": \d+, "owner": null, "renewals": \d+\}')
"""What the machines up to version 5 were released with."""

HELD = ['{"holder": "', "ann", '", "', "hold", '": "', "5f", '"}']
FREE = ['{"token": ', "7", ', "owner": null, "renewals": ', "0", "}"]
PIECES = [*HELD, *FREE, "", "lost", "\n", " ", '"', ", ", "F", "-", "²", "٣"]


def test_the_examples_hold() -> None:
    """Each is run as it stands."""
    failed, tried = doctest.testmod(lock_records)

    assert (failed, tried > 0) == (0, True)


def test_texts_that_differ_a_little_are_read_as_they_always_were() -> None:
    """Each part of a valid text is replaced by every pair of pieces."""
    for parts in (HELD, FREE):
        for at in range(len(parts)):
            for piece in (one + other for one in PIECES for other in PIECES):
                text = "".join([*parts[:at], piece, *parts[at + 1 :]])
                held = RELEASED_HELD.fullmatch(text)
                lost = held and f"{text[: held.start(1)]}lost{text[held.end(1) :]}"

                assert lock_records.revoked(text) == lost
                assert lock_records.is_free(text) == bool(RELEASED_FREE.fullmatch(text))


@given(st.text())
def test_recipes_write_what_they_always_wrote(name: str) -> None:
    """Whatever the name, FLUSHDB spares the hold, and its holder can still be read."""
    text = text_of_hold(name, 17.5, "5f")

    assert text == json.dumps({"holder": name, "since": "17", "hold": "5f"}, ensure_ascii=False)
    assert holder_in(lock_records.revoked(text)) == name
    assert LockRecord(token=7, owner=name).text == json.dumps(
        {"token": 7, "owner": name, "renewals": 0}
    )
