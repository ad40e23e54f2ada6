"""
Tests conflict detection for Redis's WATCH, which uses a bounded history of writes.

The history may overestimate the link in which a key was last written, but never underestimate it.
"""

from random import Random

import pytest

from multipaxos.chain import watches
from multipaxos.chain.links import RequestID, Update
from multipaxos.chain.watches import WriteHistory, abort_watch_conflicts
from multipaxos.machines import find_machine
from multipaxos.machines.pipelines import expect_unwritten, pack_conditional_transaction

KEYS = [f"key {number}" for number in range(30)]


@pytest.mark.parametrize("seed", range(40))
def test_the_history_is_exact_for_watched_keys_and_safe_for_all_others(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "RECENT_KEYS_MAX", 5)
    monkeypatch.setattr(watches, "WATCHED_KEYS_MAX", 4)
    rng = Random(seed)
    history = WriteHistory(forgotten_until=0)
    last_writes = dict.fromkeys(KEYS, 0)
    watched_since: dict[str, int] = {}

    for link in range(1, 200):
        written = rng.sample(KEYS, rng.choice((0, 1, 1, 2, 3, 9)))
        if link % 70:
            history.record(link, written)
        else:
            history.skip_to(link)
            watched_since = dict.fromkeys(watched_since, link)
        last_writes |= dict.fromkeys(written, link)
        if rng.random() < 0.2:
            key = rng.choice(KEYS)
            history.watch([key])
            watched_since[key] = watched_since.pop(key, link)
            watched_since = dict([*watched_since.items()][-4:])

        assert all(last_writes[key] <= history.last_written(key) <= link for key in KEYS)
        for key, since in watched_since.items():
            assert (history.last_written(key) > since) == (last_writes[key] > since)
    assert history.forgotten_until > 150


def test_a_transaction_does_not_follow_a_flush_in_its_link() -> None:
    """FLUSHALL names no key, but may remove the watched one."""
    watch_condition = expect_unwritten(link=1, key_names=["guard"])
    transaction = pack_conditional_transaction([watch_condition], [("SET", "a", "1")])
    flush, watching = (
        Update(request_id=RequestID(command[0], 1), command=command, since=1)
        for command in (("FLUSHALL",), transaction)
    )
    machine = find_machine("dictionary")  # The key-value state machine.

    assert abort_watch_conflicts([flush, watching], lambda *_: True, machine) == [flush]
    assert abort_watch_conflicts([watching, flush], lambda *_: True, machine) == [watching, flush]
