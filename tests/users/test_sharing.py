"""The newest users' file reaches all servers through the chain, and an older one never wins."""

import json
import os
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest
from tests.servers.cluster import Cluster
from tests.users.server import RELOAD_SECONDS, hashed, user
from typing_extensions import override

from multipaxos.configuration.user_editions import edition_of, stamped
from multipaxos.configuration.users import User, written
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.serving.backups import parts_of

NOW = 1_800_000_000_000
ADMIN = user(write=("",), admin=True)


def by_hand(*names: str) -> str:
    """Return a file with an administrator and these users, as an earlier release writes it."""
    return written({"admin": ADMIN} | {name: user(write=("",)) for name in names})


def by_command(before: str, *names: str, at: int = NOW) -> str:
    """Return the file that ``multipaxos users`` makes of *before*."""
    return stamped(by_hand(*names), before=before, now_milliseconds=at)


OLD = by_command("", "leaver")
NEW = by_command(OLD)


class Hosts(Cluster):
    """Three servers, each with a users' file of its own."""

    def __init__(self, folder: Path, texts: dict[str, str], **more: Any) -> None:
        """Start them with these *texts*, which are kept in *folder*."""
        self.folder = folder
        for uids, text in texts.items():
            self.put(uids, text)
        super().__init__(**more)
        self.run(RELOAD_SECONDS)

    @override
    def _options(self, uid: str) -> ServerOptions:
        path = self.folder / f"{uid}.toml"
        config = replace(self.config, users_file=path if path.exists() else None)
        return replace(super()._options(uid), config=config)

    def put(self, uids: str, text: str, modified_at: int = NOW + 10**6) -> None:
        """Copy a file to the hosts *uids*."""
        for path in (self.folder / f"{uid}.toml" for uid in uids):
            path.write_text(text)
            path.chmod(0o600)
            os.utime(path, ns=(modified_at * 10**6,) * 2)

    def change(self, uids: str, text: str, **when: int) -> None:
        """Copy a file to the hosts *uids*, and wait for as long as the manual says."""
        self.put(uids, text, **when)
        self.run(RELOAD_SECONDS)

    def admitting(self, name: str) -> str:
        """Return the servers at which the user *name* can log in."""
        uids = sorted(self.servers)
        return "".join(uid for uid in uids if self.connect(uid).ask("AUTH", name, "pw") == "OK")

    def as_admin(self, *command: object) -> Any:
        """Return A's reply to *command*."""
        return self.connect().ask_all(("AUTH", "admin", "pw"), command)[1]


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["log", "sqlite", "json"])
def test_a_file_at_one_server_revokes_a_user_everywhere(tmp_path: Path, storage: str) -> None:
    """Open connections end. A server with the old file knows better after a restart, too."""
    hosts = Hosts(
        tmp_path, {"ABC": OLD}, directory=tmp_path / "state", options={"storage": storage}
    )
    leaver = hosts.connect("C")
    assert leaver.ask("AUTH", "leaver", "pw") == "OK"

    hosts.change("B", NEW)

    assert (hosts.admitting("leaver"), leaver.transport.is_open()) == ("", False)
    hosts.as_admin("SET", "saved", "yes")
    hosts.stop("ABC")
    hosts.start("C")
    assert (hosts.admitting("leaver"), hosts.admitting("admin")) == ("", "C")


@pytest.mark.parametrize("old", [OLD, by_hand("leaver")], ids=["stamped", "unstamped"])
def test_an_old_file_that_is_put_back_is_ignored_and_shown(tmp_path: Path, old: str) -> None:
    """An earlier release installs an old folder on all hosts."""
    hosts = Hosts(tmp_path, {"ABC": old})
    hosts.change("ABC", by_command(old))

    hosts.change("ABC", old, modified_at=2 * NOW)

    status = json.loads(hosts.server.status())
    assert hosts.admitting("leaver") == ""
    assert status["users_file"] == edition_of(old).file.digest != status["users"]
    assert sum("ignores its users' file" in said for said in hosts.told) == 3
    hosts.change("A", stamped(old, before=old, now_milliseconds=NOW + 5))
    assert hosts.admitting("leaver") == "ABC"


