"""
Tests the state machine's commands for locks with a wait queue.

For the lock ``k``, the key ``k#line`` lists the waiters. Each live waiter has an expiring queue
entry, ``k#line/<name>``, and watches a wake-up key under ``k#bell/``. A lock with a counter for
fencing tokens, ``k#token``, is never handed straight to a waiter.
"""

from typing import Any

import pytest

from multipaxos.machines.declaring.command_parser import KEY_CHARACTERS_MAX
from multipaxos.machines.dictionary import Dictionary, SecondDictionary
from multipaxos.machines.keyspace.entries import ATTACHED
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Failure, apply_safely, changes_of

NOW = 1000
LATER = 5000
EXPIRY = 11_000
MACHINE = Dictionary().at(NOW)
FREE = '{"token": 7, "owner": null, "renewals": 0}'
ANN, BOB = ('{"holder": "' + name + '", "hold": "1"}' for name in ("ann", "bob"))
HELD = {"k": (ANN, LATER)}
LOCK = ("LOCK", "k", "k#line", "k#line/b:1", BOB, "10")
UNLOCK = ("UNLOCK", "k", "k#line", "k#line/a:1", ANN, FREE)


def wait_queue(queue_value: str, *live_waiters: str) -> dict[str, Any]:
    """Return the keys of a wait queue in which only *live_waiters* have queue entries."""
    return {"k#line": queue_value} | {
        f"k#line/{name}": (f"waiting{BOB}", EXPIRY) for name in live_waiters
    }


@pytest.mark.parametrize(
    "before, after, result",
    [
        ({"k": FREE}, {"k": (BOB, EXPIRY)}, True),
        ({"k": FREE} | wait_queue("dead "), {"k": (BOB, EXPIRY)}, True),
        ({"k": FREE} | wait_queue("x:1 ", "x:1"), wait_queue("x:1 b:1 ", "b:1"), None),
        ({"k": FREE, "k#token": "9"}, wait_queue("b:1 ", "b:1"), None),
        ({}, wait_queue("b:1 ", "b:1"), None),
        ({"k": FREE.replace("null", '"older"')}, wait_queue("b:1 ", "b:1"), None),
        (HELD, wait_queue("b:1 ", "b:1"), 0),
        (HELD | wait_queue("dead x:1 dead ", "x:1"), wait_queue("x:1 b:1 ", "b:1"), 1),
        (
            HELD | wait_queue("x:1 y:1 dead: ", "x:1", "y:1"),
            wait_queue("x:1 y:1 dead: b:1 ", "b:1"),
            3,
        ),
        (HELD | wait_queue("reader ", "reader"), wait_queue("reader b:1 ", "b:1"), None),
    ],
)
def test_lock_takes_only_a_free_lock_that_nobody_waits_for(
    before: dict[str, Any], after: dict[str, Any], result: object
) -> None:
    """A queued caller gets its position, or None if it cannot expect a wake-up."""
    assert apply_safely(MACHINE, Map(before), LOCK) == (Map(before | after), result)


@pytest.mark.parametrize(
    "waiting, after",
    [
        ({}, {"k": FREE}),
        (wait_queue("dead "), {"k": FREE, "k#line": ""}),
        (wait_queue("dead b:1 x:1 ", "b:1", "x:1"), {"k": (BOB, EXPIRY), "k#line": "x:1 "}),
        (wait_queue("reader b:1 ", "reader", "b:1"), {"k": FREE}),
        (wait_queue("b:1 ", "b:1") | {"k#token": "9"}, {"k": FREE}),
        (wait_queue("b:1 ") | {"k#line/b:1": (f"waiting{BOB}", ATTACHED, "anchor")}, {"k": FREE}),
    ],
)
def test_unlock_hands_the_lock_to_the_next_waiter_with_its_queue_entrys_expiry(
    waiting: dict[str, Any], after: dict[str, Any]
) -> None:
    before = Map(HELD | waiting | {"k#line/a:1": ("waiting", LATER)})

    for state in (before, Map(HELD | waiting)):
        assert apply_safely(MACHINE, state, UNLOCK) == (Map(waiting | after), True)
    wakeups = [
        change for change in changes_of([UNLOCK], before, MACHINE) if change[0] == "k#bell/b"
    ]
    assert wakeups == ([] if after["k"] == FREE else [("k#bell/b", "b:1"), ("k#bell/b", None)])


def test_unlock_leaves_the_lock_of_another_holder() -> None:
    """The caller's lease may have ended long ago."""
    state = Map({"k": (BOB, EXPIRY)} | wait_queue("x:1 ", "x:1"))

    assert apply_safely(MACHINE, state, UNLOCK) == (state, False)


@pytest.mark.parametrize(
    "before, after, result",
    [
        ({}, {"k": (BOB, EXPIRY)}, True),
        ({"k": FREE}, wait_queue("", "b:1") | {"k#line": ("b:1 ", EXPIRY)}, None),
        (
            HELD | wait_queue("x:1 ", "x:1"),
            wait_queue("", "b:1") | {"k#line": ("x:1 b:1 ", EXPIRY)},
            1,
        ),
        (
            HELD | {"k#line": ("", 2 * EXPIRY)},
            wait_queue("", "b:1") | {"k#line": ("b:1 ", 2 * EXPIRY)},
            0,
        ),
    ],
)
def test_acquire_takes_a_missing_lock_and_lets_the_queue_outlast_its_entries(
    before: dict[str, Any], after: dict[str, Any], result: object
) -> None:
    acquire = ("ACQUIRE", *LOCK[1:])

    assert apply_safely(MACHINE, Map(before), acquire) == (Map(before | after), result)


