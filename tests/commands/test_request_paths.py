"""
A Redis command has the same effect on every request path.

A path is how the command reaches the server: alone, in a pipeline, a transaction or a script,
through the proxy, or from a program that embeds the server. The commands are generated at random
from their declarations, which are checked too.
"""

import time
from collections.abc import Iterator, Sequence
from itertools import cycle
from random import Random
from typing import Any, NamedTuple

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.request_paths import (
    ATOMIC_PATHS,
    NON_ATOMIC_PATHS,
    RequestPath,
    SimulatedStore,
)
from harness.virtual.scripts import InlineScriptThreads
from harness.workloads.locks import LOCK_SETUPS

from multipaxos.chain.ledger import apply_link
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    FREE_LOCK_VALUE,
    HELD_LOCK_VALUE,
    KEYS,
    SETUP_COMMANDS,
    STREAM_COMMANDS,
    RawCommand,
    RedisCommandGenerator,
    setup_commands_for,
)
from multipaxos.machines.commands import waits
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution import pipelined, running
from multipaxos.machines.execution.arguments import bind_to_database
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.databases import (
    DATABASES,
    qualify_key,
    with_databases,
)
from multipaxos.machines.keyspace.entries import ATTACHED, SECOND, as_entries
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.machines.keyspace.pages import HIDDEN_ENTRY_EXPIRY, OTHER_DATABASES_KEY
from multipaxos.machines.keyspace.quota import (
    ENTRY_BYTES,
    MIB,
    SHORT_VALUE_CHARACTERS_MAX,
    build_key_index,
    measure_state,
    size_of,
)
from multipaxos.machines.maps import Map
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts import text_of
from multipaxos.runtime.node.health import connectivity
from multipaxos.runtime.scripting import effects

MACHINE_COMMANDS = {
    name: declaration for name, declaration in COMMANDS.items() if name not in COMMAND_TABLE
}
"""The commands that the state machine executes. COMMAND_TABLE has those of the Redis front end."""
REQUEST_PATHS = NON_ATOMIC_PATHS | ATOMIC_PATHS
PROXIED_PATHS = ("pipeline", "transaction", "beside a script")
FREE_BYTES = 1200
"""The bytes that the quota leaves for the generated keys."""
FILL_QUOTA: RawCommand = (b"SET", b"~", b"x" * (MIB - FREE_BYTES - ENTRY_BYTES - 1))
PAUSE_SECONDS = 0.7
DATABASE_CYCLE = (b"0", b"1", b"0", b"1", b"15")
"""Successive groups of commands run in these databases."""


class GroupOutcome(NamedTuple):
    """What a group of commands led to."""

    replies: list[Any]
    entries: Any
    size: int
    changes: list[tuple[bytes, bytes | None]]
    values_before: dict[bytes, bytes]