@pytest.mark.slow
@pytest.mark.parametrize("stale", "ABC")
@pytest.mark.parametrize("old", [OLD, by_hand("leaver")], ids=["stamped", "unstamped"])
def test_a_new_chain_takes_the_newest_file(tmp_path: Path, old: str, stale: str) -> None:
    """As after a restore, no chain has seen the old file, and its copy looks recent."""
    hosts = Hosts(tmp_path, {"ABC": by_command(old), stale: old})

    assert hosts.admitting("leaver") == ""


def test_of_files_without_stamps_the_last_one_written_wins_at_the_upgrade(tmp_path: Path) -> None:
    """Until the switch, an earlier release may return, so each server uses only its own file."""
    hosts = Hosts(tmp_path, {}, version=8)
    hosts.stop("ABC")
    hosts.put("AC", by_hand("leaver"))
    hosts.put("B", by_hand(), modified_at=NOW + 10**7)
    hosts.start("ABC")
    hosts.run(10)
    assert hosts.admitting("leaver") == "AC"

    since = json.loads(hosts.server.status())["charter_since"]
    hosts.as_admin("MULTIPAXOS", "RULES", "SET", since, "machine_version", 9)
    hosts.run(RELOAD_SECONDS)

    assert hosts.admitting("leaver") == ""


@pytest.mark.parametrize("stamp", ["", OLD.partition("\n")[0] + "\n"])
def test_an_edit_by_hand_takes_effect_whatever_the_clock_says(tmp_path: Path, stamp: str) -> None:
    """So does the next change by the command."""
    hosts = Hosts(tmp_path, {"ABC": OLD})

    hosts.change("C", edited := stamp + by_hand("new"), modified_at=0)

    assert (hosts.admitting("leaver"), hosts.admitting("new")) == ("", "ABC")
    hosts.change("A", by_command(edited, at=NOW + 1))
    assert hosts.admitting("new") == ""


def test_a_server_without_a_majority_takes_a_new_file_and_shares_it_later(tmp_path: Path) -> None:
    """An operator may need a new user to recover."""
    hosts = Hosts(tmp_path, {"ABC": OLD})
    hosts.stop("BC")

    hosts.change("A", NEW)

    assert hosts.admitting("leaver") == ""
    hosts.start("BC")
    hosts.run(10)
    assert hosts.admitting("leaver") == ""


def test_a_recovery_keeps_the_users(tmp_path: Path) -> None:
    """The survivor's own file is old."""
    hosts = Hosts(tmp_path, {"AB": OLD, "C": NEW})
    hosts.stop("BC")

    hosts.server.driver.run(hosts.server.replica.go_on_alone)
    hosts.run(RELOAD_SECONDS)

    assert hosts.admitting("leaver") == ""


def test_servers_of_a_user_s_own_machine_share_their_users_too(tmp_path: Path) -> None:
    """Its version says nothing of their releases."""
    options = {"state": "tests.chain.test_quota:Log"}

    assert Hosts(tmp_path, {"AB": OLD, "C": NEW}, options=options).admitting("leaver") == ""


@pytest.mark.slow
def test_a_long_file_reaches_a_server_without_state(tmp_path: Path) -> None:
    """It fits in no datagram."""
    many = {"admin": ADMIN, "many": User(read=tuple(f"{n:0100}" for n in range(2000)))}
    long = stamped(written(many), before=OLD, now_milliseconds=NOW)
    hosts = Hosts(tmp_path, {"AB": long, "C": OLD})
    hosts.forget_links()

    hosts.restart("C", None)
    hosts.run_until_serving()

    assert hosts.admitting("leaver") == ""


