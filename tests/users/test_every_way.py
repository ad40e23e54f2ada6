"""
Every declared command, by every way in, as a user who lacks the right.

The commands come from their declarations, so a new one is tried without being named here. Which
arguments are keys is read from the usage line anew, not asked of the code under test.
"""

from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from immutables import Map
from tests.users.server import Site, user
from tests.users.ways import MACHINE, NOW, OWN, WAYS, WAYS_OF_READS, Way
from typing_extensions import override

from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.front_end.rights import LOGIN, Rights
from multipaxos.instruments.simulation.workloads.redis.declared import (
    KEYS,
    ON_STREAMS,
    Drawing,
    Words,
)
from multipaxos.machines.declaring.syntax import Syntax
from multipaxos.machines.declaring.usage import needed_names, read_usage
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.databases import DATABASES
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import text_of

SHARED, FOREIGN = b"shared/key", b"bob/key"
HIDDEN = ("bob/unnamed", "bob's value", "the only value")
"""No request of ann or of nobody contains these, so no reply to them may."""
USERS = {
    "ann": user(write=("ann/",), read=("shared/",), admin=True, databases=(0, 1)),
    "elsewhere": user(write=("",), databases=(2,)),
    "earlier": user(write=("",)),
    "nobody": user(),
    "owner": user(write=("",), admin=True, databases=tuple(DATABASES)),
}
DECLARED = sorted(COMMANDS.keys() - TABLE.keys())


def fill(site: Site) -> None:
    """Store what must stay hidden, and unchanged."""
    values = (FOREIGN, HIDDEN[1], *HIDDEN[:2], SHARED, "1", OWN, "1", "", HIDDEN[2])
    filling = ("MSET", *values)
    assert site.log_in("owner").ask_all(filling, ("SELECT", "1"), filling) == ["OK"] * 3


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Yield a server whose state no test may change."""
    with Site(tmp_path_factory.mktemp("denied"), USERS) as site:
        fill(site)
        yield site


@pytest.fixture(scope="module")
def playground(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Yield a server for commands that are allowed."""
    with Site(tmp_path_factory.mktemp("allowed"), USERS) as site:
        yield site


# ----------------------------------------------------------------------------------------- commands


class WithOwnKeys(Drawing):
    """Draws commands on the key OWN, and listings of what is not ann's."""

    @override
    def _argument(self, syntax: Syntax, name: str) -> bytes:
        if name in ("pattern", "prefix"):
            return self.rng.choice((b"*", b"ann*", b"bob/", b"[ab]*/*", b"?nn/*", b"ann\\*"))
        if name == "timeout":
            return b"1" if syntax.name in ON_STREAMS else b"0.001"
        if name == "template":
            return self.rng.choice((b"#", b"ann/*"))
        if name == "database":
            return b"0"
        return OWN if name.endswith("key") else super()._argument(syntax, name)


def is_valid(words: Words) -> bool:
    """Tell whether the machine would take the command."""
    return MACHINE.refusal(MACHINE.dated(tuple(map(text_of, words)), NOW)) is None


def forbidden(name: str) -> list[Words]:
    """Return forms of the command *name* that ann may not run: each key in turn is not hers."""
    drawing, declared = WithOwnKeys(Random(name), COMMANDS), COMMANDS[name]
    drawn = [*filter(is_valid, (drawing.command(name) for _ in range(40)))]
    found: dict[object, Words] = {}
    for words in drawn:
        places = [place for place, word in enumerate(words) if word == OWN]
        if {*MACHINE.keys(tuple(map(text_of, words)))} - {OWN.decode()}:
            continue  # An odd word stands for a key.
        if not places and declared.form.first_key is None:
            found[words[1:3] if declared.reads else ()] = words
        for place in places:
            for key in (FOREIGN,) if declared.reads else (FOREIGN, SHARED):
                found[place, key] = (*words[:place], key, *words[place + 1 :])
    assert found, f"no valid {name} was drawn"
    return list(found.values())[:8]


def ways_of(name: str) -> dict[str, Way]:
    """Return the ways that the command *name* can take."""
    return WAYS | WAYS_OF_READS if COMMANDS[name].reads else WAYS


def state_of(site: Site) -> object:
    """Return the data, the members and the rules."""
    replica = site.server.replica
    return replica.chain_id, replica.snapshot.value, replica.snapshot.charter


# -------------------------------------------------------------------------------------------- tests


