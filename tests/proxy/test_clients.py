"""
Tests of logins, permissions, transactions and subscriptions through the proxy.

The proxy keeps each connection's state, but the servers check passwords and permissions.
"""

from functools import partial
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import TIMEOUT_SECONDS, ProxyHarness, send_as_proxy
from harness.virtual.users import ServerWithUsers, make_user

from multipaxos.front_end.commands import proxy_protocol
from multipaxos.front_end.commands.actions import SubscriptionKind
from multipaxos.front_end.commands.request_reader import UNAUTHENTICATED_ARGUMENT_BYTES_MAX
from multipaxos.front_end.commands.script_protocol import (
    Apply,
    ScriptCall,
    ScriptRequest,
    encode_script_request,
)
from multipaxos.front_end.commands.script_sources import script_digest
from multipaxos.front_end.login_throttle import DELAY_SECONDS, UNDELAYED_FAILURES_MAX
from multipaxos.front_end.port import channels
from multipaxos.machines.keyspace.databases import qualify_key
from multipaxos.machines.pipelines import expect_result, pack_conditional_transaction
from multipaxos.runtime.serving import proxy_connection

USERS = {"ann": make_user(write=("ann/",)), "bob": make_user(write=("",))}
SOURCE = b"return redis.call('GET', 'bob/key')"
DIGEST = script_digest(SOURCE)


@pytest.fixture
def auth_server(tmp_path: Path) -> ServerWithUsers:
    return ServerWithUsers(tmp_path, USERS, 'audit_file = "audit"')


def log_in_from(harness: ProxyHarness, host: str, login: str) -> Client:
    """Return a client at *host* that has sent AUTH with the user and password in *login*."""
    client = harness.connect()
    request_input = client.connection.request_input
    request_input.set_client_state(request_input.client_state._replace(peer_address=f"{host}:1"))
    client.send(("AUTH", *login.split()))
    return client


def reply_codes(replies: list[Any]) -> list[str]:
    """Return the first word of each reply."""
    return [str(reply).split()[0] for reply in replies]


def test_each_client_has_its_own_login(auth_server: ServerWithUsers) -> None:
    commands = "GET a, AUTH ann no, AUTH ann pw, SET a 1, AUTH bob pw, SET a 1, RESET, GET a"
    harness = ProxyHarness(auth_server)

    client = harness.connect(*commands.split(", "))
    harness.connect("HELLO 3 AUTH ann pw", "EVAL return(redis.call('INCR','ann/n')) 0")
    auth_server.run(3)

    codes = " ".join(reply_codes(client.read()))
    assert codes == "-NOAUTH -WRONGPASS OK -NOPERM OK OK RESET -NOAUTH"
    audit = (auth_server.directory / "audit").read_text()
    assert (audit.count('"user": "ann"'), audit.count('"user": "bob"')) == (1, 1)


@pytest.mark.parametrize("ann", [make_user("new", write=("ann/",)), make_user(read=("ann/",))])
def test_a_user_who_loses_a_password_or_permission_is_disconnected(
    auth_server: ServerWithUsers, ann: Any
) -> None:
    harness = ProxyHarness(auth_server)
    clients = [harness.connect(f"AUTH {name} pw", "SUBSCRIBE ann/news") for name in USERS]
    auth_server.run(1)

    auth_server.replace_users(USERS | {"ann": ann})
    auth_server.run(1)

    assert [client.transport.is_open() for client in clients] == [False, True]
    assert str(harness.log).count("closes the connections of user") == 1
    assert "of user ann, which has lost" in str(harness.log)


