"""A command means one thing, by whatever way it comes. The declarations generate these tests."""

import time
from collections.abc import Iterator, Sequence
from itertools import cycle
from random import Random
from typing import Any, NamedTuple

import pytest
from immutables import Map
from tests.commands.ways import AT_ONCE, ONE_BY_ONE, Store, Way
from tests.servers.cluster import Cluster
from tests.servers.scripts import LocalThreads

from multipaxos.chain.ledger import apply_link
from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.instruments.simulation.workloads.redis.declared import (
    FILLINGS,
    FREE,
    HELD,
    KEYS,
    ON_STREAMS,
    Drawing,
    Words,
    fillings_for,
)
from multipaxos.machines.commands import waits
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution import pipelined, running
from multipaxos.machines.execution.arguments import in_database
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.databases import (
    DATABASES,
    stored_name,
    with_databases,
)
from multipaxos.machines.keyspace.entries import SECOND, TIED, by_key
from multipaxos.machines.keyspace.flat import flat
from multipaxos.machines.keyspace.pages import HIDDEN, OTHERS
from multipaxos.machines.keyspace.quota import (
    ENTRY_BYTES,
    MIB,
    ROUTINE_CHARACTERS,
    notable_in,
    size_of,
    sized_state_of,
)
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts import text_of
from multipaxos.runtime.node import contact
from multipaxos.runtime.scripting import settlement

SERVED = {name: one for name, one in COMMANDS.items() if name not in TABLE}
WAYS = ONE_BY_ONE | AT_ONCE
THROUGH_A_PROXY = ("pipeline", "transaction", "beside a script")
ROOM = 1200
"""The bytes that the quota leaves for the drawn keys."""
BALLAST: Words = (b"SET", b"~", b"x" * (MIB - ROOM - ENTRY_BYTES - 1))
PAUSE_SECONDS = 0.7
DATABASES_IN_TURN = (b"0", b"1", b"0", b"1", b"15")
"""The databases of the groups of commands."""
SETTINGS: list[list[Words]] = [
    [(b"SET", b"a", FREE), (b"LOCK", b"a", b"q", b"q/x:1", HELD, b"9000")],
    [
        (b"SET", b"a", HELD, b"PX", b"5000"),
        (b"LOCK", b"a", b"q", b"q/y:2", b"1", b"9000"),
        (b"UNLOCK", b"a", b"q", b"q/x:1", HELD, FREE),
    ],
    [
        (b"ACQUIRE", b"a", b"q", b"q/x:1", HELD, b"5000"),
        (b"ACQUIRE", b"a", b"q", b"q/y:2", b"1", b"9000"),
        (b"RELEASE", b"a", b"q", b"q/x:1", HELD),
        (b"CLAIM", b"b", b"a", HELD, b"3000"),
    ],
    [
        (b"SET", b"b", b"1", b"PX", b"3000"),
        (b"SET", b"a#readers/r", HELD),
        (b"TIE", b"a#readers/r", b"b", HELD),
    ],
]
"""Locks and ties that random commands would seldom make."""


class Seen(NamedTuple):
    """What a group of commands led to."""

    replies: list[Any]
    entries: Any
    size: int
    changes: list[tuple[bytes, bytes | None]]
    before: dict[bytes, bytes]


