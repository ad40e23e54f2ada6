"""Tests of permissions for key listings, scripts, watches, retries and administration."""

import json
from pathlib import Path
from typing import Any, ClassVar

import pytest
from harness.virtual.users import ServerWithUsers, make_user
from typing_extensions import override

from multipaxos.front_end.commands.command_table import CommandTable, local_command
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.front_end.rights import Rights
from multipaxos.machines.declaring.declarations import DeclarationTable as Declarations
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Command, CommandForm, StateMachine

USERS = {
    "ann": make_user(write=("ann/", "é/"), read=("shared/",)),
    "bob": make_user(write=("bob/",)),
    "default": make_user(write=("default/",)),
    "operator": make_user(admin=True),
    "reader": make_user(read=("",)),
    "owner": make_user(write=("",)),
}
NOPERM_PREFIX = "-NOPERM user ann lacks the right to"


@pytest.fixture
def cluster(tmp_path: Path) -> ServerWithUsers:
    return ServerWithUsers(tmp_path, USERS)


def test_a_listing_must_stay_within_a_prefix(cluster: ServerWithUsers) -> None:
    """A pattern is checked by the part before its first wildcard."""
    ann = cluster.log_in("ann")
    cluster.log_in("owner").ask("MSET", "ann/1", "a", "anna", "b", "shared/1", "c")

    assert ann.ask_all(("KEYS", "ann/*"), ("KEYS", r"a\nn/?"), ("GETPREFIX", "shared/")) == [
        ["ann/1"],
        ["ann/1"],
        ["shared/1", "c"],
    ]
    assert ann.ask("SCAN", "0", "COUNT", "99", "match", "ann/*") == ["0", ["ann/1"]]
    assert ann.ask_all(("KEYPAGE", "ann/*", 9, "AFTER", ""), ("COUNTPREFIX", "ann/")) == [
        ["ann/1"],
        1,
    ]
    for listing in ("KEYPAGE", "ann*", 9, "AFTER", "ann/"), ("COUNTPREFIX", "ann"):
        assert ann.ask(*listing) == f"{NOPERM_PREFIX} read all keys that begin with 'ann'"
    assert ann.ask("KEYS", "ann*") == f"{NOPERM_PREFIX} read all keys that begin with 'ann'"
    assert ann.ask("SCAN", "0", "TYPE", "ann/") == f"{NOPERM_PREFIX} read all keys"


def test_prefixes_and_refusals_work_for_any_bytes(cluster: ServerWithUsers) -> None:
    """A key must not inject a line break into the error reply."""
    ann = cluster.log_in("ann")

    assert ann.ask("SET", "é/".encode() + b"\xff\0", b"\xfe") == "OK"
    assert ann.ask("GET", b"\xc3\r\n+OK") == f"{NOPERM_PREFIX} read the key '\\xc3\\r\\n+OK'"


@pytest.mark.parametrize("command", [("GET",), ("SET", "", "ann/x"), ("CAS", "", "ann/x", "ann/y")])
def test_the_keyless_value_needs_permission_for_all_keys(
    cluster: ServerWithUsers, command: tuple[str, ...]
) -> None:
    assert cluster.log_in("ann").ask(*command).endswith("all keys")


def test_the_status_hides_the_keyless_value_from_a_restricted_user(
    cluster: ServerWithUsers,
) -> None:
    cluster.log_in("owner").ask("SET", "", "the only value")

    statuses = [
        json.loads(cluster.log_in(n).ask("MULTIPAXOS", "STATUS")) for n in ("ann", "reader")
    ]

    assert [status["value"] for status in statuses] == ["(hidden)", "the only value"]
    assert statuses[0]["users"] == cluster.server.logins.digest


def test_a_refused_command_aborts_its_transaction(cluster: ServerWithUsers) -> None:
    ann = cluster.log_in("ann")

    *_, end = ann.ask_all(("MULTI",), ("SET", "ann/1", "1"), ("SET", "bob/1", "1"), ("EXEC",))

    assert end.startswith("-EXECABORT")
    assert ann.ask("GET", "ann/1") is None


