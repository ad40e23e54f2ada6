"""Who did what: the audit log, and administrative acts in the operator's log."""

import json
import logging
import resource
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.proxy import ProxyHarness
from harness.virtual.request_paths import wrap_in_script
from harness.virtual.users import ServerWithUsers, make_user
from tests.users.request_paths import REQUEST_PATHS

from multipaxos.chain.links import Chosen
from multipaxos.configuration.address import ConfigError
from multipaxos.front_end.commands.actions import ConnectionState
from multipaxos.front_end.port import audit_log
from multipaxos.loop import time_slices

USERS = {
    "ann": make_user(write=("",), admin=True, databases=tuple(range(16))),
    "bob": make_user(write=("bob/",)),
}
AUDIT_SETTING = 'audit_file = "audit.jsonl"'


@pytest.fixture
def site(tmp_path: Path) -> ServerWithUsers:
    """Return a server with an audit log."""
    return ServerWithUsers(tmp_path, USERS, AUDIT_SETTING)


def read_audit_log(
    site: ServerWithUsers, *fields: str, name: str = "audit.jsonl"
) -> list[tuple[Any, ...]]:
    """Return these *fields* of each line."""
    lines = (site.directory / name).read_text().splitlines()
    return [tuple(json.loads(line)[field] for field in fields) for line in lines]


@pytest.mark.parametrize("way", REQUEST_PATHS)
def test_each_write_gets_one_audit_line_on_every_request_path(
    site: ServerWithUsers, way: str
) -> None:
    """It has the link in which the keys changed, and no value. Reads get none."""
    ann = site.log_in("ann")

    REQUEST_PATHS[way](ann, (b"MSET", b'a\n"\xff', b"hunter2", "é".encode(), b"hunter2"))

    link = site.server.instance - 1
    assert read_audit_log(site, "server", "user", "address", "command", "keys", "link") == [
        ("A", "ann", "10.0.0.5:50000", "MSET", ['a\n"\\xff', "é"], link)
    ]
    assert "hunter2" not in (site.directory / "audit.jsonl").read_text()


@pytest.mark.slow
def test_repeated_writes_get_a_line_each(site: ServerWithUsers) -> None:
    """In a pipeline, in a transaction, and in a script, whose writes may travel as one."""
    ann, push = site.log_in("ann"), ("RPUSH", "q", "x")

    ann.ask_all(push, push, ("MULTI",), push, push, ("EXEC",))
    ann.ask("EVAL", "for i = 1, 2000 do redis.call('RPUSH', 'q', i) end", "0")

    assert read_audit_log(site, "command", "keys") == [("RPUSH", ["q"])] * 2004


LONG_WRITES: dict[str, list[tuple[str, ...]]] = {
    "transaction": [("MULTI",), *[("INCR", "n")] * 50, ("EXEC",)],
    "script": [("EVAL", "for i = 1, 50 do redis.call('INCR', 'n') end", "0")],
}


@pytest.mark.parametrize("ending", ["reply", "client leaves", "server stops"])
@pytest.mark.parametrize("is_proxied", [False, True])
@pytest.mark.parametrize("kind", LONG_WRITES)
def test_a_large_write_is_audited_in_time_slices(
    site: ServerWithUsers, monkeypatch: pytest.MonkeyPatch, kind: str, is_proxied: bool, ending: str
) -> None:
    """Others are served in between. Its reply waits for the last line, and no line is lost."""
    call_later = site.reactor.callLater
    ann = ProxyHarness(site).connect() if is_proxied else site.connect()
    ann.ask("AUTH", "ann", "pw")
    bob, commands = site.log_in("bob"), LONG_WRITES[kind]
    # Each slice is a single step, and has its own moment.
    monkeypatch.setattr(time_slices, "SLICE_SECONDS", 0)
    monkeypatch.setattr(audit_log, "TIME_SLICE_SECONDS", 0)
    monkeypatch.setattr(audit_log, "BLOCK_BYTES", 0)
    monkeypatch.setattr(site.reactor, "callLater", lambda s, *call: call_later(s or 1e-6, *call))

    ann.send(*commands)
    site.run_until(lambda: read_audit_log(site))
    assert bob.ask("GET", "bob/1") is None
    assert len(read_audit_log(site)) < 50
    if ending == "reply":
        site.run_until(lambda: len(ann.read()) > len(commands))
    elif ending == "client leaves":
        ann.connection.connectionLost()
        site.run(1)
    else:
        site.stop("A")

    assert read_audit_log(site, "command", "keys") == [("INCR", ["n"])] * 50


def test_the_log_names_a_client_that_is_dropped_for_its_memory(
    site: ServerWithUsers, caplog: pytest.LogCaptureFixture
) -> None:
    """One that is still sending sees only a broken connection."""
    site.server.port.memory_budget.bytes_max = 2**19

    site.log_in("bob").send(("SET", "bob/1", "x" * 2**20))

    assert caplog.messages[-1] == (
        "server A: disconnects a client of user bob at 10.0.0.5:50000: "
        "all clients together may hold 0.5 MiB, and it holds the most"
    )


