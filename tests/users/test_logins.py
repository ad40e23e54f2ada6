"""Tests of logging in: passwords, certificates, throttling, and reloading the users' file."""

import ssl
from pathlib import Path

import pytest
from harness.certificates import CertificateAuthority
from harness.virtual.clients import request
from harness.virtual.tls import TlsClient, tls_files_for
from harness.virtual.users import SERVER_TOML, ServerWithUsers, make_user

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.password_hash import verify_password
from multipaxos.configuration.users import User, format_users_file
from multipaxos.front_end import login_throttle
from multipaxos.front_end.login_throttle import (
    DELAY_SECONDS,
    FAILURE_EXPIRY_SECONDS,
    LOG_INTERVAL_SECONDS,
    UNDELAYED_FAILURES_MAX,
)
from multipaxos.runtime.tls.certificate import ServerCertificate
from multipaxos.runtime.tls.connections import TlsConnections

ANN = make_user("old", write=("ann/",))
BOB = make_user(write=("bob/",))
USERS = {"ann": ANN, "bob": BOB}
SHARED_PASSWORD_SETTING = 'client_password_file = "password"'
WRONGPASS = "-WRONGPASS invalid username-password pair or user is disabled."
NOAUTH = "-NOAUTH Authentication required."


@pytest.fixture
def cluster(tmp_path: Path) -> ServerWithUsers:
    """Return a server with USERS and the shared password."""
    return ServerWithUsers(tmp_path, USERS, SHARED_PASSWORD_SETTING)