@pytest.mark.slow
@pytest.mark.parametrize("name", DECLARED)
def test_without_the_right_nothing_changes_and_nothing_shows(site: Site, name: str) -> None:
    """The reply is NOPERM, and names the key or the prefix that the user lacks."""
    before, ann = state_of(site), site.log_in("ann")
    verb = "read" if COMMANDS[name].reads else "write"

    for number, words in enumerate(forbidden(name), len(name)):
        ann.ask("SELECT", str(number % 2))
        key = next((f"the key '{one.decode()}'" for one in (FOREIGN, SHARED) if one in words), None)
        for way, send in ways_of(name).items():
            shown = repr(send(ann, words)).replace("\\", "")

            assert f"NOPERM user ann lacks the right to {verb} {key or 'all keys'}" in shown, way
            assert not any(each in shown for each in HIDDEN), (way, words)
            assert state_of(site) == before, (way, words)


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in DECLARED if not COMMANDS[name].publishes])
def test_the_right_to_all_keys_ends_at_the_users_databases(site: Site, name: str) -> None:
    """Even if the connection is in another: as it begins, or as the user before has left it."""
    database, who = ("1", "earlier") if len(name) % 2 else ("0", "elsewhere")
    before, client, words = state_of(site), site.log_in("owner"), forbidden(name)[0]
    client.ask_all(("SELECT", database), ("AUTH", who, "pw"))

    for way, send in ways_of(name).items():
        if way != "together":  # Its other caller would be refused too.
            shown = repr(send(client, words))

            assert f"NOPERM user {who} lacks the right to use database {database}" in shown, way
            assert not any(each in shown for each in HIDDEN), (way, words)
            assert state_of(site) == before, (way, words)


@pytest.mark.slow
@pytest.mark.parametrize("name", DECLARED)
def test_with_the_right_the_same_requests_pass(playground: Site, name: str) -> None:
    """So the refusals above come from the rights, and not from the form of the requests."""
    words = forbidden(name)[0]
    own = tuple(OWN if word in (FOREIGN, SHARED) else word for word in words)
    client = playground.log_in("owner" if own == words else "ann")
    client.ask("SELECT", str(len(name) % 2))

    for way, send in ways_of(name).items():
        assert "NOPERM" not in repr(send(client, own)), (way, own)


@pytest.mark.slow
def test_what_is_allowed_does_not_depend_on_other_keys() -> None:
    """A command reaches no key beyond what its declaration says, which the check relies on."""
    rights, rng = Rights("ann", read=("a", "q"), write=("a", "q")), Random(0)
    foreign = Map({text_of(key): "bob's value" for key in KEYS if key[:1] not in b"aq"})
    drawing, tried = Drawing(rng, COMMANDS), set[str]()
    alone = Map[str, Any]()
    for name in [*DECLARED] * 40:
        command: Command = MACHINE.dated(tuple(map(text_of, drawing.command(name))), NOW)
        if MACHINE.refusal(command) is None and rights.refusal(command, MACHINE) is None:
            tried.add(name)
            shared, shown = MACHINE.apply(alone.update(foreign), command)
            alone, result = MACHINE.apply(alone, command)

            assert shared == alone.update(foreign), command
            # A cursor tells roughly how many keys there are, which is no secret.
            assert shown == result or (name == "SCAN" and "'b'" not in repr(shown)), command

    assert tried >= {name for name in DECLARED if COMMANDS[name].form.first_key is not None}


FILLING = {
    "command": "GET bob/key",
    "key": "bob/key",
    "script": "return(redis.call('GET','bob/key'))",
    "name": "quota_mib",
    "cluster": "main",
    "uid": "A",
    "argument": "",
}
"""What stands for an argument of a command outside the state machine; any other is 1."""


@pytest.mark.parametrize(
    "usage", [entry.form.usage for rows in TABLE.values() for entry in rows.values()]
)
def test_other_commands_show_and_change_nothing_without_rights(site: Site, usage: str) -> None:
    """Those that need more than a login are refused, alone and in a transaction."""
    _, name, (parts,) = read_usage(usage)
    needed = [name, *(one.replace("numkeys", "0").split("|")[0] for one in needed_names(parts))]
    words = " ".join(FILLING.get(each, "1") if each.islower() else each for each in needed).split()
    entry = next(one for one in TABLE[words[0]].values() if one.form.usage == usage)
    before = state_of(site)

    for commands in ([tuple(words)], [("MULTI",), tuple(words), ("EXEC",)]):
        nobody = site.log_in("nobody")
        nobody.send(*commands)
        site.run(0.1)
        shown = repr(nobody.read())

        assert not any(each in shown for each in HIDDEN)
        assert state_of(site) == before
        assert "NOPERM" in shown or entry.needs is LOGIN
