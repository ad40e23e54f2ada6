"""Tests of the audit log, which records who wrote which keys, and of logging admin commands."""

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
def cluster(tmp_path: Path) -> ServerWithUsers:
    """Return a server with an audit log."""
    return ServerWithUsers(tmp_path, USERS, AUDIT_SETTING)


def read_audit_log(
    cluster: ServerWithUsers, *fields: str, name: str = "audit.jsonl"
) -> list[tuple[Any, ...]]:
    """Return these *fields* of each line."""
    lines = (cluster.directory / name).read_text().splitlines()
    return [tuple(json.loads(line)[field] for field in fields) for line in lines]


@pytest.mark.parametrize("request_path", REQUEST_PATHS)
def test_each_write_gets_one_audit_line_on_every_request_path(
    cluster: ServerWithUsers, request_path: str
) -> None:
    ann = cluster.log_in("ann")

    REQUEST_PATHS[request_path](ann, (b"MSET", b'a\n"\xff', b"hunter2", "é".encode(), b"hunter2"))

    link_in_progress = cluster.server.instance
    link = link_in_progress - 1
    assert read_audit_log(cluster, "server", "user", "address", "command", "keys", "link") == [
        ("A", "ann", "10.0.0.5:50000", "MSET", ['a\n"\\xff', "é"], link)
    ]
    assert "hunter2" not in (cluster.directory / "audit.jsonl").read_text()


@pytest.mark.slow
def test_repeated_writes_get_a_line_each(cluster: ServerWithUsers) -> None:
    """A script's repeated writes may be merged for replication."""
    ann = cluster.log_in("ann")
    push = ("RPUSH", "q", "x")

    ann.ask_all(push, push, ("MULTI",), push, push, ("EXEC",))
    ann.ask("EVAL", "for i = 1, 2000 do redis.call('RPUSH', 'q', i) end", "0")

    assert read_audit_log(cluster, "command", "keys") == [("RPUSH", ["q"])] * 2004


LONG_WRITES: dict[str, list[tuple[str, ...]]] = {
    "transaction": [("MULTI",), *[("INCR", "n")] * 50, ("EXEC",)],
    "script": [("EVAL", "for i = 1, 50 do redis.call('INCR', 'n') end", "0")],
}


@pytest.mark.parametrize("ending", ["reply", "client leaves", "server stops"])
@pytest.mark.parametrize("is_proxied", [False, True])
@pytest.mark.parametrize("kind", LONG_WRITES)
def test_a_large_write_is_audited_in_time_slices(
    cluster: ServerWithUsers,
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
    is_proxied: bool,
    ending: str,
) -> None:
    """Other clients are served between slices, and the reply waits for the last audit line."""
    call_later = cluster.reactor.callLater
    ann = ProxyHarness(cluster).connect() if is_proxied else cluster.connect()
    ann.ask("AUTH", "ann", "pw")
    bob = cluster.log_in("bob")
    commands = LONG_WRITES[kind]
    # Make each time slice a single step, at a distinct virtual time.
    monkeypatch.setattr(time_slices, "SLICE_SECONDS", 0)
    monkeypatch.setattr(audit_log, "TIME_SLICE_SECONDS", 0)
    monkeypatch.setattr(audit_log, "BLOCK_BYTES", 0)
    monkeypatch.setattr(cluster.reactor, "callLater", lambda s, *call: call_later(s or 1e-6, *call))

    ann.send(*commands)
    cluster.run_until(lambda: read_audit_log(cluster))
    assert bob.ask("GET", "bob/1") is None
    assert len(read_audit_log(cluster)) < 50
    if ending == "reply":
        cluster.run_until(lambda: len(ann.read()) > len(commands))
    elif ending == "client leaves":
        ann.connection.connectionLost()
        cluster.run(1)
    else:
        cluster.stop("A")

    assert read_audit_log(cluster, "command", "keys") == [("INCR", ["n"])] * 50


def test_the_log_names_a_client_that_is_dropped_for_its_memory(
    cluster: ServerWithUsers, caplog: pytest.LogCaptureFixture
) -> None:
    """A client that is still sending sees only a broken connection, and not the error."""
    cluster.server.port.memory_budget.bytes_max = 2**19

    cluster.log_in("bob").send(("SET", "bob/1", "x" * 2**20))

    assert caplog.messages[-1] == (
        "server A: disconnects a client of user bob at 10.0.0.5:50000: "
        "all clients together may hold 524,288 bytes, and it holds the most"
    )


def test_a_refused_or_aborted_write_is_not_audited(cluster: ServerWithUsers) -> None:
    bob = cluster.log_in("bob")

    bob.ask_all(("SET", "ann/1", "1"), ("WATCH", "bob/1"))
    cluster.log_in("ann").ask("SET", "bob/1", "1")
    bob.ask_all(("MULTI",), ("DEL", "bob/1"), ("EXEC",))

    assert read_audit_log(cluster, "user", "command") == [("ann", "SET")]