@pytest.fixture
def hashes(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Return a list that records each password that the server hashes."""
    computed: list[bytes] = []

    def recording_verify(password: bytes, hashed: str) -> bool:
        computed.append(password)
        return verify_password(password, hashed)

    monkeypatch.setattr("multipaxos.runtime.node.logins.verify_password", recording_verify)
    return computed


# ---------------------------------------------------------------------------------------- passwords


@pytest.mark.parametrize(
    "login, name",
    [
        ("AUTH ann old", "ann"),
        ("HELLO 2 AUTH ann old SETNAME x", "ann"),
        ("AUTH root", "default"),
        ("auth default root", "default"),
        ("HELLO 3 AUTH default root", "default"),
    ],
)
def test_the_right_password_logs_in(cluster: ServerWithUsers, login: str, name: str) -> None:
    """Requests in the same packet must wait for the password check."""
    _, info, *rest = cluster.connect().ask_all(
        tuple(login.split()),
        ("CLIENT", "INFO"),
        ("SET", "ann/1", "1"),
        ("RESET",),
        ("GET", "ann/1"),
    )

    assert f" user={name} " in info
    assert rest == ["OK", "RESET", NOAUTH]


@pytest.mark.parametrize(
    "login",
    [
        "AUTH old",
        "AUTH ann pw",
        "AUTH ann root",
        "AUTH Ann old",
        "AUTH eve pw",
        "HELLO 3 AUTH ann x",
    ],
)
def test_a_wrong_password_changes_nothing(cluster: ServerWithUsers, login: str) -> None:
    command = tuple(login.split())

    assert cluster.connect().ask_all(command, ("GET", "ann/1")) == [WRONGPASS, NOAUTH]
    assert cluster.log_in("bob").ask_all(command, ("GET", "bob/1")) == [WRONGPASS, None]


def test_the_shared_password_keeps_all_permissions(cluster: ServerWithUsers) -> None:
    root = cluster.log_in("default", "root")

    cluster.replace_users({"default": make_user()})

    assert root.ask_all(("FLUSHALL",), ("SCRIPT", "FLUSH")) == ["OK", "OK"]
    assert cluster.connect().ask("AUTH", "pw") == WRONGPASS


def test_an_open_server_takes_any_password_of_the_default_user(tmp_path: Path) -> None:
    """As in Redis, AUTH without a user name is an error on an open server."""
    with ServerWithUsers(tmp_path, None) as cluster:
        short, *others = cluster.connect().ask_all(
            ("AUTH", "x"), ("AUTH", "default", "x"), ("AUTH", "ann", "x"), ("FLUSHALL",)
        )

    assert short.startswith("-ERR AUTH <password> called without any password configured")
    assert others == ["OK", WRONGPASS, "OK"]


def test_the_password_of_a_client_user_is_not_a_shared_password(tmp_path: Path) -> None:
    """Without a users' file, such a server would be open to everybody."""
    # With client_user, the password file only holds the password with which clients log in.
    settings = f'{SHARED_PASSWORD_SETTING}\nclient_user = "ann"'

    with ServerWithUsers(tmp_path, USERS, settings) as cluster:
        assert cluster.connect().ask_all(("AUTH", "root"), ("PING",)) == [WRONGPASS, NOAUTH]
    with pytest.raises(ConfigError, match="needs a users_file"):
        ServerWithUsers(tmp_path, None, settings)


def test_a_password_is_hashed_once(cluster: ServerWithUsers, hashes: list[bytes]) -> None:
    """Once the right password is known, a wrong one needs no hash either."""
    clients = [cluster.connect() for _ in range(300)]

    for client, password in zip(clients, ["stale", "stale", "old"] * 100, strict=True):
        client.send(("AUTH", "ann", password))
    cluster.run(0)
    guesses = cluster.connect().ask_all(*[("AUTH", "ann", str(number)) for number in range(100)])

    assert [client.read() for client in clients] == [[WRONGPASS], [WRONGPASS], ["OK"]] * 100
    assert guesses == [WRONGPASS] * 100
    assert hashes == [b"stale", b"old"]


def test_a_padded_password_does_not_lock_out_the_plain_one(cluster: ServerWithUsers) -> None:
    """To scrypt, zero bytes at a password's end make no difference."""
    replies = cluster.connect().ask_all(("AUTH", "ann", "old\0"), ("AUTH", "ann", "old"))

    assert replies == ["OK", "OK"]


def test_a_flood_of_wrong_passwords_blocks_no_other_client(
    cluster: ServerWithUsers, hashes: list[bytes]
) -> None:
    bob = cluster.log_in("bob")
    ann = cluster.connect()
    flood = [cluster.connect(host="10.6.6.6") for _ in range(200)]
    for number, client in enumerate(flood):
        client.send(("AUTH", "ann", str(number)))

    bob.send(("PING",))
    assert bob.read()[-1] == "PONG"
    ann.send(("AUTH", "ann", "old"))
    cluster.run(0)

    assert ann.read() == ["OK"]
    assert hashes.index(b"old") <= 3


@pytest.mark.parametrize("leaving", ["connectionLost", "readConnectionLost"])
def test_a_client_that_leaves_costs_no_hash(
    cluster: ServerWithUsers, hashes: list[bytes], leaving: str
) -> None:
    """A flood must end when its connections do. An orderly close looks like a half-close."""
    clients = [cluster.connect() for _ in range(50)]
    for number, client in enumerate(clients):
        client.send(("AUTH", "ann", str(number)))
    cluster.reactor.advance(1)

    for client in clients:
        getattr(client.connection, leaving)()
    cluster.run(0)

    assert hashes == [b"0"]


def test_a_hash_that_fails_is_not_remembered(cluster: ServerWithUsers) -> None:

    def fail(*_: object) -> bool:
        raise MemoryError

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("multipaxos.runtime.node.logins.verify_password", fail)
        assert cluster.connect().ask("AUTH", "bob", "pw") == WRONGPASS

    assert cluster.connect().ask("AUTH", "bob", "pw") == "OK"


def test_wrong_passwords_are_counted_and_their_log_lines_rate_limited(
    cluster: ServerWithUsers, caplog: pytest.LogCaptureFixture
) -> None:
    """An unknown name is not logged, because it may be a password."""
    cluster.connect().ask("AUTH", "ann", "hunter2")
    for _ in range(99):
        cluster.connect().send(("AUTH", "hunter2", "ann"))
    cluster.run(3 * LOG_INTERVAL_SECONDS)

    assert [line for line in caplog.messages if "password" in line] == [
        "server A: refused a wrong password for ann from 10.0.0.5:50000",
        "server A: refused 99 wrong passwords, the last for an unknown user from 10.0.0.5:50000",
    ]
    assert "acl_access_denied_auth:100" in cluster.log_in("bob").ask("INFO", "stats")


def login_delay_seconds(cluster: ServerWithUsers, host: str, login: str) -> float:
    """Return how long a new connection from *host* waits for the reply to *login*."""
    began: float = cluster.reactor.seconds()
    cluster.connect(host=host).ask(*login.split())
    return round(float(cluster.reactor.seconds()) - began, 6)


@pytest.mark.parametrize("guess", ["AUTH x", "AUTH ann x", "AUTH nobody x", "HELLO 3 AUTH ann x"])
@pytest.mark.parametrize("host", ["10.6.6.6", "2001:db8::{}"])
def test_repeated_wrong_passwords_are_slowed_down(
    cluster: ServerWithUsers, guess: str, host: str
) -> None:
    waits = [
        login_delay_seconds(cluster, host.format(attempt), guess)
        for attempt in range(UNDELAYED_FAILURES_MAX + 2)
    ]
    cluster.run(FAILURE_EXPIRY_SECONDS)

    assert waits == [0] * UNDELAYED_FAILURES_MAX + [DELAY_SECONDS] * 2
    assert login_delay_seconds(cluster, host.format(1), guess) == 0


def test_throttling_delays_only_a_users_first_login_from_the_guessing_host(
    cluster: ServerWithUsers,
) -> None:
    """If a correct guess were answered at once, an attacker would not need to wait for refusals."""
    assert login_delay_seconds(cluster, "10.6.6.6", "AUTH bob pw") == 0
    for number in range(200):
        cluster.connect(host="10.6.6.6").send(("AUTH", "bob", str(number)))
    impatient = cluster.connect(host="10.6.6.6")
    impatient.send(("AUTH", "root"))
    impatient.connection.connectionLost()

    assert login_delay_seconds(cluster, "10.6.6.6", "AUTH bob pw") == 0
    assert login_delay_seconds(cluster, "10.0.0.5", "AUTH root") == 0
    delays = [login_delay_seconds(cluster, "10.6.6.6", "AUTH root") for _ in range(2)]
    assert delays == [DELAY_SECONDS, 0]
    assert impatient.read() == []


def test_more_connections_get_no_more_tries(cluster: ServerWithUsers) -> None:
    """Connections that send the same password, as a pool does, share one delay."""
    for _ in range(UNDELAYED_FAILURES_MAX):
        cluster.connect().ask("AUTH", "x")
    clients = [cluster.connect() for _ in range(5)]
    for client, password in zip(clients, ("1", "root", "2", "root", "3"), strict=True):
        client.send(("AUTH", password))

    for expected in ([0], [0, 1, 3], [0, 1, 2, 3], [0, 1, 2, 3, 4]):
        cluster.reactor.advance(DELAY_SECONDS)
        assert [index for index, client in enumerate(clients) if client.read()] == expected


def test_a_user_who_is_removed_during_the_delay_is_refused(cluster: ServerWithUsers) -> None:
    for _ in range(UNDELAYED_FAILURES_MAX):
        cluster.connect().ask("AUTH", "bob", "x")
    client = cluster.connect()
    client.send(("AUTH", "bob", "pw"))
    cluster.run(0)

    cluster.write_file("users.toml", format_users_file({"ann": ANN}))
    cluster.server.logins.set_users({"ann": ANN})
    cluster.run(DELAY_SECONDS)

    assert client.read() == [WRONGPASS]


def test_the_throttle_remembers_only_the_most_recent_hosts(
    cluster: ServerWithUsers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise an attacker with many addresses could exhaust the memory."""
    monkeypatch.setattr(login_throttle, "HOSTS_MAX", 2)
    hosts = ["10.6.6.1"] * UNDELAYED_FAILURES_MAX + ["10.6.6.2"] * UNDELAYED_FAILURES_MAX
    for host in (*hosts, "10.6.6.3"):
        login_delay_seconds(cluster, host, "AUTH x")

    delays = [login_delay_seconds(cluster, f"10.6.6.{n}", "AUTH x") for n in (2, 1)]
    assert delays == [DELAY_SECONDS, 0]


# ------------------------------------------------------------------------------------- certificates


@pytest.mark.parametrize(
    "common_name, reply", [("ann.example.org", b"+OK"), ("ann", NOAUTH.encode())]
)
def test_a_certificate_logs_in_as_its_user(tmp_path: Path, common_name: str, reply: bytes) -> None:
    authority = CertificateAuthority(tmp_path)
    authority.issue("server")
    authority.issue(common_name)
    ca = tmp_path / "ca.crt"
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(tmp_path / f"{common_name}.crt", tmp_path / f"{common_name}.key")
    certificate = ServerCertificate(tls_files_for(authority, user_ca_file=ca), warn=print)

    with ServerWithUsers(
        tmp_path, {"ann": User(certificates=("ann.example.org",), write=("ann/",))}
    ) as cluster:
        port = TlsConnections(
            cluster.server.port, certificate, clock=cluster.reactor, plaintext_reply=b""
        )
        client = TlsClient(port, cluster.reactor, context)

        replies = client.exchange(request("RESET") + request("SET", "ann/1", "1"))
        assert replies.split(b"\r\n")[1] == reply
        assert client.exchange(request("GET", "bob/1")).startswith(b"-NO")
        cluster.replace_users({"ann": User(write=("ann/",))})
        cluster.run(1)
        assert client.transport.is_open() == (reply != b"+OK")


# ---------------------------------------------------------------------------------- a changing file


def test_a_password_is_changed_with_no_failed_request(cluster: ServerWithUsers) -> None:
    early = cluster.log_in("ann", "old")

    cluster.replace_users(USERS | {"ann": make_user("old", "new", write=("ann/",))})
    switched = cluster.log_in("ann", "new")
    assert early.ask("INCR", "ann/n") == cluster.log_in("ann", "old").ask("INCR", "ann/n") - 1
    cluster.replace_users(USERS | {"ann": make_user("new", write=("ann/",))})

    assert switched.ask("INCR", "ann/n") == 3
    assert (early.transport.is_open(), switched.transport.is_open()) == (False, True)
    assert cluster.connect().ask("AUTH", "ann", "old") == WRONGPASS


def test_a_granted_right_reaches_open_connections(cluster: ServerWithUsers) -> None:
    bob = cluster.log_in("bob")

    cluster.replace_users({"bob": make_user(write=("b",), read=("shared/",))})

    assert (bob.ask("GET", "shared/1"), bob.transport.is_open()) == (None, True)


@pytest.mark.parametrize(
    "rest", [{}, {"bob": make_user(read=("bob/",))}], ids=["removed", "narrowed"]
)
def test_a_revoked_users_connections_end(cluster: ServerWithUsers, rest: dict[str, User]) -> None:
    idle, watcher, queuing, not_reading = (cluster.log_in("bob") for _ in range(4))
    ann = cluster.log_in("ann", "old")
    # Subscribe to changes under a prefix, as with etcd's watch.
    watcher.ask("MULTIPAXOS", "WATCH", "0", "0", "PREFIX", "bob/")
    queuing.ask_all(("MULTI",), ("SET", "bob/1", "1"))
    not_reading.connection.pauseProducing()
    not_reading.send(("SET", "bob/1", "1"))

    cluster.replace_users({"ann": ANN, **rest})
    assert not any(client.transport.is_open() for client in (idle, watcher, queuing))
    cluster.run(1)

    assert (not_reading.transport.closed, ann.transport.closed) == ("at once", None)
    assert cluster.log_in("default", "root").ask("GET", "bob/1") is None


def test_a_user_who_is_removed_during_the_hash_is_refused(cluster: ServerWithUsers) -> None:
    bob = cluster.connect()
    bob.send(("AUTH", "bob", "pw"))

    cluster.write_file("users.toml", format_users_file({"ann": ANN}))
    cluster.server.logins.set_users({"ann": ANN})
    cluster.finish_password_hash()

    assert bob.read() == [WRONGPASS]


def test_a_file_that_is_being_copied_revokes_nobody(cluster: ServerWithUsers) -> None:
    """The first half of the file is itself a valid file."""
    bob = cluster.log_in("bob")

    for text in ("", format_users_file({"ann": ANN}), format_users_file(USERS)):
        cluster.write_file("users.toml", text)
        cluster.run(cluster.server.users_reloader.poll_seconds)
    cluster.run(3)

    assert (bob.transport.is_open(), cluster.warnings) == (True, [])


def test_a_bad_file_keeps_the_users_and_raises_an_alarm(cluster: ServerWithUsers) -> None:
    cluster.write_file("users.toml", "[users.ann]\nadmin = 1")
    cluster.run(5)

    (warning,) = cluster.warnings
    assert warning.startswith("keeps its current users: users_file: in ")
    assert (
        "users.ann.admin must be true or false" in cluster.server.alarms()["MultipaxosFilesRefused"]
    )
    assert cluster.log_in("bob").ask("GET", "bob/1") is None
    cluster.replace_users(USERS)
    assert "MultipaxosFilesRefused" not in cluster.server.alarms()


@pytest.mark.parametrize(
    "settings", ["", SHARED_PASSWORD_SETTING], ids=["open", "with the old password"]
)
def test_users_are_switched_on_without_a_restart(tmp_path: Path, settings: str) -> None:
    with ServerWithUsers(tmp_path, None, settings) as cluster:
        early = cluster.log_in("default", "root")

        cluster.write_file(
            "cluster.toml", f'cluster = "main"\nusers_file = "users.toml"\n{settings}{SERVER_TOML}'
        )
        cluster.replace_users(USERS)

        assert cluster.log_in("bob").ask("GET", "bob/1") is None
        assert early.transport.is_open() == bool(settings)
        assert cluster.connect().ask("PING") == NOAUTH
