"""Cases that random Redis commands miss: scripts, old versions, subclasses, bad input."""

from typing import Any

import pytest
from harness.virtual.request_paths import SimulatedStore
from typing_extensions import override

from multipaxos.machines.declaring.command_parser import SYNTAX_ERROR
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import decode_command
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.machines.maps import Map
from multipaxos.machines.register import FirstRegister
from multipaxos.machines.state_machine import Command
from multipaxos.system.memory import Headroom


def eval_script(store: SimulatedStore, script: str) -> Any:
    """Return the reply of *script*."""
    return store.send([(b"EVAL", script.encode(), b"0")])[0]


@pytest.mark.parametrize(
    "line, results",
    [
        ("ZMPOP 2 none other MIN", (None,)),
        ("ZUNION 2 z s WEIGHTS 1 5 WITHSCORES", (("a", "1", "c", "5", "b", "7"),)),
        ("ZINTER 2 z s WEIGHTS 1 5 WITHSCORES", (("b", "7"),)),
        ("RENAMENX z s;ZCARD z;SCARD s", (0, 2, 2)),
        ("RENAMENX z new;ZCARD z;ZCARD new", (1, 0, 2)),
    ],
)
def test_commands_on_two_keys_respect_the_type_of_each(line: str, results: tuple[Any, ...]) -> None:
    """The members of a plain set have the score 1."""
    commands = [
        tuple(command.split()) for command in f"ZADD z 1 a 2 b;SADD s b c;{line}".split(";")
    ]

    assert Dictionary().apply_all(Map(), commands)[1][2:] == results


def test_a_script_lists_only_what_it_has_set_after_a_flush() -> None:
    store = SimulatedStore()
    store.send([(b"SET", b"old", b"1")])
    script = "redis.call('flushdb') redis.call('set', 'new', 1) return redis.call('keys', '*')"

    assert eval_script(store, script) == [b"new"]


def test_a_script_that_copies_a_ttl_does_not_extend_it() -> None:
    store = SimulatedStore()
    store.send([(b"SET", b"old", b"1", b"EX", b"900")])

    eval_script(store, "redis.call('set', 'new', 1, 'px', redis.call('pttl', 'old'))")

    old, new = store.send([(b"PTTL", b"old"), (b"PTTL", b"new")])
    assert new <= old + 1


def test_preprocessing_leaves_an_invalid_command_unchanged() -> None:
    machine = PipelinedMachine(Dictionary())
    conflicting_options = ("SET", "k", "v", "NX", "XX", "NOW", "1")
    malformed = decode_command(machine, "TRANSACTION", [b"9", b"\xff"])

    assert machine.dated(conflicting_options, 1) == conflicting_options
    assert machine.dated(("NONSENSE",), 1) == ("NONSENSE",)
    assert machine.refusal(("SET", "k", "v", "EX", "5", "NOW", "1")) == SYNTAX_ERROR
    assert machine.refusal(malformed) is not None


def test_a_subclass_applies_every_command_itself() -> None:
    class Silent(Dictionary):
        @override
        def apply(self, state: Any, command: Command) -> tuple[Any, None]:
            return super().apply(state, command)[0], None

    assert Silent().apply_all(Map(), [("INCR", "n")] * 2) == (Map(n="2"), (None, None))


def test_a_machine_without_time_has_no_expiries_and_adds_no_timestamp() -> None:
    machine = GuardedMachine(FirstRegister())

    assert (machine.ends("value"), machine.dated(("GET",), 1)) == ((), ("GET",))
    assert machine.of_version(1) is machine


@pytest.mark.parametrize(
    "line",
    [
        "SET k 1 KEEPTTL",
        "MSET k 1",
        "CAS k 1 1",
        "INCRBY k 0",
        "INCRBYFLOAT k 0",
        "SETRANGE k 0 1",
        "APPEND k ",
        "EXPIRE k 9;PERSIST k",
        "GETEX k EX 9",
        "RENAME k j;RENAME j k",
        "COPY k j;COPY j k REPLACE",
    ],
)
def test_a_write_of_the_same_value_drops_the_version_stamp(line: str) -> None:
    machine = Dictionary()
    stamped, _ = machine.apply(Map(k="1"), ("STAMP", "k", "5f"))
    commands = [
        tuple(command.split(" ")) for command in f"GETSTAMP k;{line};GET k;GETSTAMP k".split(";")
    ]

    _, (before, *_, value, after) = machine.apply_all(stamped, commands)

    assert (before, value, after) == ("5f", "1", None)


@pytest.mark.parametrize(
    "before, inside, name",
    [
        ("PING", "EVAL return(1) 0", b"me"),
        ("WATCH k;SET k 1", "INCR n", None),
        ("PING", "HELLO 3;EVAL return(1) 0", None),
    ],
)
def test_a_transaction_changes_its_connection_only_if_it_runs(
    before: str, inside: str, name: bytes | None
) -> None:
    """EXEC fails if a watched key has changed, or if HELLO and a script are both queued."""
    line = f"{before};MULTI;CLIENT SETNAME me;{inside};EXEC;CLIENT GETNAME"

    *_, exec_reply, client_name = SimulatedStore().send(
        [tuple(command.encode().split()) for command in line.split(";")]
    )

    assert (isinstance(exec_reply, list), client_name) == (name is not None, name)


@pytest.mark.parametrize("quota_mib, error", [(1, "OOM"), (2, "REFUSED")])
def test_a_script_in_a_full_store_can_dequeue_but_not_enqueue(quota_mib: int, error: str) -> None:
    """Consumers may use more of the reserved quota, and of the reserved memory, than producers."""
    store = SimulatedStore(quota_mib=quota_mib)
    store.server.requests.admission.headroom = Headroom(
        limit_bytes=4 * MIB * (3 - quota_mib), used_bytes=lambda _: 0
    )
    store.send([(b"RPUSH", b"queue", b"a", b"b"), (b"SET", b"full", b"x" * (MIB - 400))])
    dequeue = b"return redis.call('hset', 'taken', redis.call('lpop', 'queue'), ('x'):rep(1e5))"
    enqueue = b"return redis.call('rpush', 'queue', ('x'):rep(500))"

    refused, taken, again = store.send(
        [(b"EVAL", script, b"0") for script in (enqueue, dequeue, enqueue)]
    )

    assert (refused.split()[0], taken, again.split()[0]) == (error, 1, error)
