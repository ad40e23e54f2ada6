"""Who did what: the audit log, and administrative acts in the operator's log."""

import json
import logging
import resource
from pathlib import Path
from typing import Any

import pytest
from tests.commands.ways import script_of
from tests.servers.proxy import Front
from tests.users.server import Site, user
from tests.users.ways import WAYS

from multipaxos.chain.links import Chosen
from multipaxos.configuration.address import ConfigError
from multipaxos.front_end.commands.actions import ConnectionState
from multipaxos.front_end.port import recorder
from multipaxos.loop import slices

USERS = {
    "ann": user(write=("",), admin=True, databases=tuple(range(16))),
    "bob": user(write=("bob/",)),
}
AUDITING = 'audit_file = "audit.jsonl"'


@pytest.fixture
def site(tmp_path: Path) -> Site:
    """Return a server with an audit log."""
    return Site(tmp_path, USERS, AUDITING)


def audited(site: Site, *fields: str, name: str = "audit.jsonl") -> list[tuple[Any, ...]]:
    """Return these *fields* of each line."""
    lines = (site.directory / name).read_text().splitlines()
    return [tuple(json.loads(line)[field] for field in fields) for line in lines]


@pytest.mark.parametrize("way", WAYS)
def test_each_write_gets_one_line_by_every_way(site: Site, way: str) -> None:
    """It has the link in which the keys changed, and no value. Reads get none."""
    ann = site.log_in("ann")

    WAYS[way](ann, (b"MSET", b'a\n"\xff', b"hunter2", "é".encode(), b"hunter2"))

    link = site.server.instance - 1
    assert audited(site, "server", "user", "address", "command", "keys", "link") == [
        ("A", "ann", "10.0.0.5:50000", "MSET", ['a\n"\\xff', "é"], link)
    ]
    assert "hunter2" not in (site.directory / "audit.jsonl").read_text()


@pytest.mark.slow
def test_repeated_writes_get_a_line_each(site: Site) -> None:
    """In a pipeline, in a transaction, and in a script, whose writes may travel as one."""
    ann, push = site.log_in("ann"), ("RPUSH", "q", "x")

    ann.ask_all(push, push, ("MULTI",), push, push, ("EXEC",))
    ann.ask("EVAL", "for i = 1, 2000 do redis.call('RPUSH', 'q', i) end", "0")

    assert audited(site, "command", "keys") == [("RPUSH", ["q"])] * 2004


LONG_WRITES: dict[str, list[tuple[str, ...]]] = {
    "transaction": [("MULTI",), *[("INCR", "n")] * 50, ("EXEC",)],
    "script": [("EVAL", "for i = 1, 50 do redis.call('INCR', 'n') end", "0")],
}


@pytest.mark.parametrize("ending", ["reply", "client leaves", "server stops"])
@pytest.mark.parametrize("is_proxied", [False, True])
@pytest.mark.parametrize("kind", LONG_WRITES)
def test_a_long_write_is_audited_in_slices(
    site: Site, monkeypatch: pytest.MonkeyPatch, kind: str, is_proxied: bool, ending: str
) -> None:
    """Others are served in between. Its reply waits for the last line, and no line is lost."""
    call_later = site.reactor.callLater
    ann = Front(site).connect() if is_proxied else site.connect()
    ann.ask("AUTH", "ann", "pw")
    bob, commands = site.log_in("bob"), LONG_WRITES[kind]
    # Each slice is a single step, and has its own moment.
    monkeypatch.setattr(slices, "SLICE_SECONDS", 0)
    monkeypatch.setattr(recorder, "AT_ONCE_SECONDS", 0)
    monkeypatch.setattr(recorder, "BYTES_TOGETHER", 0)
    monkeypatch.setattr(site.reactor, "callLater", lambda s, *call: call_later(s or 1e-6, *call))

    ann.send(*commands)
    site.run_until(lambda: audited(site))
    assert bob.ask("GET", "bob/1") is None
    assert len(audited(site)) < 50
    if ending == "reply":
        site.run_until(lambda: len(ann.read()) > len(commands))
    elif ending == "client leaves":
        ann.connection.connectionLost()
        site.run(1)
    else:
        site.stop("A")

    assert audited(site, "command", "keys") == [("INCR", ["n"])] * 50