@pytest.mark.parametrize(
    "queue_value, after",
    [
        ("dead ", {}),
        ("b:1 ", {"k": (BOB, EXPIRY)}),
        ("b:1 reader ", {"k": (BOB, EXPIRY), "k#line": ("reader ", EXPIRY)}),
        ("dead reader b:1 ", {"k#line": ("reader b:1 ", EXPIRY)}),
    ],
)
def test_release_leaves_neither_a_free_lock_nor_an_empty_queue(
    queue_value: str, after: dict[str, Any]
) -> None:
    queue_entries = Map(wait_queue("", "b:1", "reader")).delete("k#line")
    release = ("RELEASE", *UNLOCK[1:-1])
    before = queue_entries.update(HELD | {"k#line": (queue_value, EXPIRY)})

    state, result = apply_safely(MACHINE, before, release)

    assert (state, result) == (queue_entries.update(after), True)
    assert (("k#bell/b", "b:1") in changes_of([release], before, MACHINE)) == ("k" in after)
    assert apply_safely(MACHINE, state, release) == (state, False)


@pytest.mark.parametrize("before", [{}, {"item": "", "worker": ANN}, {"item": ""}])
def test_claim_needs_an_item_without_a_worker(before: dict[str, Any]) -> None:
    is_free = before == {"item": ""}

    outcome = apply_safely(MACHINE, Map(before), ("CLAIM", "worker", "item", BOB, "10"))

    assert outcome == (Map(before | ({"worker": (BOB, EXPIRY)} if is_free else {})), is_free)


@pytest.mark.parametrize("milliseconds", ["0", "-1", "soon", "9" * 18])
def test_lock_refuses_an_invalid_lease(milliseconds: str) -> None:
    state, result = apply_safely(MACHINE, Map(), (*LOCK[:-1], milliseconds))

    assert (state, type(result)) == (Map(), Failure)


@pytest.mark.no_coverage
@pytest.mark.parametrize("name", ["LOCK", "UNLOCK", "MGET", "GETEX"])
@pytest.mark.parametrize(
    "key", ["", "k", "k" * KEY_CHARACTERS_MAX, "k" * (KEY_CHARACTERS_MAX + 1)], ids=len
)
@pytest.mark.parametrize(
    "last", ["1", "9" * 10, "9" * 11, "9" * 18, "0", "01", "1\n", "\u0661", ""]
)
def test_the_quick_check_refuses_what_the_full_one_does(name: str, key: str, last: str) -> None:
    """Only the built-in class validates on a fast path; a subclass always validates in full."""

    class WithoutQuickCheck(Dictionary):
        pass

    command = (name, key, *LOCK[2:-1], last)

    # `refusal` returns the validation error. SecondDictionary is version 2 of the state machine.
    assert MACHINE.refusal(command) == WithoutQuickCheck().refusal(command)
    assert SecondDictionary().refusal(LOCK) == "ERR unknown command 'LOCK'"


@pytest.mark.parametrize(
    "state, command, can_wait",
    [
        (HELD, LOCK, True),
        ({"k": FREE}, LOCK, False),
        ({}, LOCK, False),
        (HELD, UNLOCK, False),
        (HELD, ("LOCK",), False),
    ],
)
def test_only_a_waiter_for_a_held_lock_may_be_delayed(
    state: dict[str, Any], command: tuple[str, ...], *, can_wait: bool
) -> None:
    assert MACHINE.can_wait(Map(state), command) is can_wait


@pytest.mark.no_coverage
@pytest.mark.parametrize("first", ["", "x:1 "], ids=["all gone", "gone behind one that waits"])
def test_a_command_searches_only_a_part_of_an_overlong_queue(first: str) -> None:
    """Version 4 searched the whole queue, however long that took."""
    key = "k" * 4000
    queue_value = first + "a " * (2**14 - bool(first))
    state = Map({"k": (ANN, LATER), key: queue_value, f"{key}/x:1": (f"waiting{BOB}", EXPIRY)})
    acquire = ("ACQUIRE", "k", key, f"{key}/b:1", BOB, "10")

    after, _ = MACHINE.apply(state, acquire)

    assert set(after[key][0].split()) == {*first.split(), "a", "b:1"}
    assert len(after[key][0]) < len(queue_value) / 2
    assert MACHINE.of_version(4).at(NOW).apply(state, acquire)[0][key][0] == f"{first}b:1 "


def test_a_release_hands_nothing_to_the_waiter_at_which_its_search_has_stopped() -> None:
    key = "k" * 4000
    state = Map({"k": (ANN, LATER), key: "a: " * 2**14 + "b:1 "})
    state = state.set(f"{key}/b:1", (f"waiting{BOB}", EXPIRY))
    release = ("RELEASE", "k", key, f"{key}/a:1", ANN)

    after, result = MACHINE.apply(state, release)

    assert (result, "k" in after) == (True, False)
    assert MACHINE.apply(after.set("k", (ANN, LATER)), release)[0]["k"] == (BOB, EXPIRY)
