"""
Tries every declared command, on every request path, as a user who lacks the permission.

The commands come from their declarations, so a new command is covered automatically. The tests find
the key arguments from the usage line, independently of the code under test.
"""

from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from harness.virtual.users import ServerWithUsers, make_user
from tests.users.request_paths import (
    ALLOWED_KEY,
    MACHINE,
    NOW_MS,
    READ_ONLY_PATHS,
    REQUEST_PATHS,
    RequestPath,
)
from typing_extensions import override

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.front_end.rights import ANY_USER, Rights
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    KEYS,
    STREAM_COMMANDS,
    RawCommand,
    RedisCommandGenerator,
)
from multipaxos.machines.declaring.command_parser import CommandParser
from multipaxos.machines.declaring.usage import parse_usage, required_names
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.databases import DATABASES
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import text_of

READ_ONLY_KEY = b"shared/key"
FORBIDDEN_KEY = b"bob/key"
SECRETS = ("bob/unnamed", "bob's value", "the only value")
"""The users "ann" and "nobody" never send these, so no reply to them may contain them."""
USERS = {
    "ann": make_user(write=("ann/",), read=("shared/",), admin=True, databases=(0, 1)),
    "elsewhere": make_user(write=("",), databases=(2,)),
    "earlier": make_user(write=("",)),
    "nobody": make_user(),
    "owner": make_user(write=("",), admin=True, databases=tuple(DATABASES)),
}
MACHINE_COMMANDS = sorted(COMMANDS.keys() - COMMAND_TABLE.keys())


def store_secrets(cluster: ServerWithUsers) -> None:
    """Store what must stay hidden, and unchanged."""
    values = (
        FORBIDDEN_KEY,
        SECRETS[1],
        *SECRETS[:2],
        READ_ONLY_KEY,
        "1",
        ALLOWED_KEY,
        "1",
        "",
        SECRETS[2],
    )
    setup_command = ("MSET", *values)
    assert (
        cluster.log_in("owner").ask_all(setup_command, ("SELECT", "1"), setup_command) == ["OK"] * 3
    )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerWithUsers]:
    """Yield a server whose state no test may change."""
    with ServerWithUsers(tmp_path_factory.mktemp("denied"), USERS) as cluster:
        store_secrets(cluster)
        yield cluster


@pytest.fixture(scope="module")
def writable_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerWithUsers]:
    """Yield a server for commands that are allowed."""
    with ServerWithUsers(tmp_path_factory.mktemp("allowed"), USERS) as cluster:
        yield cluster


# ----------------------------------------------------------------------------------------- commands


class AllowedKeyGenerator(RedisCommandGenerator):
    """Generates commands on ALLOWED_KEY, and patterns that reach beyond ann's keys."""

    @override
    def _argument(self, syntax: CommandParser, name: str) -> bytes:
        if name in ("pattern", "prefix"):
            return self.rng.choice((b"*", b"ann*", b"bob/", b"[ab]*/*", b"?nn/*", b"ann\\*"))
        if name == "timeout":
            return b"1" if syntax.name in STREAM_COMMANDS else b"0.001"
        if name == "template":  # A key pattern of SORT's BY or GET.
            return self.rng.choice((b"#", b"ann/*"))
        if name == "database":
            return b"0"
        return ALLOWED_KEY if name.endswith("key") else super()._argument(syntax, name)


def is_valid(arguments: RawCommand) -> bool:
    """Return whether the state machine would accept the command."""
    return MACHINE.refusal(MACHINE.dated(tuple(map(text_of, arguments)), NOW_MS)) is None


def forbidden_commands(name: str) -> list[RawCommand]:
    """Return forms of the command *name* that ann may not run: each key in turn is not hers."""
    generator = AllowedKeyGenerator(Random(name), COMMANDS)
    declaration = COMMANDS[name]
    generated = [*filter(is_valid, (generator.command(name) for _ in range(40)))]
    variants: dict[object, RawCommand] = {}
    for arguments in generated:
        key_indexes = [index for index, argument in enumerate(arguments) if argument == ALLOWED_KEY]
        if {*MACHINE.keys(tuple(map(text_of, arguments)))} - {ALLOWED_KEY.decode()}:
            continue  # The generator put some other argument in a key's position.
        # A command's form is its signature, with key positions as in Redis' COMMAND INFO.
        if not key_indexes and declaration.form.first_key is None:
            variants[arguments[1:3] if declaration.is_read else ()] = arguments
        for index in key_indexes:
            for key in (FORBIDDEN_KEY,) if declaration.is_read else (FORBIDDEN_KEY, READ_ONLY_KEY):
                variants[index, key] = (*arguments[:index], key, *arguments[index + 1 :])
    assert variants, f"no valid {name} was drawn"
    return list(variants.values())[:8]


def request_paths_for(name: str) -> dict[str, RequestPath]:
    return REQUEST_PATHS | READ_ONLY_PATHS if COMMANDS[name].is_read else REQUEST_PATHS


def replicated_state(cluster: ServerWithUsers) -> object:
    """Return the chain id, the data, and the charter."""
    replica = cluster.server.replica
    return replica.chain_id, replica.snapshot.value, replica.snapshot.charter


# -------------------------------------------------------------------------------------------- tests


