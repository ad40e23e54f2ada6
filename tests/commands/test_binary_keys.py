"""Any bytes are a key or a value, in every version of the machine and across each switch."""

from json import loads
from typing import Any

import pytest
from immutables import Map
from tests.commands.test_every_way import WAYS
from tests.commands.ways import Store

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import RequestID, Snapshot, Update, Updates
from multipaxos.chain.messages import RELEASE
from multipaxos.instruments.simulation.workloads.redis.declared import BINARY, HELD, MARK
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Charter, Rules
from multipaxos.machines.declaring.syntax import KEY_CHARACTERS_MAX
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.allowances import TOO_MANY_TOGETHER
from multipaxos.machines.keyspace.entries import TIED, by_key
from multipaxos.machines.keyspace.quota import size_of
from multipaxos.machines.pipelines import pack_conditional
from multipaxos.machines.texts import PACKED, escapes, text_of, value_of
from multipaxos.machines.versions.conversions import SWITCHED
from multipaxos.runtime.node.change_log import is_watched

ODD = sorted({*BINARY, MARK, MARK + b"key", text_of(MARK + b"key").encode(), b"z"})
THIRD, FOURTH = Dictionary().of_version(3), Dictionary().of_version(4)


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.uncounted
def test_bytes_survive_a_switch(version: int, way: str) -> None:
    """Before it, the chain holds them as the servers of that version do."""
    store = Store(version=version)
    of_key, of_value = (escapes.text_of,) * 2 if version == 3 else (text_of, value_of)

    def check() -> None:
        *values, keys = WAYS[way](store, [*((b"GET", one) for one in ODD), (b"KEYS", b"*")])
        assert (values, sorted(keys)) == (ODD, ODD)
        assert WAYS[way](store, [(b"CAS", one, one, one) for one in ODD]) == [b"OK"] * len(ODD)

    WAYS[way](store, [(b"SET", one, one) for one in ODD])

    assert sorted(store.changes) == [(one, one) for one in ODD]
    assert store.server.replica.snapshot.value == Map({of_key(one): of_value(one) for one in ODD})
    check()
    store.cluster.cut_off = set()
    store.cluster.run_until(lambda: store.server.replica.machine.version == RELEASE)
    check()


def test_stale_reads_and_watched_keys_are_converted_too() -> None:
    """A client of 0.3.0 knows only escapes, so it gets them where a later one reads them alike."""
    store, key = Store(version=3), MARK + b"QUJD"
    store.send([(b"SET", key, MARK + b"hello")])
    script = (b"EVAL", b"return redis.call('strlen', KEYS[1])", b"1", key)

    (_, value), (_, keys) = store.send(
        [(b"MULTIPAXOS", b"STALE", *read) for read in ((b"GET", key), (b"KEYS", b"*"))]
    )

    assert (loads(value), loads(keys)) == (PACKED + "hello", [text_of(key)])
    assert store.send([(b"WATCH", key), (b"MULTI",), script, (b"EXEC",)])[-1] == [12]


def test_the_switch_from_version_3_packs_only_what_it_must() -> None:
    """So it neither stalls the servers nor takes a state over its quota."""
    binary = Map({"\0": "a\0", "b": (escapes.text_of(b"\xff"), 5)})
    marked = Map({PACKED + "a": (PACKED + "QUJD", 5), "tied": ("1", TIED, PACKED + "a", ("st",))})

    assert Dictionary().upgraded_from(3, binary) is binary
    assert Dictionary().upgraded_from(3, marked) == Map(
        {
            text_of(MARK + b"a"): (value_of(MARK + b"QUJD"), 5),
            "tied": ("1", TIED, text_of(MARK + b"a"), ("st",)),
        }
    )


@pytest.mark.slow
def test_a_value_that_stayed_escaped_counts_the_work_that_it_takes() -> None:
    """That is many times that of other text, so a short transaction could stall all servers."""
    reads = pack_conditional([], [("STRLEN", "k")] * 31)

    for value, is_refused in (("é", False), (escapes.text_of(b"\xff"), True)):
        _, result = find_machine("dictionary").of_version(8).apply(Map(k=value * 100_000), reads)
        assert (result == TOO_MANY_TOGETHER) == is_refused


def test_the_work_of_a_listing_does_not_depend_on_the_order_of_its_keys() -> None:
    """Each process has another order, but all must refuse the same transactions."""

    def spent(*names: str) -> int:
        keys = Dictionary().keyspace_of(Map(dict.fromkeys(names, "")))
        Dictionary().results_in(keys, [("KEYS", "*")])
        return keys.spent

    assert spent("plain", "é") - spent("plain") == spent("é") - spent()


def test_keys_that_version_4_left_out_of_reach_come_back() -> None:
    """Unless a client has set the same key again since. Even the longest can be named."""
    longest = MARK.ljust(KEY_CHARACTERS_MAX, b"!")
    old = Map({escapes.text_of(key): "old" for key in (MARK + b"/w==", MARK + b"again", longest)})
    state = FOURTH.upgraded(old).set(text_of(MARK + b"again"), "new")

    state = Dictionary().upgraded_from(4, state)

    read = ("MGET", *map(text_of, (MARK + b"/w==", MARK + b"again", longest)))
    assert (Dictionary().apply(state, read)[1], len(state)) == (("old", "new", "old"), 3)
    assert size_of(state) == size_of(Map(dict(state)))
    assert FOURTH.refusal(read) is not None


def test_a_request_for_version_3_that_comes_too_late_is_refused() -> None:
    """It would set another key or value than its client has sent."""
    rules = Rules(sessions_max=9, machine_version=RELEASE)
    snapshot = Snapshot(value=Map(), charter=Charter(members=(), rules=rules, since=7))
    updates = tuple(
        Update(request_id=RequestID(key, 1), command=("SET", key, value), since=7)
        for key, value in [(PACKED + "/w==", ""), ("k", PACKED + "QUJD"), (text_of(MARK),) * 2]
    )

    effect: Any = apply_link(
        snapshot, 8, Updates(updates=updates), machine=find_machine("dictionary"), sessions_max=9
    )

    assert [outcome.result for _, outcome in effect.outcomes] == [SWITCHED, SWITCHED, True]


def test_keys_are_listed_and_watched_by_their_bytes() -> None:
    """A prefix may end in the middle of a character."""
    store = Store()
    store.send([(b"SET", key, b"") for key in ODD])

    for prefix in {key[:end] for key in ODD for end in range(len(key) + 1)}:
        wanted = [key for key in ODD if key.startswith(prefix)]
        assert store.send([(b"GETPREFIX", prefix)])[0][::2] == wanted
        assert [key for key in ODD if is_watched(text_of(key), None, text_of(prefix))] == wanted
    assert store.send([(b"SCAN", b"0", b"MATCH", b"??")])[0][1] == ["é".encode(), b"\xff\0"]


@pytest.mark.parametrize("key", BINARY)
def test_a_lock_may_have_any_name(key: bytes) -> None:
    """It is handed over, its heir is told, and FLUSHDB leaves it to its readers."""
    store, line = Store(), key + b"#line"
    store.send([(b"ACQUIRE", key, line, line + b"/x:1", HELD, b"9000")])
    store.send([(b"ACQUIRE", key, line, line + b"/y:2", key, b"9000")])

    store.send([(b"RELEASE", key, line, line + b"/x:1", HELD)])

    assert store.values[key] == key
    assert (key + b"#bell/y", b"y:2") in store.changes
    store.send([(b"SET", key + b"#readers/r", HELD, b"EX", b"9"), (b"FLUSHDB",)])
    assert len(by_key(store.server.replica.snapshot.value)) == 2