def test_a_refused_or_aborted_write_is_not_audited(site: ServerWithUsers) -> None:
    """That is a refused command, and a transaction whose watched key has changed."""
    bob = site.log_in("bob")

    bob.ask_all(("SET", "ann/1", "1"), ("WATCH", "bob/1"))
    site.log_in("ann").ask("SET", "bob/1", "1")
    bob.ask_all(("MULTI",), ("DEL", "bob/1"), ("EXEC",))

    assert read_audit_log(site, "user", "command") == [("ann", "SET")]


def test_scripts_that_share_a_link_keep_their_users(site: ServerWithUsers) -> None:
    """Each line has the keys that its script wrote, declared or not."""
    clients = {name: site.log_in(name) for name in USERS}
    for name, client in clients.items():
        client.send(wrap_in_script([(b"INCR", f"{name}/n".encode())]))
    site.run(1)

    link = site.server.instance - 1
    assert read_audit_log(site, "user", "keys", "link") == [
        ("ann", ["ann/n"], link),
        ("bob", ["bob/n"], link),
    ]


def test_a_write_is_audited_even_if_its_client_disconnects(site: ServerWithUsers) -> None:
    """A write with an unknown outcome has no link. A script reports what it wrote in any case."""
    plain, scripting = site.log_in("bob"), site.log_in("bob")

    plain.send(("SET", "bob/1", "1"))
    scripting.send(wrap_in_script([(b"SET", b"bob/2", b"1")]))
    site.reactor.advance(0)
    scripting.connection.connectionLost()
    site.run(1)
    plain.send(("SET", "bob/3", "1"))
    plain.connection.connectionLost()

    lines = [(keys, link is not None) for keys, link in read_audit_log(site, "keys", "link")]
    assert sorted(lines) == [(["bob/1"], True), (["bob/2"], True), (["bob/3"], False)]


def test_no_line_is_lost_in_a_rotation(site: ServerWithUsers) -> None:
    """The server needs no signal, whether the file is moved or truncated."""
    bob, path = site.log_in("bob"), site.directory / "audit.jsonl"

    bob.ask("SET", "bob/1", "1")
    path.rename(path.with_name("moved"))
    bob.ask("SET", "bob/2", "1")
    path.with_name("copied").write_bytes(path.read_bytes())
    path.write_bytes(b"")
    bob.ask("SET", "bob/3", "1")

    files = [read_audit_log(site, "keys", name=name) for name in ("moved", "copied", "audit.jsonl")]
    assert files == [[(["bob/1"],)], [(["bob/2"],)], [(["bob/3"],)]]
    assert path.stat().st_mode & 0o007 == 0


def test_an_audit_log_that_fails_stops_no_write(
    site: ServerWithUsers, caplog: pytest.LogCaptureFixture
) -> None:
    """The operator's log says so once, and later how many lines were lost."""
    bob, path = site.log_in("bob"), site.directory / "audit.jsonl"
    path.unlink()
    path.mkdir()

    replies = [bob.ask("INCR", "bob/n") for _ in range(3)]
    path.rmdir()
    bob.ask("DEL", "bob/n")

    assert (replies, read_audit_log(site, "command")) == ([1, 2, 3], [("DEL",)])
    assert [line for line in caplog.messages if "audit.jsonl" in line] == [
        f"server A: cannot write {path}: Is a directory",
        f"server A: writes {path} again; lines lost: 3",
    ]


def test_a_full_disk_leaves_only_whole_lines(site: ServerWithUsers) -> None:
    """A program that reads the file would stop at a line that is cut off."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)

    def record(key: str) -> None:
        outcome = Chosen(link=1, result=None)
        site.server.port.audit_log.record_script_writes(ConnectionState(), [("DEL", key)], outcome)

    record("before")
    size = (site.directory / "audit.jsonl").stat().st_size
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 10, limits[1]))
    try:
        record("cut off")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    record("after")

    assert read_audit_log(site, "keys") == [(["before"],), (["after"],)]


def test_a_server_does_not_start_without_its_audit_log(tmp_path: Path) -> None:
    """The error names the setting."""
    with pytest.raises(ConfigError, match=r"audit_file: cannot write .*: No such file"):
        ServerWithUsers(tmp_path, USERS, 'audit_file = "missing/audit.jsonl"')


@pytest.mark.slow
@pytest.mark.parametrize(
    "way, act",
    [
        *((way, "FLUSHALL") for way in REQUEST_PATHS),
        ("with an id", "MULTIPAXOS MEMBERS REMOVE 0 B"),
        ("alone", "MULTIPAXOS RULES SET 0 quota_mib 5"),
        ("alone", "MULTIPAXOS HANDOVER A"),
        ("alone", "MULTIPAXOS RECOVER other"),
        ("alone", "MULTIPAXOS BACKUP"),
        ("transaction", "SCRIPT FLUSH"),
    ],
)
def test_the_log_says_who_sent_an_administrative_command(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, way: str, act: str
) -> None:
    """That needs no audit log."""
    with ServerWithUsers(tmp_path, USERS) as site, caplog.at_level(logging.INFO):
        ann = site.log_in("ann")
        ann.ask("SET", "key", "value")

        REQUEST_PATHS[way](ann, tuple(act.encode().split()))

    admin_lines = [line for line in caplog.messages if "asks for" in line]
    assert admin_lines == [f"server A: ann at 10.0.0.5:50000 asks for {act}"]