@pytest.fixture(autouse=True)
def _instant_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a script take no time, so that all ways happen at the same times."""
    monkeypatch.setattr(Cluster, "hop_seconds", 0)
    # A link within a pause would round the chain's time differently.
    monkeypatch.setattr("multipaxos.proxy.requests.RELEASE_SECONDS", 0)
    monkeypatch.setattr(waits, "SEEN_MILLISECONDS", 0)  # A consumer is seen even if it waits.


def started(monkeypatch: pytest.MonkeyPatch, day: int) -> Store:
    """Return a nearly full store, whose time of day begins at *day* and follows its clock."""
    store = Store(value_bytes_max=2 * MIB)
    began, seconds = store.cluster.reactor.seconds(), store.cluster.reactor.seconds

    def time_ns() -> int:
        return int(day + round(1000 * (seconds() - began - store.seconds_ago))) * 10**6

    monkeypatch.setattr(time, "time_ns", time_ns)
    store.send([BALLAST])
    return store


def pause(store: Store) -> None:
    """Let some time pass, and end that with a link, which puts back the ballast if it has room."""
    store.cluster.run(PAUSE_SECONDS)
    has_room = store.server.replica.snapshot.tally().bytes <= ROOM
    store.send([(b"SELECT", b"0"), BALLAST if has_room else (b"DEL", b"~~")])


def play(store: Store, way: Way, commands: Sequence[Words], database: bytes) -> Seen:
    """Let some time pass, and send *commands* in this *way*."""
    pause(store)
    store.send([(b"SELECT", database)])
    if way is WAYS["embedded"] and database != b"0":
        way = WAYS["alone"]  # An embedded server's program has only database 0.
    before, store.changes = store.values, []
    replies = way(store, commands)
    value = store.server.replica.snapshot.value
    assert store.server.replica.snapshot.tally() == sized_state_of(value)
    return Seen(replies, value, size_of(value), store.changes[:], before)


def drawn(seed: int, drawing: Drawing) -> Iterator[list[Words]]:
    """Yield groups of commands. Over a few seeds, each command has its turn."""
    rng, names = drawing.rng, list(SERVED)
    for name in names[seed % 4 :: 4] * 2:
        drawing.now += round(1000 * PAUSE_SECONDS)
        group = [*(fillings_for(name) or rng.choice([*SETTINGS, [], []])), drawing.command(name)]
        group += [drawing.command() for _ in range(rng.randrange(5))]
        # As in Redis, a wrong number of arguments aborts a transaction.
        yield [one for one in group if not has_wrong_number(one)] or [(b"DBSIZE",)]


def has_wrong_number(command: Words) -> bool:
    """Tell whether *command* has too many arguments, or too few."""
    fault = Dictionary().refusal(tuple(map(text_of, command))) or ""
    return fault.startswith(("ERR wrong number", "ERR unknown"))


def is_over_quota(reply: Any) -> bool:
    """Tell whether *reply* is that error."""
    return isinstance(reply, str) and reply.startswith("OOM")


def within_the_quota(store: Store, groups: Iterator[list[Words]]) -> Iterator[list[Words]]:
    """Yield *groups*, each cut before a command that exceeds the quota, or else after it."""
    for group, database in zip(groups, cycle(DATABASES_IN_TURN)):
        pause(store)
        store.send([(b"SELECT", database)])
        for place, command in enumerate(group):
            if is_over_quota(store.send([command])[0]):
                group = group[: place or 1]  # noqa: PLW2901
                break
        yield group


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize("seed", range(4))
def test_all_ways_give_the_same(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The same replies, entries, size and notifications; and so does a replay of the links."""
    drawing = Drawing(Random(seed), SERVED)
    day = drawing.now
    groups = [*within_the_quota(started(monkeypatch, day), drawn(seed, drawing))]
    store = started(monkeypatch, day)
    expected = [play(store, WAYS["alone"], *each) for each in zip(groups, cycle(DATABASES_IN_TURN))]
    assert replayed(store) == store.server.replica.snapshot

    direct = [(name, False) for name in WAYS if name != "alone"]
    for name, has_proxy in (*direct, *((name, True) for name in THROUGH_A_PROXY)):
        store = started(monkeypatch, day)
        if has_proxy:
            store.use_proxy()
        for group, alone, database in zip(groups, expected, cycle(DATABASES_IN_TURN)):
            # The reserve judges a request as a whole, so it may refuse what it grants in parts.
            needs_parts = name in AT_ONCE and alone.size > MIB and len(group) > 1
            found = play(store, WAYS["alone" if needs_parts else name], group, database)
            assert found[:3] == alone[:3], (name, has_proxy, group)
            if name in ONE_BY_ONE or needs_parts:
                assert found.changes == alone.changes, (name, group)
            else:
                assert sorted(found.changes, key=str) == at_once(alone), (name, group)
        assert replayed(store) == store.server.replica.snapshot, name


def at_once(seen: Seen) -> list[tuple[bytes, bytes | None]]:
    """Return what watchers get of commands that run as one: the last values, and every bell."""
    bells = [change for change in seen.changes if b"#bell/" in change[0]]
    last = dict(change for change in seen.changes if change not in bells).items()
    return sorted([*bells, *(one for one in last if seen.before.get(one[0]) != one[1])], key=str)


def replayed(store: Store) -> Any:
    """Return the snapshot that the links of *store* lead to, as after a restart."""
    (first, snapshot), machine = store.began, store.server.machine
    for number, link in enumerate(store.links, first):
        snapshot = apply_link(snapshot, number, link, machine=machine, sessions_max=1).snapshot
    return snapshot


# ---------------------------------------------------------------------------------- a refused unit

TOO_MUCH: dict[str, list[Words]] = {
    "OOM": [(b"MSET", b"~", BALLAST[-1], b"new", b"x" * 2 * ROOM)],
    "REFUSED too large": [(b"SET", b"new", b"x" * 3_000_000)],
    "REFUSED too costly": [
        (b"APPEND", b"~", b"x"),
        (b"RENAME", b"~", b"z"),
        (b"RENAME", b"z", b"~"),
    ]
    * 3,
}