def test_scripts_of_two_users_in_one_batch_keep_their_rights(cluster: ServerWithUsers) -> None:
    """A declared key is checked before the script runs, and any other when it is used."""
    ann = cluster.log_in("ann")
    bob = cluster.log_in("bob")
    script = ("EVAL", "return redis.call('INCR', 'bob/n')", "0")

    for client in (bob, ann, bob):
        client.send(script)
    cluster.run(1)

    assert bob.read()[1:] == [1, 2]
    assert ann.read()[1].startswith(f"{NOPERM_PREFIX} write the key 'bob/n'")
    assert ann.ask("EVAL", "return 1", "1", "bob/n") == f"{NOPERM_PREFIX} read the key 'bob/n'"


@pytest.mark.parametrize("name, keyless", [("ann", []), ("reader", [[None, '"the only value"']])])
def test_the_value_without_a_key_reaches_only_watchers_who_read_all(
    cluster: ServerWithUsers, name: str, keyless: list[Any]
) -> None:
    """Without this check, a watch of any prefix would report the keyless value."""
    watcher = cluster.log_in(name)
    owner = cluster.log_in("owner")

    assert watcher.ask("MULTIPAXOS", "WATCH", "0", "0", "PREFIX", "ann/") == "OK"
    owner.ask_all(
        ("SET", "", "the only value"), ("MSET", "anna", "1", "ann/1", "2"), ("DEL", "ann/1")
    )
    cluster.run(2)

    changes = [push[3:] for push in watcher.read() if push[0] == "change"]
    assert changes == [*keyless, ["ann/1", '"2"'], ["ann/1", "null"]]


def test_a_watch_needs_the_right_to_all_that_it_covers(cluster: ServerWithUsers) -> None:
    """Otherwise the watch would silently omit some keys."""
    ann = cluster.log_in("ann")
    watch = ("MULTIPAXOS", "WATCH", "0", "0")

    assert (
        ann.ask(*watch, "a")
        == ann.ask("WATCH", "ann/1", "a")
        == f"{NOPERM_PREFIX} read the key 'a'"
    )
    assert ann.ask(*watch, "PREFIX", "a") == f"{NOPERM_PREFIX} read all keys that begin with 'a'"
    assert ann.ask(*watch) == ann.ask(*watch, "PREFIX", "") == f"{NOPERM_PREFIX} read all keys"


def test_a_user_may_write_only_its_own_session_lease_keys(cluster: ServerWithUsers) -> None:
    """Deleting another user's session lease would release that user's locks."""
    ann = cluster.log_in("ann")

    assert ann.ask("SET", "#session/ann/1", "anchor") == "OK"
    for key in ("#session/bob/1", "#session/anna/1", "#session/1"):
        assert ann.ask("DEL", key) == f"{NOPERM_PREFIX} write the key '{key}'"
    assert cluster.log_in("reader").ask("SET", "#session/reader/1", "1").startswith("-NOPERM")


def test_a_cached_result_is_returned_only_to_its_user(cluster: ServerWithUsers) -> None:
    cluster.log_in("owner").ask(
        "MSET", "ann/1", "ann's", "bob/1", "bob's", "default/1", "default's"
    )

    def getdel(name: str, client: str = "c") -> Any:
        return cluster.log_in(name).ask(
            "MULTIPAXOS", "PROPOSE", client, "1", "0", "GETDEL", f"{name}/1"
        )

    first = getdel("ann")
    history = json.loads(cluster.log_in("reader").ask("MULTIPAXOS", "HISTORY", "1"))
    stored_client_id = "user:" + json.dumps(history).partition("user:")[2][:32]

    assert [first[1], getdel("bob")[1], getdel("default")[1]] == [
        '"ann\'s"',
        '"bob\'s"',
        '"default\'s"',
    ]
    assert getdel("ann") == first
    assert getdel("bob", stored_client_id)[1] == "null"
    assert getdel("default", stored_client_id).startswith("-NOPERM")


def test_a_retry_is_not_applied_again_after_a_change_of_rights(cluster: ServerWithUsers) -> None:
    request = ("MULTIPAXOS", "PROPOSE", "c", "1", "0", "INCR", "ann/n")
    first = cluster.log_in("ann").ask(*request)

    cluster.replace_users({"ann": make_user(write=("",), admin=True)})

    assert cluster.log_in("ann").ask(*request) == first