def test_scripts_that_share_a_link_keep_their_users(cluster: ServerWithUsers) -> None:
    clients = {name: cluster.log_in(name) for name in USERS}
    for name, client in clients.items():
        client.send(wrap_in_script([(b"INCR", f"{name}/n".encode())]))
    cluster.run(1)

    link = cluster.server.instance - 1
    assert read_audit_log(cluster, "user", "keys", "link") == [
        ("ann", ["ann/n"], link),
        ("bob", ["bob/n"], link),
    ]


def test_a_write_is_audited_even_if_its_client_disconnects(cluster: ServerWithUsers) -> None:
    """A write with an unknown outcome has no link. A script reports what it wrote in any case."""
    plain = cluster.log_in("bob")
    scripting = cluster.log_in("bob")

    plain.send(("SET", "bob/1", "1"))
    scripting.send(wrap_in_script([(b"SET", b"bob/2", b"1")]))
    cluster.reactor.advance(0)
    scripting.connection.connectionLost()
    cluster.run(1)
    plain.send(("SET", "bob/3", "1"))
    plain.connection.connectionLost()

    lines = [(keys, link is not None) for keys, link in read_audit_log(cluster, "keys", "link")]
    assert sorted(lines) == [(["bob/1"], True), (["bob/2"], True), (["bob/3"], False)]


def test_no_line_is_lost_in_a_rotation(cluster: ServerWithUsers) -> None:
    """The server needs no signal, whether the file is moved or truncated."""
    bob = cluster.log_in("bob")
    path = cluster.directory / "audit.jsonl"

    bob.ask("SET", "bob/1", "1")
    path.rename(path.with_name("moved"))
    bob.ask("SET", "bob/2", "1")
    path.with_name("copied").write_bytes(path.read_bytes())
    path.write_bytes(b"")
    bob.ask("SET", "bob/3", "1")

    files = [
        read_audit_log(cluster, "keys", name=name) for name in ("moved", "copied", "audit.jsonl")
    ]
    assert files == [[(["bob/1"],)], [(["bob/2"],)], [(["bob/3"],)]]
    assert path.stat().st_mode & 0o007 == 0


def test_an_audit_log_that_fails_stops_no_write(
    cluster: ServerWithUsers, caplog: pytest.LogCaptureFixture
) -> None:
    bob = cluster.log_in("bob")
    path = cluster.directory / "audit.jsonl"
    path.unlink()
    path.mkdir()

    replies = [bob.ask("INCR", "bob/n") for _ in range(3)]
    path.rmdir()
    bob.ask("DEL", "bob/n")

    assert (replies, read_audit_log(cluster, "command")) == ([1, 2, 3], [("DEL",)])
    assert [line for line in caplog.messages if "audit.jsonl" in line] == [
        f"server A: cannot write {path}: Is a directory",
        f"server A: writes {path} again; lines lost: 3",
    ]


def test_a_full_disk_leaves_only_whole_lines(cluster: ServerWithUsers) -> None:
    """A program that reads the file would stop at a line that is cut off."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)

    def record(key: str) -> None:
        outcome = Chosen(link=1, result=None)
        cluster.server.port.audit_log.record_script_writes(
            ConnectionState(), [("DEL", key)], outcome
        )

    record("before")
    size = (cluster.directory / "audit.jsonl").stat().st_size
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 10, limits[1]))
    try:
        record("cut off")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    record("after")

    assert read_audit_log(cluster, "keys") == [(["before"],), (["after"],)]


def test_a_server_does_not_start_without_its_audit_log(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"audit_file: cannot write .*: No such file"):
        ServerWithUsers(tmp_path, USERS, 'audit_file = "missing/audit.jsonl"')


@pytest.mark.slow
@pytest.mark.parametrize(
    "request_path, admin_command",
    [
        *((request_path, "FLUSHALL") for request_path in REQUEST_PATHS),
        ("with an id", "MULTIPAXOS MEMBERS REMOVE 0 B"),
        ("alone", "MULTIPAXOS RULES SET 0 quota_mib 5"),  # Changes a replicated setting.
        ("alone", "MULTIPAXOS HANDOVER A"),  # Transfers the mastership.
        ("alone", "MULTIPAXOS RECOVER other"),  # Forces a new cluster after quorum loss.
        ("alone", "MULTIPAXOS BACKUP"),
        ("transaction", "SCRIPT FLUSH"),
    ],
)
def test_the_log_says_who_sent_an_administrative_command(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, request_path: str, admin_command: str
) -> None:
    with ServerWithUsers(tmp_path, USERS) as cluster, caplog.at_level(logging.INFO):
        ann = cluster.log_in("ann")
        ann.ask("SET", "key", "value")

        REQUEST_PATHS[request_path](ann, tuple(admin_command.encode().split()))

    admin_lines = [line for line in caplog.messages if "asks for" in line]
    assert admin_lines == [f"server A: ann at 10.0.0.5:50000 asks for {admin_command}"]