@pytest.mark.parametrize("way", AT_ONCE)
@pytest.mark.parametrize("cause", TOO_MUCH)
def test_a_refused_unit_leaves_nothing(
    way: str, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever its other commands did before the one that was too much."""
    drawing = Drawing(Random(cause), {name: one for name, one in SERVED.items() if not one.clears})
    store = started(monkeypatch, drawing.now)
    for limited in (running, pipelined, settlement) if "costly" in cause else ():
        monkeypatch.setattr(limited, "WORK_MAX", MIB)
        monkeypatch.setattr(running, "BRIEF_WORK", MIB // 2)

    for _ in range(3):
        group = [(b"INCR", b"n"), *(drawing.command() for _ in range(4)), *TOO_MUCH[cause]]
        store.send(SETTINGS[1])
        before, store.changes = store.server.replica.snapshot.value, []

        replies = WAYS[way](store, [one for one in group if not has_wrong_number(one)])

        assert replies[0].startswith((cause.split(maxsplit=1)[0], "EXECABORT")), group
        assert (store.server.replica.snapshot.value, store.changes) == (before, [])


def test_a_script_that_makes_too_large_a_value_leaves_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Even if it catches the error."""
    store = started(monkeypatch, 0)
    script = b"redis.call('incr', 'n') return redis.pcall('set', 'new', ('x'):rep(3e6))"

    reply, count = store.send([(b"EVAL", script, b"0"), (b"GET", b"n")])

    assert (reply.split()[0], count) == ("REFUSED", None)


# ------------------------------------------------------------------------- a script that takes time

TIMELESS = {name: one for name, one in SERVED.items() if "seconds" not in one.usage}
MOVING = b"""
local left = redis.call('pttl', KEYS[1])
if left > 0 then redis.call('set', KEYS[2], 'moved', 'px', left) end
"""
"""Gives a key the time to live of another, or its own."""


@pytest.mark.slow
@pytest.mark.uncounted
def test_a_slow_script_prolongs_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Unless it asks for a new time to live, each end after it was an end before it."""
    monkeypatch.setattr(Cluster, "hop_seconds", 0.05)
    drawing, store = Drawing(Random(1), TIMELESS), Store()

    def ends() -> set[int]:
        entries = flat(by_key(store.server.replica.snapshot.value)).values()
        return {
            one[1] for one in entries if isinstance(one, tuple) and one[1] not in (HIDDEN, TIED)
        }

    for name in [*TIMELESS] * 3:
        store.send([(b"SET", key, b"1", b"EX", b"900") for key in drawing.rng.sample(KEYS, 4)])
        before, commands = ends(), [drawing.command(name), drawing.command()]

        WAYS["script"](store, commands)
        store.send([(b"EVAL", MOVING, b"2", *drawing.rng.choices(KEYS, k=2))])

        # A time to live is rounded to milliseconds.
        assert all(any(abs(new - old) <= 500 for old in before) for new in ends()), commands


@pytest.mark.uncounted
@pytest.mark.parametrize("uid", ["master", "follower"])
@pytest.mark.parametrize("seconds", [0.004, 0.05, 0.5])
def test_nobody_sees_a_shorter_time_to_live_before_a_script_has_acted_on_it(
    uid: str, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However many *seconds* it takes. Only its last milliseconds and its request's way remain."""
    monkeypatch.setattr(Cluster, "hop_seconds", 0.001)
    monkeypatch.setattr(LocalThreads, "slow_seconds", seconds)
    cluster = Cluster()
    runner, observer = (
        cluster.connect(cluster.master if uid == "master" else cluster.followers[0]),
        cluster.connect(cluster.master),
    )
    observer.ask("SET", "lease", "me", "EX", 900)
    script = "redis.call('set', KEYS[2], 1) return redis.call('pttl', KEYS[1]) -- slow"

    runner.send(["EVAL", script, 2, "lease", "done"])
    seen = []
    while not runner.read():
        cluster.run(0.005)
        seen.append(observer.ask_all(["MULTI"], ["PTTL", "lease"], ["GET", "done"], ["EXEC"])[-1])

    (read,) = runner.read()
    assert all(read <= left + 15 for left, done in seen if not done)
    assert all(read >= left for left, done in seen if done)


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize(
    "name", [name for name, one in SERVED.items() if one.tells_time and name not in ON_STREAMS]
)
@pytest.mark.parametrize("also", ["", "redis.call('incr', 'n')"])
def test_a_script_reads_no_stale_time(
    name: str, also: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not even at a follower whose own time stops at an expiry that it has missed."""
    monkeypatch.setattr(contact, "PATIENCE_POLLS", 100)  # It would refuse once it feels cut off.
    monkeypatch.setattr(Cluster, "hop_seconds", 0.001)
    cluster = Cluster()
    monkeypatch.setattr(time, "time_ns", lambda: 10**18 + int(cluster.reactor.seconds() * 10**9))
    late, master = cluster.connect(cluster.followers[0]), cluster.connect(cluster.master)
    master.ask_all(["SET", "k", 1, "EX", 900], ["SET", "other", 1, "PX", 100])
    late.ask("GET", "k")
    cluster.cut_off = {cluster.followers[0]}
    cluster.run(5)
    earlier, cluster.cut_off = master.ask(name, "k"), set()

    later = late.eval(f"{also} return redis.call('{name}', 'k')")

    if isinstance(later, list):
        (later,), (earlier,) = later, earlier
    assert later <= earlier + (1000 if name.startswith(("P", "MP")) else 1)


# ------------------------------------------------------------------------------ what is declared

LONG = "é" * 20_000
STATES = [
    Map({"a": "1", "b": ("1", 9 * SECOND), "c": ("1", TIED, "b"), "q": ("gone", 1)}),
    Map({"a": (HELD.decode(), 9 * SECOND), "q": "y:2 ", "q/y:2": ("waiting1", 9 * SECOND)}),
    Map({"a": FREE.decode(), "b": ("text", TIED, ("stamp",)), "c": ("1", 9 * SECOND, 10**12)}),
    Map({"a": LONG, "b": (LONG, 9 * SECOND), "c": LONG} | {str(n): "" for n in range(500)}),
    Dictionary().apply_all(Map(), [tuple(map(text_of, one)) for one in FILLINGS])[0],
]


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize("name", SERVED)
def test_a_command_does_what_is_declared(name: str) -> None:
    """It changes only its keys, and none if it reads or fails. Its record and fields are true."""
    declared, drawing = SERVED[name], Drawing(Random(name), SERVED)
    machine, later = Dictionary().at(SECOND), Dictionary().at(3 * SECOND)

    for state, size, tally in [(one, size_of(one), sized_state_of(one)) for one in STATES] * 16:
        command = machine.dated(tuple(map(text_of, drawing.command(name))), drawing.now)
        keys = machine.keyspace_of(state, tally)

        result = running.run(machine, keys, command)

        after = machine.state_after(state, keys)
        new = flat(after)
        changed = {key for key in {*state, *new} - {OTHERS} if state.get(key) != new.get(key)}
        assert declared.clears or changed <= {*machine.keys(command)}, command
        assert not (changed and (declared.reads or isinstance(result, Failure))), command
        assert keys.notable == notable_in(after), command
        assert size + keys.growth == (size if after is state else size_of(after)), command
        for key in changed if keys.new_era is None else ():
            old, entry = state.get(key, ""), new.get(key)
            if isinstance(old, tuple) and isinstance(entry, tuple) and old[1:] == entry[1:]:
                old, entry = old[0], entry[0]
            assert type(old) is type(entry) is str, command
            assert len(old) <= ROUTINE_CHARACTERS, command
        # A lock's line is copied, but only the library writes it: a few bytes for each waiter.
        has_line = "linekey" in declared.syntax.needed
        assert keys.spent - keys.charged < len(LONG) or has_line or not declared.is_light, command
        assert declared.tells_time or not declared.reads or result == later.apply(state, command)[1]


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize("name", [name for name, one in SERVED.items() if not one.crosses])
def test_a_command_does_the_same_in_every_database(name: str) -> None:
    """It names the same keys there. Only FLUSHALL changes another database."""
    drawing, machine = Drawing(Random(name), SERVED), Dictionary().at(SECOND)

    for state in STATES * 3:
        command = machine.dated(tuple(map(text_of, drawing.command(name))), drawing.now)
        if machine.refusal(command) is not None:
            continue
        number, (expected, result) = (
            drawing.rng.choice(DATABASES[1:]),
            machine.apply(state, command),
        )
        both, there = (
            with_databases(state, {number: state}),
            in_database(machine, command, number),
        )
        other = expected if name == "FLUSHALL" else state

        assert machine.apply(both, there) == (with_databases(other, {number: expected}), result)
        assert machine.apply(both, command) == (with_databases(expected, {number: other}), result)
        names = tuple(stored_name(number, key) for key in machine.keys(command))
        assert machine.keys(there) == (machine.keys_of_all([there]) or ()) == names


def test_a_read_that_outlasts_the_lease_is_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lone master has a new lease at once, but must not begin the read again under each."""
    cluster, apply, reads = Cluster(uids="A"), Register.apply, []

    def slowly(machine: Register, state: Any, command: Command) -> Any:
        reads.append(command)
        assert len(reads) <= 3, "it is computed again and again"
        cluster.reactor.rightNow += 60
        return apply(machine, state, command)

    monkeypatch.setattr(Register, "apply", slowly)

    assert cluster.connect().ask("STRLEN", "k") == 0
