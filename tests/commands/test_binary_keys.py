"""Keys and values may be any bytes, in every state machine version and across upgrades."""

from typing import Any

import pytest
from harness.virtual.request_paths import SimulatedStore
from tests.commands.test_request_paths import REQUEST_PATHS

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import RequestID, Snapshot, Update, Updates
from multipaxos.chain.messages import CURRENT_RELEASE
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    BASE64_PREFIX_BYTES,
    BINARY_STRINGS,
    HELD_LOCK_VALUE,
)
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Charter, Rules
from multipaxos.machines.declaring.command_parser import KEY_CHARACTERS_MAX
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.entries import ATTACHED, as_entries
from multipaxos.machines.keyspace.legacy_cost_limits import PIPELINE_TOO_COSTLY
from multipaxos.machines.keyspace.quota import size_of
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import pack_conditional_transaction, pack_pipeline
from multipaxos.machines.texts import BASE64_PREFIX, escapes, text_of, value_from_bytes
from multipaxos.machines.versions.conversions import VERSION_SWITCHED, has_outdated_encoding
from multipaxos.runtime.node.change_log import is_watched

UNUSUAL_STRINGS = sorted(
    {
        *BINARY_STRINGS,
        BASE64_PREFIX_BYTES,
        BASE64_PREFIX_BYTES + b"key",
        text_of(BASE64_PREFIX_BYTES + b"key").encode(),
        b"z",
    }
)
MACHINE_V4 = Dictionary().of_version(4)


@pytest.mark.slow
@pytest.mark.parametrize("request_path", REQUEST_PATHS)
@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.no_coverage
def test_binary_keys_and_values_survive_a_version_switch(version: int, request_path: str) -> None:
    encode_key = escapes.text_of if version == 3 else text_of
    encode_value = escapes.text_of if version == 3 else value_from_bytes
    send = REQUEST_PATHS[request_path]
    stored = Map({encode_key(string): encode_value(string) for string in UNUSUAL_STRINGS})

    store = SimulatedStore(version=version, value=stored)

    reads = [(b"GET", string) for string in UNUSUAL_STRINGS]
    *values, keys = send(store, [*reads, (b"KEYS", b"*")])
    assert (values, sorted(keys)) == (UNUSUAL_STRINGS, UNUSUAL_STRINGS)
    replies = send(store, [(b"CAS", string, string, string) for string in UNUSUAL_STRINGS])
    assert replies == [b"OK"] * len(UNUSUAL_STRINGS)


def test_a_key_that_the_switch_renames_still_expires() -> None:
    expiry_microseconds = 100 * 10**6
    stored = Map({BASE64_PREFIX + "a": ("value", expiry_microseconds)})
    store = SimulatedStore(version=3, value=stored)
    assert store.send([(b"GET", BASE64_PREFIX_BYTES + b"a")]) == [b"value"]

    store.cluster.run(110)

    assert not store.server.replica.snapshot.value


def test_a_size_limit_in_a_pipeline_is_not_mistaken_for_the_encoding_of_version_3() -> None:
    limited = Dictionary().bounded(("COPY", "a", "b"), 5000)
    assert limited[-1].startswith(BASE64_PREFIX)

    assert not has_outdated_encoding(
        Dictionary(), pack_pipeline([limited, ("GET", "k")], reads=False)
    )


def test_the_switch_from_version_3_encodes_only_strings_with_the_base64_prefix() -> None:
    """Converting all strings could stall the servers, or take the state over its quota."""
    binary = Map({"\0": "a\0", "b": (escapes.text_of(b"\xff"), 5)})
    prefixed = Map(
        {
            BASE64_PREFIX + "a": (BASE64_PREFIX + "QUJD", 5),
            # The last item holds the key's version stamp.
            "tied": ("1", ATTACHED, BASE64_PREFIX + "a", ("st",)),
        }
    )

    assert Dictionary().upgraded_from(3, binary) is binary
    assert Dictionary().upgraded_from(3, prefixed) == Map(
        {
            text_of(BASE64_PREFIX_BYTES + b"a"): (
                value_from_bytes(BASE64_PREFIX_BYTES + b"QUJD"),
                5,
            ),
            "tied": ("1", ATTACHED, text_of(BASE64_PREFIX_BYTES + b"a"), ("st",)),
        }
    )


@pytest.mark.slow
def test_reading_a_value_in_the_old_escaped_encoding_costs_more() -> None:
    """Unescaping is so slow that a short transaction could stall all servers."""
    reads = pack_conditional_transaction([], [("STRLEN", "k")] * 31)

    for value, is_refused in (("é", False), (escapes.text_of(b"\xff"), True)):
        _, result = find_machine("dictionary").of_version(8).apply(Map(k=value * 100_000), reads)
        assert (result == PIPELINE_TOO_COSTLY) == is_refused