def test_the_log_names_a_client_that_is_dropped_for_its_memory(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    """One that is still sending sees only a broken connection."""
    site.server.port.budget.bytes_max = 2**19

    site.log_in("bob").send(("SET", "bob/1", "x" * 2**20))

    assert caplog.messages[-1] == (
        "server A: disconnects a client of user bob at 10.0.0.5:50000: "
        "all clients together may hold 0.5 MiB, and it holds the most"
    )


def test_what_was_not_run_gets_no_line(site: Site) -> None:
    """That is a refused command, and a transaction whose watched key has changed."""
    bob = site.log_in("bob")

    bob.ask_all(("SET", "ann/1", "1"), ("WATCH", "bob/1"))
    site.log_in("ann").ask("SET", "bob/1", "1")
    bob.ask_all(("MULTI",), ("DEL", "bob/1"), ("EXEC",))

    assert audited(site, "user", "command") == [("ann", "SET")]


def test_scripts_that_share_a_link_keep_their_users(site: Site) -> None:
    """Each line has the keys that its script wrote, declared or not."""
    clients = {name: site.log_in(name) for name in USERS}
    for name, client in clients.items():
        client.send(script_of([(b"INCR", f"{name}/n".encode())]))
    site.run(1)

    link = site.server.instance - 1
    assert audited(site, "user", "keys", "link") == [
        ("ann", ["ann/n"], link),
        ("bob", ["bob/n"], link),
    ]


def test_a_client_cannot_escape_by_leaving(site: Site) -> None:
    """A write with an unknown outcome has no link. A script reports what it wrote in any case."""
    plain, scripting = site.log_in("bob"), site.log_in("bob")

    plain.send(("SET", "bob/1", "1"))
    scripting.send(script_of([(b"SET", b"bob/2", b"1")]))
    site.reactor.advance(0)
    scripting.connection.connectionLost()
    site.run(1)
    plain.send(("SET", "bob/3", "1"))
    plain.connection.connectionLost()

    lines = [(keys, link is not None) for keys, link in audited(site, "keys", "link")]
    assert sorted(lines) == [(["bob/1"], True), (["bob/2"], True), (["bob/3"], False)]


def test_no_line_is_lost_in_a_rotation(site: Site) -> None:
    """The server needs no signal, whether the file is moved or truncated."""
    bob, path = site.log_in("bob"), site.directory / "audit.jsonl"

    bob.ask("SET", "bob/1", "1")
    path.rename(path.with_name("moved"))
    bob.ask("SET", "bob/2", "1")
    path.with_name("copied").write_bytes(path.read_bytes())
    path.write_bytes(b"")
    bob.ask("SET", "bob/3", "1")

    files = [audited(site, "keys", name=name) for name in ("moved", "copied", "audit.jsonl")]
    assert files == [[(["bob/1"],)], [(["bob/2"],)], [(["bob/3"],)]]
    assert path.stat().st_mode & 0o007 == 0


def test_an_audit_log_that_fails_stops_no_write(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    """The operator's log says so once, and later how many lines were lost."""
    bob, path = site.log_in("bob"), site.directory / "audit.jsonl"
    path.unlink()
    path.mkdir()

    replies = [bob.ask("INCR", "bob/n") for _ in range(3)]
    path.rmdir()
    bob.ask("DEL", "bob/n")

    assert (replies, audited(site, "command")) == ([1, 2, 3], [("DEL",)])
    assert [line for line in caplog.messages if "audit.jsonl" in line] == [
        f"server A: cannot write {path}: Is a directory",
        f"server A: writes {path} again; lines lost: 3",
    ]


def test_a_full_disk_leaves_only_whole_lines(site: Site) -> None:
    """A program that reads the file would stop at a line that is cut off."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)

    def record(key: str) -> None:
        outcome = Chosen(link=1, result=None)
        site.server.port.recorder.script_wrote(ConnectionState(), [("DEL", key)], outcome)

    record("before")
    size = (site.directory / "audit.jsonl").stat().st_size
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 10, limits[1]))
    try:
        record("cut off")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    record("after")

    assert audited(site, "keys") == [(["before"],), (["after"],)]


def test_a_server_does_not_start_without_its_audit_log(tmp_path: Path) -> None:
    """The error names the setting."""
    with pytest.raises(ConfigError, match=r"audit_file: cannot write .*: No such file"):
        Site(tmp_path, USERS, 'audit_file = "missing/audit.jsonl"')


@pytest.mark.slow
@pytest.mark.parametrize(
    "way, act",
    [
        *((way, "FLUSHALL") for way in WAYS),
        ("with an id", "MULTIPAXOS MEMBERS REMOVE 0 B"),
        ("alone", "MULTIPAXOS RULES SET 0 quota_mib 5"),
        ("alone", "MULTIPAXOS HANDOVER A"),
        ("alone", "MULTIPAXOS RECOVER other"),
        ("alone", "MULTIPAXOS BACKUP"),
        ("transaction", "SCRIPT FLUSH"),
    ],
)
def test_the_log_says_who_asked_for_an_administrative_act(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, way: str, act: str
) -> None:
    """That needs no audit log."""
    with Site(tmp_path, USERS) as site, caplog.at_level(logging.INFO):
        ann = site.log_in("ann")
        ann.ask("SET", "key", "value")

        WAYS[way](ann, tuple(act.encode().split()))

    asked = [line for line in caplog.messages if "asks for" in line]
    assert asked == [f"server A: ann at 10.0.0.5:50000 asks for {act}"]