@pytest.mark.slow
@pytest.mark.parametrize("name", MACHINE_COMMANDS)
def test_a_command_without_permission_changes_and_reveals_nothing(
    cluster: ServerWithUsers, name: str
) -> None:
    before = replicated_state(cluster)
    ann = cluster.log_in("ann")
    verb = "read" if COMMANDS[name].is_read else "write"

    for number, arguments in enumerate(forbidden_commands(name), len(name)):
        ann.ask("SELECT", str(number % 2))
        key = next(
            (
                f"the key '{candidate.decode()}'"
                for candidate in (FORBIDDEN_KEY, READ_ONLY_KEY)
                if candidate in arguments
            ),
            None,
        )
        for request_path, send in request_paths_for(name).items():
            reply = repr(send(ann, arguments)).replace("\\", "")

            expected = f"NOPERM user ann lacks the right to {verb} {key or 'all keys'}"
            assert expected in reply, request_path
            assert not any(secret in reply for secret in SECRETS), (request_path, arguments)
            assert replicated_state(cluster) == before, (request_path, arguments)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [name for name in MACHINE_COMMANDS if not COMMANDS[name].publishes]
)
def test_permission_for_all_keys_applies_only_in_the_users_databases(
    cluster: ServerWithUsers, name: str
) -> None:
    """A connection can be in a forbidden database by default, or from its previous user."""
    database, user_name = ("1", "earlier") if len(name) % 2 else ("0", "elsewhere")
    before = replicated_state(cluster)
    client = cluster.log_in("owner")
    arguments = forbidden_commands(name)[0]
    client.ask_all(("SELECT", database), ("AUTH", user_name, "pw"))

    for request_path, send in request_paths_for(name).items():
        # "together" batches the command with another, which would be refused too.
        if request_path != "together":
            reply = repr(send(client, arguments))

            expected = f"NOPERM user {user_name} lacks the right to use database {database}"
            assert expected in reply, request_path
            assert not any(secret in reply for secret in SECRETS), (request_path, arguments)
            assert replicated_state(cluster) == before, (request_path, arguments)


@pytest.mark.slow
@pytest.mark.parametrize("name", MACHINE_COMMANDS)
def test_the_same_requests_succeed_with_permission(
    writable_cluster: ServerWithUsers, name: str
) -> None:
    """The other tests' requests must fail for lack of permission, not for their form."""
    arguments = forbidden_commands(name)[0]
    allowed_command = tuple(
        ALLOWED_KEY if argument in (FORBIDDEN_KEY, READ_ONLY_KEY) else argument
        for argument in arguments
    )
    client = writable_cluster.log_in("owner" if allowed_command == arguments else "ann")
    client.ask("SELECT", str(len(name) % 2))

    for request_path, send in request_paths_for(name).items():
        assert "NOPERM" not in repr(send(client, allowed_command)), (request_path, allowed_command)


@pytest.mark.slow
def test_an_allowed_command_neither_reads_nor_writes_other_keys() -> None:
    """The permission check relies on each command touching only the keys that it declares."""
    rights = Rights("ann", read=("a", "q"), write=("a", "q"))
    rng = Random(0)
    other_entries = Map({text_of(key): "bob's value" for key in KEYS if key[:1] not in b"aq"})
    generator = RedisCommandGenerator(rng, COMMANDS)
    tried = set[str]()
    own_state = Map[str, Any]()
    for name in [*MACHINE_COMMANDS] * 40:
        command: Command = MACHINE.dated(tuple(map(text_of, generator.command(name))), NOW_MS)
        if MACHINE.refusal(command) is None and rights.refusal(command, MACHINE) is None:
            tried.add(name)
            combined_state, reply = MACHINE.apply(own_state.update(other_entries), command)
            own_state, result = MACHINE.apply(own_state, command)

            assert combined_state == own_state.update(other_entries), command
            # A cursor tells roughly how many keys there are, which is no secret.
            assert reply == result or (name == "SCAN" and "'b'" not in repr(reply)), command

    assert tried >= {name for name in MACHINE_COMMANDS if COMMANDS[name].form.first_key is not None}


SAMPLE_ARGUMENTS = {
    "command": "GET bob/key",
    "key": "bob/key",
    "script": "return(redis.call('GET','bob/key'))",
    "name": "quota_mib",
    "cluster": "main",
    "uid": "A",
    "argument": "",
}
"""Values for the arguments of commands outside the state machine. The default is 1."""


@pytest.mark.parametrize(
    "usage", [entry.form.usage for rows in COMMAND_TABLE.values() for entry in rows.values()]
)
def test_server_commands_without_permission_change_and_reveal_nothing(
    cluster: ServerWithUsers, usage: str
) -> None:
    _, name, (parts,) = parse_usage(usage)
    required = [part.replace("numkeys", "0").split("|")[0] for part in required_names(parts)]
    arguments = " ".join(
        SAMPLE_ARGUMENTS.get(token, "1") if token.islower() else token
        for token in (name, *required)
    ).split()
    entry = next(row for row in COMMAND_TABLE[arguments[0]].values() if row.form.usage == usage)
    before = replicated_state(cluster)

    for commands in ([tuple(arguments)], [("MULTI",), tuple(arguments), ("EXEC",)]):
        nobody = cluster.log_in("nobody")
        nobody.send(*commands)
        cluster.run(0.1)
        reply = repr(nobody.read())

        assert not any(secret in reply for secret in SECRETS)
        assert replicated_state(cluster) == before
        assert "NOPERM" in reply or entry.required_rights is ANY_USER