@pytest.fixture(autouse=True)
def _instant_scripts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make scripts take no time, so that commands run at the same times on all paths."""
    monkeypatch.setattr(Cluster, "hop_seconds", 0)
    # A link within a pause would round the chain's time differently.
    monkeypatch.setattr("multipaxos.proxy.requests.FREE_RESULT_DELAY_SECONDS", 0)
    # Update a stream consumer's seen time even while it is blocked.
    monkeypatch.setattr(waits, "SEEN_TIME_INTERVAL_MS", 0)


def start_nearly_full_store(monkeypatch: pytest.MonkeyPatch, start_time_ms: int) -> SimulatedStore:
    """Return a nearly full store whose simulated time of day begins at *start_time_ms*."""
    store = SimulatedStore(value_bytes_max=2 * MIB)
    started_at = store.cluster.reactor.seconds()
    seconds = store.cluster.reactor.seconds

    def time_ns() -> int:
        elapsed_ms = round(1000 * (seconds() - started_at - store.clock_set_back_seconds))
        return int(start_time_ms + elapsed_ms) * 10**6

    monkeypatch.setattr(time, "time_ns", time_ns)
    store.send([FILL_QUOTA])
    return store


def advance_and_refill(store: SimulatedStore) -> None:
    """Let time pass, then write a link. The link restores the filler key if that fits."""
    store.cluster.run(PAUSE_SECONDS)
    has_free_space = store.server.replica.snapshot.tally().bytes <= FREE_BYTES
    store.send([(b"SELECT", b"0"), FILL_QUOTA if has_free_space else (b"DEL", b"~~")])


def run_group(
    store: SimulatedStore, send: RequestPath, commands: Sequence[RawCommand], database: bytes
) -> GroupOutcome:
    """Let time pass, then send *commands* to *database* on the path *send*."""
    advance_and_refill(store)
    store.send([(b"SELECT", database)])
    if send is REQUEST_PATHS["embedded"] and database != b"0":
        send = REQUEST_PATHS["alone"]  # An embedded server's program has only database 0.
    before, store.changes = store.values, []
    replies = send(store, commands)
    value = store.server.replica.snapshot.value
    assert store.server.replica.snapshot.tally() == measure_state(value)
    return GroupOutcome(replies, value, size_of(value), store.changes[:], before)


def generate_groups(seed: int, generator: RedisCommandGenerator) -> Iterator[list[RawCommand]]:
    """Yield groups of commands. Four consecutive seeds cover every command."""
    rng = generator.rng
    names = list(MACHINE_COMMANDS)
    for name in names[seed % 4 :: 4] * 2:
        generator.now += round(1000 * PAUSE_SECONDS)
        group = [
            *(setup_commands_for(name) or rng.choice([*LOCK_SETUPS, [], []])),
            generator.command(name),
        ]
        group += [generator.command() for _ in range(rng.randrange(5))]
        # As in Redis, a wrong number of arguments aborts a transaction.
        yield [command for command in group if not has_wrong_arity(command)] or [(b"DBSIZE",)]


def has_wrong_arity(command: RawCommand) -> bool:
    refusal = Dictionary().refusal(tuple(map(text_of, command))) or ""
    return refusal.startswith(("ERR wrong number", "ERR unknown"))


def is_over_quota(reply: Any) -> bool:
    return isinstance(reply, str) and reply.startswith("OOM")


def truncate_at_quota(
    store: SimulatedStore, groups: Iterator[list[RawCommand]]
) -> Iterator[list[RawCommand]]:
    """Yield *groups*, each cut before its first command over the quota, but never empty."""
    for group, database in zip(groups, cycle(DATABASE_CYCLE)):
        advance_and_refill(store)
        store.send([(b"SELECT", database)])
        for index, command in enumerate(group):
            if is_over_quota(store.send([command])[0]):
                group = group[: index or 1]  # noqa: PLW2901
                break
        yield group


@pytest.mark.sampled(every=4)
@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(4))
def test_all_request_paths_give_the_same_replies_state_and_changes(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    generator = RedisCommandGenerator(Random(seed), MACHINE_COMMANDS)
    start_time_ms = generator.now
    groups = [
        *truncate_at_quota(
            start_nearly_full_store(monkeypatch, start_time_ms), generate_groups(seed, generator)
        )
    ]
    store = start_nearly_full_store(monkeypatch, start_time_ms)
    expected = [
        run_group(store, REQUEST_PATHS["alone"], *group_and_database)
        for group_and_database in zip(groups, cycle(DATABASE_CYCLE))
    ]
    assert replay_links(store) == store.server.replica.snapshot

    direct = [(name, False) for name in REQUEST_PATHS if name != "alone"]
    for name, has_proxy in (*direct, *((name, True) for name in PROXIED_PATHS)):
        store = start_nearly_full_store(monkeypatch, start_time_ms)
        if has_proxy:
            store.use_proxy()
        for group, baseline, database in zip(groups, expected, cycle(DATABASE_CYCLE)):
            # Over the quota, an atomic request may be refused although each command would pass.
            must_split = name in ATOMIC_PATHS and baseline.size > MIB and len(group) > 1
            actual = run_group(
                store, REQUEST_PATHS["alone" if must_split else name], group, database
            )
            assert actual[:3] == baseline[:3], (name, has_proxy, group)
            if name in NON_ATOMIC_PATHS or must_split:
                assert actual.changes == baseline.changes, (name, group)
            else:
                changes = sorted(actual.changes, key=str)
                assert changes == expected_atomic_changes(baseline), (name, group)
        assert replay_links(store) == store.server.replica.snapshot, name


def expected_atomic_changes(outcome: GroupOutcome) -> list[tuple[bytes, bytes | None]]:
    """Return what watchers see of an atomic group: final values, and all wake-ups for locks."""
    wakeups = [change for change in outcome.changes if b"#bell/" in change[0]]
    last_values = dict(change for change in outcome.changes if change not in wakeups).items()
    changed = [
        (key, value) for key, value in last_values if outcome.values_before.get(key) != value
    ]
    return sorted([*wakeups, *changed], key=str)


def replay_links(store: SimulatedStore) -> Any:
    """Return the snapshot that the links of *store* lead to, as after a restart."""
    (first, snapshot), machine = store.initial_checkpoint, store.server.machine
    for number, link in enumerate(store.links, first):
        snapshot = apply_link(snapshot, number, link, machine=machine, sessions_max=1).snapshot
    return snapshot


# ------------------------------------------------------------------ a refused transaction or script

OVER_LIMIT_COMMANDS: dict[str, list[RawCommand]] = {
    "OOM": [(b"MSET", b"~", FILL_QUOTA[-1], b"new", b"x" * 2 * FREE_BYTES)],
    "REFUSED too large": [(b"SET", b"new", b"x" * 3_000_000)],
    "REFUSED too costly": [
        (b"APPEND", b"~", b"x"),
        (b"RENAME", b"~", b"z"),
        (b"RENAME", b"z", b"~"),
    ]
    * 3,
}


@pytest.mark.parametrize("path", ATOMIC_PATHS)
@pytest.mark.parametrize("cause", OVER_LIMIT_COMMANDS)
def test_a_refused_transaction_or_script_changes_nothing(
    path: str, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    generator = RedisCommandGenerator(
        Random(cause),
        {
            name: declaration
            for name, declaration in MACHINE_COMMANDS.items()
            if not declaration.flushes
        },
    )
    store = start_nearly_full_store(monkeypatch, generator.now)
    for module in (running, pipelined, effects) if "costly" in cause else ():
        monkeypatch.setattr(module, "REQUEST_COST_MAX", MIB)
        monkeypatch.setattr(running, "QUICK_COST_MAX", MIB // 2)

    for _ in range(3):
        group = [
            (b"INCR", b"n"),
            *(generator.command() for _ in range(4)),
            *OVER_LIMIT_COMMANDS[cause],
        ]
        store.send(LOCK_SETUPS[1])
        before, store.changes = store.server.replica.snapshot.value, []

        commands = [command for command in group if not has_wrong_arity(command)]
        replies = REQUEST_PATHS[path](store, commands)

        assert replies[0].startswith((cause.split(maxsplit=1)[0], "EXECABORT")), group
        assert (store.server.replica.snapshot.value, store.changes) == (before, [])


def test_a_script_that_builds_an_oversized_value_changes_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = start_nearly_full_store(monkeypatch, 0)
    script = b"redis.call('incr', 'n') return redis.pcall('set', 'new', ('x'):rep(3e6))"

    reply, count = store.send([(b"EVAL", script, b"0"), (b"GET", b"n")])

    assert (reply.split()[0], count) == ("REFUSED", None)


# ------------------------------------------------------------------------- a script that takes time

COMMANDS_WITHOUT_TTL = {
    name: declaration
    for name, declaration in MACHINE_COMMANDS.items()
    if "seconds" not in declaration.usage
}
COPY_TTL_SCRIPT = b"""
local left = redis.call('pttl', KEYS[1])
if left > 0 then redis.call('set', KEYS[2], 'moved', 'px', left) end
"""
"""Sets the second key with the remaining TTL of the first. The two may be the same key."""


@pytest.mark.slow
@pytest.mark.no_coverage
def test_a_slow_script_extends_no_ttl(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Cluster, "hop_seconds", 0.05)
    generator = RedisCommandGenerator(Random(1), COMMANDS_WITHOUT_TTL)
    store = SimulatedStore()

    def expiry_times() -> set[int]:
        entries = flatten_databases(as_entries(store.server.replica.snapshot.value)).values()
        return {
            entry[1]
            for entry in entries
            if isinstance(entry, tuple) and entry[1] not in (HIDDEN_ENTRY_EXPIRY, ATTACHED)
        }

    for name in [*COMMANDS_WITHOUT_TTL] * 3:
        store.send([(b"SET", key, b"1", b"EX", b"900") for key in generator.rng.sample(KEYS, 4)])
        before = expiry_times()
        commands = [generator.command(name), generator.command()]

        REQUEST_PATHS["script"](store, commands)
        store.send([(b"EVAL", COPY_TTL_SCRIPT, b"2", *generator.rng.choices(KEYS, k=2))])

        # A time to live is rounded to milliseconds.
        assert all(any(abs(new - old) <= 500 for old in before) for new in expiry_times()), commands


@pytest.mark.no_coverage
@pytest.mark.parametrize("uid", ["master", "follower"])
@pytest.mark.parametrize("seconds", [0.004, 0.05, 0.5])
def test_a_ttl_read_by_a_slow_script_is_linearizable(
    uid: str, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tolerance covers only the script's last milliseconds and its request's network delay."""
    monkeypatch.setattr(Cluster, "hop_seconds", 0.001)
    monkeypatch.setattr(InlineScriptThreads, "slow_seconds", seconds)
    cluster = Cluster()
    runner = cluster.connect(cluster.master if uid == "master" else cluster.followers[0])
    observer = cluster.connect(cluster.master)
    observer.ask("SET", "lease", "me", "EX", 900)
    # The Lua comment makes the harness delay the script by slow_seconds.
    script = "redis.call('set', KEYS[2], 1) return redis.call('pttl', KEYS[1]) -- slow"

    runner.send(["EVAL", script, 2, "lease", "done"])
    observations = []
    while not runner.read():
        cluster.run(0.005)
        observations.append(
            observer.ask_all(["MULTI"], ["PTTL", "lease"], ["GET", "done"], ["EXEC"])[-1]
        )

    (script_ttl_ms,) = runner.read()
    assert all(script_ttl_ms <= ttl_ms + 15 for ttl_ms, done in observations if not done)
    assert all(script_ttl_ms >= ttl_ms for ttl_ms, done in observations if done)


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "name",
    [
        name
        for name, declaration in MACHINE_COMMANDS.items()
        if declaration.depends_on_time and name not in STREAM_COMMANDS
    ],
)
@pytest.mark.parametrize("script_prefix", ["", "redis.call('incr', 'n')"])
def test_a_script_reads_no_stale_time(
    name: str, script_prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A follower's chain time stops at an expiry whose link it has missed."""
    # The follower would refuse requests once it notices the partition.
    monkeypatch.setattr(connectivity, "TIMEOUT_POLLS", 100)
    monkeypatch.setattr(Cluster, "hop_seconds", 0.001)
    cluster = Cluster()
    monkeypatch.setattr(time, "time_ns", lambda: 10**18 + int(cluster.reactor.seconds() * 10**9))
    lagging = cluster.connect(cluster.followers[0])
    master = cluster.connect(cluster.master)
    master.ask_all(["SET", "k", 1, "EX", 900], ["SET", "other", 1, "PX", 100])
    lagging.ask("GET", "k")
    cluster.cut_off = {cluster.followers[0]}
    cluster.run(5)
    earlier = master.ask(name, "k")
    cluster.cut_off = set()

    later = lagging.eval(f"{script_prefix} return redis.call('{name}', 'k')")

    if isinstance(later, list):
        (later,), (earlier,) = later, earlier
    assert later <= earlier + (1000 if name.startswith(("P", "MP")) else 1)


# ------------------------------------------------------------------------------ what is declared

LONG_VALUE = "é" * 20_000
STATES = [
    Map({"a": "1", "b": ("1", 9 * SECOND), "c": ("1", ATTACHED, "b"), "q": ("gone", 1)}),
    Map(
        {
            "a": (HELD_LOCK_VALUE.decode(), 9 * SECOND),
            "q": "y:2 ",
            "q/y:2": ("waiting1", 9 * SECOND),
        }
    ),
    Map(
        {
            "a": FREE_LOCK_VALUE.decode(),
            "b": ("text", ATTACHED, ("stamp",)),
            "c": ("1", 9 * SECOND, 10**12),
        }
    ),
    Map(
        {"a": LONG_VALUE, "b": (LONG_VALUE, 9 * SECOND), "c": LONG_VALUE}
        | {str(n): "" for n in range(500)}
    ),
    Dictionary().apply_all(Map(), [tuple(map(text_of, command)) for command in SETUP_COMMANDS])[0],
]


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("name", MACHINE_COMMANDS)
def test_a_command_does_what_is_declared(name: str) -> None:
    declaration = MACHINE_COMMANDS[name]
    generator = RedisCommandGenerator(Random(name), MACHINE_COMMANDS)
    machine = Dictionary().at(SECOND)
    later = Dictionary().at(3 * SECOND)

    samples = [(sample, size_of(sample), measure_state(sample)) for sample in STATES]
    for state, size, sized_state in samples * 16:
        command = machine.dated(tuple(map(text_of, generator.command(name))), generator.now)
        keyspace = machine.keyspace_of(state, sized_state)

        result = running.run_request(machine, keyspace, command)

        after = machine.state_after(state, keyspace)
        new = flatten_databases(after)
        changed = {
            key for key in {*state, *new} - {OTHER_DATABASES_KEY} if state.get(key) != new.get(key)
        }
        assert declaration.flushes or changed <= {*machine.keys(command)}, command
        assert not (changed and (declaration.is_read or isinstance(result, Failure))), command
        assert keyspace.key_index == build_key_index(after), command
        assert size + keyspace.growth_bytes == (size if after is state else size_of(after)), command
        # Without a new change marker, a write may only replace short strings and keep expiries.
        for key in changed if keyspace.new_change_marker is None else ():
            old = state.get(key, "")
            entry = new.get(key)
            if isinstance(old, tuple) and isinstance(entry, tuple) and old[1:] == entry[1:]:
                old, entry = old[0], entry[0]
            assert type(old) is type(entry) is str, command
            assert len(old) <= SHORT_VALUE_CHARACTERS_MAX, command
        # A lock's wait queue is copied, but only our client writes it: a few bytes per waiter.
        uses_wait_queue = "linekey" in declaration.syntax.required
        assert (
            keyspace.total_cost - keyspace.command_cost < len(LONG_VALUE)
            or uses_wait_queue
            or not declaration.is_cheap
        ), command
        assert (
            declaration.depends_on_time
            or not declaration.is_read
            or result == later.apply(state, command)[1]
        )


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "name",
    [name for name, declaration in MACHINE_COMMANDS.items() if not declaration.crosses_databases],
)
def test_a_command_does_the_same_in_every_database(name: str) -> None:
    generator = RedisCommandGenerator(Random(name), MACHINE_COMMANDS)
    machine = Dictionary().at(SECOND)

    for state in STATES * 3:
        command = machine.dated(tuple(map(text_of, generator.command(name))), generator.now)
        if machine.refusal(command) is not None:
            continue
        number = generator.rng.choice(DATABASES[1:])
        expected, result = machine.apply(state, command)
        two_databases = with_databases(state, {number: state})
        bound_command = bind_to_database(machine, command, number)
        other = expected if name == "FLUSHALL" else state

        assert machine.apply(two_databases, bound_command) == (
            with_databases(other, {number: expected}),
            result,
        )
        assert machine.apply(two_databases, command) == (
            with_databases(expected, {number: other}),
            result,
        )
        names = tuple(qualify_key(number, key) for key in machine.keys(command))
        assert machine.keys(bound_command) == (machine.keys_of_all([bound_command]) or ()) == names


def test_a_read_that_outlasts_the_lease_is_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lone master gets a new lease at once, but must not restart the read under each lease."""
    cluster = Cluster(uids="A")
    apply = Register.apply
    reads = []

    def slow_apply(machine: Register, state: Any, command: Command) -> Any:
        reads.append(command)
        assert len(reads) <= 3, "it is computed again and again"
        cluster.reactor.rightNow += 60
        return apply(machine, state, command)

    monkeypatch.setattr(Register, "apply", slow_apply)

    assert cluster.connect().ask("STRLEN", "k") == 0