def test_only_valid_logins_count_against_the_limit(
    auth_server: ServerWithUsers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("multipaxos.proxy.proxy.LOGINS_MAX", 1)
    harness = ProxyHarness(auth_server)

    replies = [harness.ask(f"AUTH {login}") for login in ("ann 1", "ann 2", "ann pw", "bob pw")]

    assert reply_codes(replies) == ["-WRONGPASS", "-WRONGPASS", "OK", "-REFUSED"]


@pytest.mark.parametrize(
    "guess, login, host",
    [("ann {}", "bob", "192.0.2.1"), ("ann {}", "ann", "192.0.2.2"), ("u{} x", "ann", "192.0.2.2")],
)
def test_wrong_passwords_lock_out_no_other_user_or_host(
    auth_server: ServerWithUsers, monkeypatch: pytest.MonkeyPatch, guess: str, login: str, host: str
) -> None:
    monkeypatch.setattr("multipaxos.proxy.passwords.CONCURRENT_CHECKS_MAX", 2)
    auth_server.log_in(login)
    auth_server.log_in("ann")
    harness = ProxyHarness(auth_server)
    for number in range(80):
        log_in_from(harness, "192.0.2.1", guess.format(number))
    auth_server.run(1)

    client = log_in_from(harness, host, f"{login} pw")
    auth_server.run(1.1)

    assert client.read() == ["OK"]
    assert len(harness.proxy.login_contexts) < 10


@pytest.mark.parametrize("excess", [0, 1])
def test_an_overlong_password_does_not_lock_its_user_out(
    auth_server: ServerWithUsers, excess: int
) -> None:
    """An authenticated client can send a longer password than a server reads from the proxy."""
    password = "x" * (UNAUTHENTICATED_ARGUMENT_BYTES_MAX + excess)
    harness = ProxyHarness(auth_server)
    client = harness.connect("AUTH bob pw")
    auth_server.run(1)

    client.send(("AUTH", "ann", password))
    auth_server.run(1)
    owner = harness.connect("AUTH ann pw")
    auth_server.run(1)

    assert reply_codes(client.read()) == ["OK", "-WRONGPASS"]
    assert owner.read() == ["OK"]


@pytest.mark.parametrize("disconnects", [False, True])
def test_a_correct_guess_from_a_throttled_host_is_delayed_too(
    auth_server: ServerWithUsers, disconnects: bool
) -> None:
    """Otherwise a delay would reveal a wrong guess. A host that has logged in before is exempt."""
    auth_server.log_in("ann")
    harness = ProxyHarness(auth_server)
    log_in_from(harness, "192.0.2.2", "ann pw")
    auth_server.run(1)
    guesses = [
        log_in_from(harness, "192.0.2.1", f"ann {n}") for n in range(UNDELAYED_FAILURES_MAX + 1)
    ]
    auth_server.run(0.1)
    if disconnects:
        guesses[-1].connection.connectionLost()

    guesser, owner = (log_in_from(harness, f"192.0.2.{n}", "ann pw") for n in (1, 2))
    auth_server.run(1.5 * DELAY_SECONDS)

    assert (guesser.read(), owner.read()) == ([], ["OK"])
    auth_server.run(DELAY_SECONDS)
    assert guesser.read() == ["OK"]


@pytest.mark.parametrize("user, logged_name", [("ann", "ann"), ("my-password", "an unknown user")])
def test_the_proxy_logs_the_address_of_a_failed_login(
    auth_server: ServerWithUsers, user: str, logged_name: str
) -> None:
    """The servers see only the proxy's address."""
    harness = ProxyHarness(auth_server)
    log_in_from(harness, "192.0.2.2", "ann pw")
    auth_server.run(1)

    log_in_from(harness, "192.0.2.1", f"{user} wrong")
    auth_server.run(1)

    assert f"refused a wrong password for {logged_name} from 192.0.2.1:1" in harness.log[-1]


@pytest.mark.parametrize(
    "credentials, warnings", [((), 0), (("ann", b"pw"), 0), (("ann", b"no"), 1)]
)
def test_the_proxy_warns_once_if_its_own_password_is_wrong(
    auth_server: ServerWithUsers, credentials: Any, warnings: int
) -> None:
    """Without a valid login, the proxy's readiness check cannot detect a lost majority."""
    harness = ProxyHarness(auth_server, credentials=credentials)

    auth_server.run(7)

    assert sum("wrong password for its own user ann" in line for line in harness.log) == warnings


@pytest.mark.parametrize("large_threshold", [0, proxy_connection.LARGE_CHARACTERS])
def test_a_server_trusts_a_proxy_no_more_than_a_client(
    auth_server: ServerWithUsers, monkeypatch: pytest.MonkeyPatch, large_threshold: int
) -> None:
    """Any user may speak the proxy protocol. Large requests are checked in a separate thread."""
    monkeypatch.setattr(proxy_connection, "LARGE_CHARACTERS", large_threshold)
    ann = auth_server.log_in("ann")
    bob = auth_server.log_in("bob")
    bob.ask_all(("SET", "bob/key", "secret"), ("SCRIPT", "LOAD", SOURCE))
    before = auth_server.server.replica.snapshot.value
    # Forbidden or malformed commands, some in the internal forms that only servers should build.
    commands = [
        ("MULTIPAXOS", "RULES", "SET", "0", "quota_mib", "1"),
        ("FINGERPRINT", qualify_key(1, "ann/key")),
        ("SET", qualify_key(1, "ann/key"), "x"),
        ("PIPELINE", "9"),
        pack_conditional_transaction([expect_result(("GET", "bob/key"), "secret")], []),
        pack_conditional_transaction([("REPLY", "", "")], [("SET", "ann/key", "x")]),
        encode_script_request(
            ScriptRequest([ScriptCall(DIGEST, key_count=0, arguments=[])], conditions=[], resp=2)
        ),
        encode_script_request(ScriptRequest([Apply(("DEL", "bob/key"))], conditions=[], resp=2)),
        encode_script_request(
            ScriptRequest(
                [ScriptCall(DIGEST, 0, [])], conditions=[], resp=2, sources={DIGEST: b"return 1"}
            )
        ),
        ("SCRIPT", "no task"),
    ]
    # A call's first field is its id. Await waits for a blocking command; Changed checks a WATCH.
    calls = [
        *(
            proxy_protocol.Submit(
                1, client="c", sequence=n, since=0, command=command, is_divisible=False
            )
            for n, command in enumerate(commands)
        ),
        proxy_protocol.Await(1, 1, ("BLPOP", "bob/key", "0"), 0),
        proxy_protocol.Changed(1, {"bob/key": 0}),
        proxy_protocol.Question(1, [b"CLIENT", b"LIST"], 2),
        proxy_protocol.Question(1, [b"GET", b"ann/key"], 2),
    ]

    for call in calls:
        answer = send_as_proxy(ann, call)
        assert "NOPERM" in answer or "ERR" in answer, call

    assert auth_server.server.replica.snapshot.value == before
    # Sources fetches scripts by digest. Listen fetches the messages published after a link.
    assert "bob/key" not in send_as_proxy(ann, proxy_protocol.Sources(1, [DIGEST]))
    link = auth_server.server.instance - 1
    bob.ask_all(("PUBLISH", "bob/news", "secret"), ("PUBLISH", "ann/news", "public"))
    everything = proxy_protocol.Audiences([(SubscriptionKind.PATTERN, "*", 1)])
    received = send_as_proxy(ann, everything, proxy_protocol.Listen(1, link, waits=False))
    assert ("secret" in received, "public" in received) == (False, True)


def test_users_share_no_session(auth_server: ServerWithUsers) -> None:
    """A shared deduplication session would reveal one user's result to another."""
    ann = auth_server.log_in("ann")
    bob = auth_server.log_in("bob")
    bob.ask("SET", "ann/key", "secret")
    call = proxy_protocol.Submit(1, "c", 1, 0, ("GETDEL", "ann/key"), is_divisible=False)

    sees_secret = ["secret" in send_as_proxy(client, call) for client in (bob, bob, ann)]
    assert sees_secret == [True, True, False]


def test_the_proxy_refuses_commands_until_the_cluster_is_upgraded(
    auth_server: ServerWithUsers,
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(proxy_connection, "why_version_unserved", lambda _: "it is old")
        harness = ProxyHarness(auth_server)
        client = harness.connect("AUTH bob pw", "INCR n")
        auth_server.run(1)

    assert f"-REFUSED {proxy_protocol.UNSERVED_MACHINE}" in client.read()
    auth_server.run(1)
    assert client.ask_all(("AUTH", "bob", "pw"), ("INCR", "n")) == ["OK", 1]


def test_the_proxy_may_start_before_the_servers(auth_server: ServerWithUsers) -> None:
    harness = ProxyHarness(auth_server)
    harness.down_servers.add("A")
    early = harness.connect("AUTH bob pw")
    auth_server.run(TIMEOUT_SECONDS + 1)
    later = harness.connect("AUTH bob pw", "INCR n")

    harness.down_servers.clear()
    auth_server.run(2)

    assert (reply_codes(early.read()), later.read()) == (["-CLUSTERDOWN"], ["OK", 1])


def test_a_long_pipeline_waits_for_a_majority_only_once(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    for uid in "ABC":
        harness.kill(uid)
    cluster.run()

    clients = [harness.connect(*["EVAL return(1) 0"] * 2, *["INCR n"] * 300) for _ in range(2)]
    cluster.run(TIMEOUT_SECONDS + 0.5)

    assert [reply_codes(client.read()) for client in clients] == [["-CLUSTERDOWN"] * 302] * 2


def test_client_list_shows_named_clients_of_all_proxies_after_a_failover(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """The job queues RQ and BullMQ find their workers with CLIENT LIST."""
    other = ProxyHarness(cluster)
    harness.connect("CLIENT SETNAME here")
    other.connect("HELLO 3 SETNAME there")
    cluster.run()

    cluster.cut_off.add(cluster.master)
    cluster.run(3)

    for listed in (harness.ask("CLIENT LIST"), cluster.ask("CLIENT LIST")):
        assert (listed.count(" name=here "), listed.count(" name=there ")) == (1, 1)


def test_maxmemory_is_the_quota(cluster: Cluster, harness: ProxyHarness) -> None:
    # The 0 is the version of the settings that this change expects.
    cluster.ask("MULTIPAXOS RULES SET 0 quota_mib 1")
    cluster.run()
    for ask in (harness.ask, cluster.ask):
        assert [*ask("CONFIG GET MaxMemory save")] == ["maxmemory", str(2**20), "save", ""]


def test_the_proxy_always_reports_the_role_master(cluster: Cluster, harness: ProxyHarness) -> None:
    harness.kill(cluster.master)
    commands = ("MULTI", "INFO replication", "INCR n", "ROLE", "SENTINEL MASTERS", "EXEC")

    info, count, role, refused = harness.connect().ask_all(*(tuple(c.split()) for c in commands))[
        -1
    ]

    assert ("role:master" in info, count, role[0]) == (True, 1, "master")
    assert refused == harness.ask("MULTIPAXOS HELLO") == harness.ask("MULTIPAXOS WATCH 0 0")


@pytest.mark.slow
@pytest.mark.parametrize("fails_over", [False, True])
@pytest.mark.parametrize(
    "changes",
    [
        [],
        ["SET w 1"],
        ["SET w 1", "SET read 1", "DEL w"],
        ["SET w 1", "DEL w"],
        ["RPUSH w 1", "LPOP w"],
    ],
)
def test_exec_is_aborted_by_a_write_but_not_by_a_failover(
    cluster: Cluster, harness: ProxyHarness, changes: list[str], fails_over: bool
) -> None:
    client = harness.connect()
    client.ask_all(("SELECT", "3"), ("SET", "w", "earlier"), ("DEL", "w"))
    client.ask_all(("WATCH", "w"), ("GET", "read"), ("MULTI",), ("INCR", "n"))

    for change in ("SET other 1", *changes):
        cluster.connect("A").ask_all(("SELECT", "3"), tuple(change.split()))
    cluster.run()
    if fails_over:
        harness.kill(harness.current_server)

    assert client.ask("EXEC") == (None if changes else [1])


@pytest.mark.parametrize("has_watchers", [False, True])
def test_exec_fails_if_the_new_server_has_forgotten_what_changed(
    cluster: Cluster, harness: ProxyHarness, monkeypatch: pytest.MonkeyPatch, has_watchers: bool
) -> None:
    """The watched key may have changed. The change stream for listeners omits collections."""
    if has_watchers:
        for server in cluster.servers.values():
            server.change_log.set_listener(harness, lambda _: None)
    else:
        monkeypatch.setattr("multipaxos.runtime.node.change_log.CHANGES_MAX", 1)
    client = harness.connect()
    client.ask_all(("WATCH", "w"), ("MULTI",), ("INCR", "n"))
    for change in ("RPUSH w 1", "DEL w", "SET other 1"):
        cluster.ask(change)
    cluster.run()

    harness.kill(harness.current_server)

    assert client.ask("EXEC") is None


def test_a_subscription_lasts_from_its_confirmation_to_its_end(
    cluster: Cluster, harness: ProxyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channels, "PATTERNS_MAX", 1)
    cluster.ask("PSUBSCRIBE taken*")
    harness.ask("SSUBSCRIBE c")
    commands = "SPUBLISH c 1, SSUBSCRIBE c, PSUBSCRIBE *, SPUBLISH c 2, SUNSUBSCRIBE, SPUBLISH c 3"

    client = harness.connect("HELLO 3", *commands.split(", "))
    cluster.run()

    replies = client.read()[1:]
    assert replies.pop(2).startswith("-REFUSED a user has at most 1")
    assert replies == [
        1,
        ["ssubscribe", "c", 1],
        2,
        ["smessage", "c", "2"],
        ["sunsubscribe", "c", 0],
        1,
    ]


def test_publish_does_not_count_a_client_that_has_just_unsubscribed(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """The server's replies are delayed, so it has not yet confirmed the UNSUBSCRIBE."""
    leaving = harness.connect("SUBSCRIBE c")
    harness.connect("SUBSCRIBE c")
    cluster.run()
    connection: Any = [
        candidate for candidate in harness.sockets if candidate.uid == harness.current_server
    ][-1]
    connection.write = partial(cluster.reactor.callLater, 0.05, connection.write)

    leaving.send(("UNSUBSCRIBE",))
    publisher = harness.connect("PUBLISH c x", "PING")
    cluster.run(0.5)

    assert (publisher.read(), leaving.read()[1:]) == ([1, "PONG"], [["unsubscribe", "c", 0]])


def test_xread_blocks_from_the_moment_that_its_last_id_is_resolved(harness: ProxyHarness) -> None:
    """A key of the wrong type is an error only if it existed before XREAD blocked."""
    reader = harness.connect("XREAD BLOCK 0 STREAMS s $")
    writer = harness.connect()
    writer.ask("SET", "s", "text")
    assert harness.ask("XREAD BLOCK 0 STREAMS s $").startswith("-WRONGTYPE")

    writer.ask_all(("DEL", "s"), ("XADD", "s", "1", "f", "v"))
    harness.cluster.run_until(reader.read)

    assert reader.read() == [[["s", [["1-0", ["f", "v"]]]]]]