ADMIN_COMMANDS = [
    "MULTIPAXOS RULES SET 0 quota_mib 5",  # Changes version 0 of the replicated settings.
    "MULTIPAXOS MEMBERS REMOVE 0 B",
    "MULTIPAXOS PROPOSE c 1 0 MULTIPAXOS MEMBERS REMOVE 0 B",
    "MULTIPAXOS RECOVER other",  # Forces a new cluster after quorum loss.
    "MULTIPAXOS HANDOVER A",  # Transfers mastership.
    "CLIENT LIST",
    "SCRIPT FLUSH",
]
READ_ALL_COMMANDS = ["MULTIPAXOS HISTORY 1", "MULTIPAXOS BACKUP", "MULTIPAXOS BACKUP STALE"]


def test_administration_and_backups_are_separate_rights(cluster: ServerWithUsers) -> None:
    for command in ADMIN_COMMANDS + READ_ALL_COMMANDS:
        replies = {name: cluster.log_in(name).ask(*command.split()) for name in USERS}

        allowed = {name for name, reply in replies.items() if "NOPERM" not in repr(reply)}
        expected = {"reader", "owner"} if command in READ_ALL_COMMANDS else {"operator"}
        assert allowed == expected, command


def test_a_command_that_declares_no_right_needs_all(
    cluster: ServerWithUsers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A forgotten declaration must fail closed."""
    table = CommandTable()
    table.register("NOVELTY")(local_command)
    monkeypatch.setitem(COMMAND_TABLE, "NOVELTY", table["NOVELTY"])

    assert all(cluster.log_in(name).ask("NOVELTY").startswith("-NOPERM") for name in USERS)


@pytest.mark.parametrize(
    "usage, allowed, refused",
    [
        ("LMOVE sourcekey destinationkey", "ann/1 ann/2", "ann/1 bob/2"),
        ("HSET key field value [field value ...]", "ann/1 f v", "bob/1 ann/f ann/v"),
        ("HDELMATCH key pattern", "ann/1 *", "bob/1 ann/*"),
        ("PUBLISH channel message", "ann/news bob/", "bob/news ann/"),
    ],
)
def test_a_new_command_gets_its_rights_from_its_usage(
    monkeypatch: pytest.MonkeyPatch, usage: str, allowed: str, refused: str
) -> None:
    declarations = Declarations()
    name = usage.split(maxsplit=1)[0]
    declarations.writes(usage)(lambda *_: None)
    # Add the command and its signature ("form") to the key-value state machine.
    monkeypatch.setitem(Dictionary.commands, name, declarations[name])
    monkeypatch.setitem(Dictionary.forms, name, declarations[name].form)
    rights = Rights.from_user("ann", USERS["ann"])

    assert rights.refusal((name, *allowed.split()), Dictionary()) is None
    assert "bob/" in str(rights.refusal((name, *refused.split()), Dictionary()))


class Ledger(StateMachine):
    """A custom state machine whose TRANSACTION is unrelated to the built-in command."""

    kind = "ledger"
    forms: ClassVar = {
        "BALANCE": CommandForm(usage="BALANCE key", arguments_max=1, reads=True, first_key=0),
        "TRANSACTION": CommandForm(usage="TRANSACTION words", arguments_max=None),
    }

    @override
    def initial(self) -> int:
        return 0

    @override
    def apply(self, state: int, command: Command) -> tuple[int, int]:
        return state, len(command)


def test_a_custom_machine_is_checked_by_its_declared_key_positions(tmp_path: Path) -> None:
    with ServerWithUsers(tmp_path, USERS, state=f"{__name__}:Ledger") as cluster:
        ann = cluster.log_in("ann")

        assert ann.ask("BALANCE", "shared/1") == 2
        assert ann.ask("BALANCE", "bob/1") == f"{NOPERM_PREFIX} read the key 'bob/1'"
        assert ann.ask("TRANSACTION", "2", "BALANCE", "ann/1") == f"{NOPERM_PREFIX} write all keys"