def test_no_client_and_no_trace_gets_a_hash_and_no_client_sets_users(tmp_path: Path) -> None:
    """An administrator may neither read nor write the users' file through a server."""
    hosts = Hosts(tmp_path, {"AB": OLD, "C": NEW}, is_traced=True)
    words = ("USERS", json.loads(hosts.server.status())["charter_since"], 2 * NOW, 0, "0" * 8, OLD)

    history, status = (hosts.as_admin("MULTIPAXOS", *w) for w in (("HISTORY", 999), ("STATUS",)))
    backup = b"".join(parts_of(hosts.server.replica, 10**6)).decode()
    for way in (["MULTIPAXOS"], ["MULTIPAXOS", "PROPOSE", "c", 1, 0, "MULTIPAXOS"]):
        assert hosts.as_admin(*way, *words).startswith("-ERR")
    hosts.stop("ABC")

    traces = "".join(path.read_text() for path in hosts.directory.glob("*.trace"))
    assert '"USERS"' in history
    assert '"USERS"' in traces
    assert f'"users_number":{NOW + 1}' in backup
    assert hashed("pw").rpartition("$")[2] not in history + status + backup + traces


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_any_order_of_files_and_faults_ends_with_the_newest_everywhere(
    tmp_path: Path, seed: int
) -> None:
    """Two files with one number are among them. Once a majority has had one, none goes back."""
    rng = Random(seed)
    texts = [by_command("", f"user{n}", at=NOW + n // 2) for n in range(8)]
    texts.sort(key=lambda text: (edition_of(text).file.number, edition_of(text).file.digest))
    places = {edition_of(text).file.digest: place for place, text in enumerate(texts)}
    hosts, given, shared = Hosts(tmp_path, {"ABC": texts[0]}, seed=seed), dict[str, int](), 0

    for step in range(2, len(texts)):
        uid = rng.choice("ABC")
        hosts.cut_off = {*rng.sample("ABC", rng.randrange(2))}
        given[uid] = rng.randrange(step + 1)
        hosts.change(uid, texts[given[uid]])
        hosts.stop(restarted := rng.choice("ABC"))
        hosts.start(restarted)
        charters = [server.replica.snapshot.charter for server in hosts.servers.values()]
        newest = max(places[one.users.digest] for one in charters if one and one.users)
        assert newest >= shared
        shared = newest
    hosts.cut_off = set()
    hosts.run(10)

    used = {places[server.logins.digest or ""] for server in hosts.servers.values()}
    assert used == {max(shared, *given.values())}


@pytest.mark.slow
@pytest.mark.parametrize("stamp", ["", NEW.partition("\n")[0] + "\n"])
@pytest.mark.parametrize("granted_at", ["A", "ABC"])
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_right_that_was_granted_by_hand_can_be_revoked_by_hand(
    tmp_path: Path, stamp: str, granted_at: str, is_stopped: bool
) -> None:
    """The file is then as it was before. Hosts that still have the grant do not bring it back."""
    hosts = Hosts(tmp_path, {"ABC": stamp + by_hand()})
    hosts.change(granted_at, stamp + by_hand("guest"), modified_at=NOW + 10**7)
    hosts.run(10)
    assert hosts.admitting("guest") == "ABC"

    hosts.stop("A" * is_stopped)
    hosts.put("A", stamp + by_hand(), modified_at=NOW + 10**8)
    hosts.start("A" * is_stopped)
    hosts.run(10)
    hosts.stop("B")
    hosts.start("B")
    hosts.run(10)

    assert hosts.admitting("guest") == ""


def test_an_old_file_does_not_undo_a_revocation_by_hand(tmp_path: Path) -> None:
    """Only an edit that takes rights away may lead back to an earlier file."""
    hosts = Hosts(tmp_path, {"ABC": OLD})
    hosts.change("ABC", OLD.partition("\n")[0] + "\n" + by_hand())

    hosts.change("ABC", OLD, modified_at=2 * NOW)

    assert hosts.admitting("leaver") == ""
