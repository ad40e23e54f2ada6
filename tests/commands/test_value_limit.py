"""The keyspace enforces the limit on value sizes, even for commands that do not check it."""

from typing import Any

import pytest
from harness.virtual.request_paths import SimulatedStore
from tests.commands.test_request_paths import REQUEST_PATHS

from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.maps import Map
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Failure
from multipaxos.machines.texts.sizes import VALUE_BYTES_DEFAULT, VALUE_LIMIT_DEFAULT

UNCHECKED_COMMANDS = DeclarationTable()
OVERSIZED_VALUE = "x" * (VALUE_LIMIT_DEFAULT + 1)


@UNCHECKED_COMMANDS.writes("PAD end key [key ...]")
def _pad(keyspace: Keyspace, end: int, *names: str) -> int:
    """Pad the first value to *end* bytes, the second to twice that, and so on."""
    for position, key in enumerate(names, 1):
        keyspace.put(
            key,
            keyspace.value_from_bytes(keyspace.read(key).ljust(position * end, b".")),
            keyspace.expiry(key),
        )
    return len(names)


@UNCHECKED_COMMANDS.writes("TWICE key")
def _twice(keyspace: Keyspace, key: str) -> bool:
    keyspace.write(key, keyspace.read(key) * 2, added=keyspace.length(key))
    return True


@pytest.fixture(autouse=True)
def _with_unchecked_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, declaration in UNCHECKED_COMMANDS.items():
        monkeypatch.setitem(COMMANDS, name, declaration)
        for machine in (Dictionary, Register):
            command_signatures = machine.forms
            monkeypatch.setitem(command_signatures, name, declaration.form)


@pytest.mark.no_coverage
@pytest.mark.parametrize("path", REQUEST_PATHS)
@pytest.mark.parametrize("limit", [5000, VALUE_BYTES_DEFAULT])
def test_the_value_limit_holds_for_a_command_that_does_not_check_it(path: str, limit: int) -> None:
    store = SimulatedStore(quota_mib=9, value_bytes_max=limit)
    store.send([(b"SET", b"a", b"old")])
    send = REQUEST_PATHS[path]  # Sends commands in one way, such as in a transaction.

    (refused,) = send(store, [(b"PAD", b"%d" % (limit // 3 + 1), b"a", b"b", b"c")])
    assert refused.startswith("ERR the text would be too large")
    assert store.values == {b"a": b"old"}
    assert send(store, [(b"PAD", b"%d" % limit, b"a")]) == [1]
    assert send(store, [(b"TWICE", b"a")])[0].startswith("ERR the text would be too large")
    assert len(store.values[b"a"]) == limit


@pytest.mark.parametrize(
    "command",
    [
        ("SET", "b", OVERSIZED_VALUE),
        ("MSET", "b", OVERSIZED_VALUE),
        ("RENAME", "a", "b"),
        ("COPY", "a", "b"),
    ],
    ids=lambda command: command[0],
)
def test_an_oversized_value_that_another_server_accepted_can_be_stored(
    command: tuple[str, ...],
) -> None:
    """Servers may have different limits, and a limit may be lowered."""
    assert Dictionary().apply(Map(a=OVERSIZED_VALUE), command)[0]["b"] == OVERSIZED_VALUE


def test_an_oversized_lock_wait_queue_shrinks_but_does_not_grow() -> None:
    # Our lock commands take the keys of the lock, of its wait queue ("line") and of a queue entry.
    wait_queue = "x:1 " * (VALUE_BYTES_DEFAULT // 4 + 2)
    state = Map({"lock": "held", "line": wait_queue, "line/x:1": ("waitingnext", 9)})
    acquire = ("ACQUIRE", "lock", "line", "line/y:2", "mine", "9")

    refused: Any = Dictionary().of_version(7).apply(state, acquire)
    released, _ = (
        Dictionary().of_version(7).apply(state, ("RELEASE", "lock", "line", "line/own", "held"))
    )

    assert (refused[0] is state, type(refused[1])) == (True, Failure)
    assert released["line"] == wait_queue[4:]
    assert Dictionary().of_version(4).apply(state, acquire)[0]["line"][0] == f"{wait_queue}y:2 "


def test_the_injected_limit_is_not_a_key() -> None:
    machine = Dictionary()
    command = ("COPY", "a", "b")
    limited = machine.bounded(command, 9)  # Injects a size limit of 9 bytes.
    machine_v4 = machine.of_version(4)

    assert (
        machine.bounded(command, VALUE_LIMIT_DEFAULT) == machine_v4.bounded(command, 9) == command
    )
    # dated() injects the time of day, into commands that need it.
    assert machine.bounded(limited, 9) == machine.dated(limited, 1) == limited != command
    assert machine.keys(machine.bounded(("PAD", "1", "a"), 9)) == ("a",)