def test_the_cost_of_keys_does_not_depend_on_iteration_order() -> None:
    """Each process has another order, but all must refuse the same transactions."""

    def listing_cost(*names: str) -> int:
        keyspace = Dictionary().keyspace_of(Map(dict.fromkeys(names, "")))
        Dictionary().run_commands(keyspace, [("KEYS", "*")])
        return keyspace.total_cost

    assert listing_cost("plain", "é") - listing_cost("plain") == listing_cost("é") - listing_cost()


def test_an_upgrade_restores_keys_that_were_unreachable_in_version_4() -> None:
    longest = BASE64_PREFIX_BYTES.ljust(KEY_CHARACTERS_MAX, b"!")
    old = Map(
        {
            escapes.text_of(key): "old"
            for key in (BASE64_PREFIX_BYTES + b"/w==", BASE64_PREFIX_BYTES + b"again", longest)
        }
    )
    state = MACHINE_V4.upgraded(old).set(text_of(BASE64_PREFIX_BYTES + b"again"), "new")

    state = Dictionary().upgraded_from(4, state)

    read = (
        "MGET",
        *map(text_of, (BASE64_PREFIX_BYTES + b"/w==", BASE64_PREFIX_BYTES + b"again", longest)),
    )
    assert (Dictionary().apply(state, read)[1], len(state)) == (("old", "new", "old"), 3)
    assert size_of(state) == size_of(Map(dict(state)))
    # `refusal` returns a command's validation error.
    assert MACHINE_V4.refusal(read) is not None


def test_a_request_encoded_for_version_3_is_refused_after_the_version_switch() -> None:
    """The request would set a different key or value than its client sent."""
    rules = Rules(sessions_max=9, machine_version=CURRENT_RELEASE)
    # `since` is the link that last changed the charter, or the first that may hold an update.
    snapshot = Snapshot(value=Map(), charter=Charter(members=(), rules=rules, since=7))
    updates = tuple(
        Update(request_id=RequestID(key, 1), command=("SET", key, value), since=7)
        for key, value in [
            (BASE64_PREFIX + "/w==", ""),
            ("k", BASE64_PREFIX + "QUJD"),
            (text_of(BASE64_PREFIX_BYTES),) * 2,
        ]
    )

    effect: Any = apply_link(
        snapshot, 8, Updates(updates=updates), machine=find_machine("dictionary"), sessions_max=9
    )

    assert [outcome.result for _, outcome in effect.outcomes] == [
        VERSION_SWITCHED,
        VERSION_SWITCHED,
        True,
    ]


def test_keys_are_listed_and_watched_by_their_bytes() -> None:
    """A prefix may end in the middle of a character."""
    store = SimulatedStore()
    store.send([(b"SET", key, b"") for key in UNUSUAL_STRINGS])

    for prefix in {key[:end] for key in UNUSUAL_STRINGS for end in range(len(key) + 1)}:
        expected = [key for key in UNUSUAL_STRINGS if key.startswith(prefix)]
        assert store.send([(b"GETPREFIX", prefix)])[0][::2] == expected
        assert [
            key for key in UNUSUAL_STRINGS if is_watched(text_of(key), None, text_of(prefix))
        ] == expected
    assert store.send([(b"SCAN", b"0", b"MATCH", b"??")])[0][1] == ["é".encode(), b"\xff\0"]


@pytest.mark.parametrize("key", BINARY_STRINGS)
def test_a_lock_may_have_a_binary_name(key: bytes) -> None:
    """``#line`` is the wait queue, ``#bell/`` a wake-up key, and ``#readers/`` a read lock."""
    store = SimulatedStore()
    queue_key = key + b"#line"
    store.send([(b"ACQUIRE", key, queue_key, queue_key + b"/x:1", HELD_LOCK_VALUE, b"9000")])
    store.send([(b"ACQUIRE", key, queue_key, queue_key + b"/y:2", key, b"9000")])

    store.send([(b"RELEASE", key, queue_key, queue_key + b"/x:1", HELD_LOCK_VALUE)])

    assert store.values[key] == key
    assert (key + b"#bell/y", b"y:2") in store.changes
    store.send([(b"SET", key + b"#readers/r", HELD_LOCK_VALUE, b"EX", b"9"), (b"FLUSHDB",)])
    assert len(as_entries(store.server.replica.snapshot.value)) == 2
