"""Logging in: passwords, certificates, floods of wrong passwords, and a changing users' file."""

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

ANN, BOB = make_user("old", write=("ann/",)), make_user(write=("bob/",))
USERS = {"ann": ANN, "bob": BOB}
SHARED_PASSWORD_SETTING = 'client_password_file = "password"'
WRONGPASS = "-WRONGPASS invalid username-password pair or user is disabled."
NOAUTH = "-NOAUTH Authentication required."


@pytest.fixture
def site(tmp_path: Path) -> ServerWithUsers:
    """Return a server with USERS and the old password."""
    return ServerWithUsers(tmp_path, USERS, SHARED_PASSWORD_SETTING)


@pytest.fixture
def hashes(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Return a list that gets each password of which a slow hash is computed."""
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
def test_the_right_password_logs_in(site: ServerWithUsers, login: str, name: str) -> None:
    """Requests behind it in the same packet wait for the verdict. RESET logs out."""
    _, info, *rest = site.connect().ask_all(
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
def test_a_wrong_password_changes_nothing(site: ServerWithUsers, login: str) -> None:
    """A stranger stays one, and a user stays that user."""
    words = tuple(login.split())

    assert site.connect().ask_all(words, ("GET", "ann/1")) == [WRONGPASS, NOAUTH]
    assert site.log_in("bob").ask_all(words, ("GET", "bob/1")) == [WRONGPASS, None]


def test_the_shared_password_keeps_all_permissions(site: ServerWithUsers) -> None:
    """Even if the file has a user of its name."""
    root = site.log_in("default", "root")

    site.replace_users({"default": make_user()})

    assert root.ask_all(("FLUSHALL",), ("SCRIPT", "FLUSH")) == ["OK", "OK"]
    assert site.connect().ask("AUTH", "pw") == WRONGPASS


def test_an_open_server_takes_any_password_of_the_default_user(tmp_path: Path) -> None:
    """As Redis does. The short form is an error, since it shows a mistake in the set-up."""
    with ServerWithUsers(tmp_path, None) as site:
        short, *others = site.connect().ask_all(
            ("AUTH", "x"), ("AUTH", "default", "x"), ("AUTH", "ann", "x"), ("FLUSHALL",)
        )

    assert short.startswith("-ERR AUTH <password> called without any password configured")
    assert others == ["OK", WRONGPASS, "OK"]


def test_the_password_of_a_client_user_is_not_a_shared_password(tmp_path: Path) -> None:
    """A server that has no users then must not start: it would be open to everybody."""
    settings = f'{SHARED_PASSWORD_SETTING}\nclient_user = "ann"'

    with ServerWithUsers(tmp_path, USERS, settings) as site:
        assert site.connect().ask_all(("AUTH", "root"), ("PING",)) == [WRONGPASS, NOAUTH]
    with pytest.raises(ConfigError, match="needs a users_file"):
        ServerWithUsers(tmp_path, None, settings)


def test_a_password_is_hashed_once(site: ServerWithUsers, hashes: list[bytes]) -> None:
    """Once the right password is known, a wrong one needs no hash either."""
    clients = [site.connect() for _ in range(300)]

    for client, password in zip(clients, ["stale", "stale", "old"] * 100, strict=True):
        client.send(("AUTH", "ann", password))
    site.run(0)
    guesses = site.connect().ask_all(*[("AUTH", "ann", str(number)) for number in range(100)])

    assert [client.read() for client in clients] == [[WRONGPASS], [WRONGPASS], ["OK"]] * 100
    assert guesses == [WRONGPASS] * 100
    assert hashes == [b"stale", b"old"]


def test_a_padded_password_does_not_lock_out_the_plain_one(site: ServerWithUsers) -> None:
    """To scrypt, zero bytes at a password's end make no difference."""
    replies = site.connect().ask_all(("AUTH", "ann", "old\0"), ("AUTH", "ann", "old"))

    assert replies == ["OK", "OK"]


def test_a_flood_of_wrong_passwords_blocks_no_other_client(
    site: ServerWithUsers, hashes: list[bytes]
) -> None:
    """Users are served while a hash is computed, and another host's login takes the next turn."""
    bob, ann = site.log_in("bob"), site.connect()
    flood = [site.connect(host="10.6.6.6") for _ in range(200)]
    for number, client in enumerate(flood):
        client.send(("AUTH", "ann", str(number)))

    bob.send(("PING",))
    assert bob.read()[-1] == "PONG"
    ann.send(("AUTH", "ann", "old"))
    site.run(0)

    assert ann.read() == ["OK"]
    assert hashes.index(b"old") <= 3


@pytest.mark.parametrize("leaving", ["connectionLost", "readConnectionLost"])
def test_a_client_that_leaves_costs_no_hash(
    site: ServerWithUsers, hashes: list[bytes], leaving: str
) -> None:
    """So a flood ends when its connections do. An orderly close looks like a half-close."""
    clients = [site.connect() for _ in range(50)]
    for number, client in enumerate(clients):
        client.send(("AUTH", "ann", str(number)))
    site.reactor.advance(1)

    for client in clients:
        getattr(client.connection, leaving)()
    site.run(0)

    assert hashes == [b"0"]


def test_a_hash_that_fails_is_not_remembered(site: ServerWithUsers) -> None:
    """The same password is accepted once there is memory for its hash."""

    def fail(*_: object) -> bool:
        raise MemoryError

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("multipaxos.runtime.node.logins.verify_password", fail)
        assert site.connect().ask("AUTH", "bob", "pw") == WRONGPASS

    assert site.connect().ask("AUTH", "bob", "pw") == "OK"


def test_wrong_passwords_are_counted_and_their_log_lines_rate_limited(
    site: ServerWithUsers, caplog: pytest.LogCaptureFixture
) -> None:
    """An unknown name is not logged, because it may be a password."""
    site.connect().ask("AUTH", "ann", "hunter2")
    for _ in range(99):
        site.connect().send(("AUTH", "hunter2", "ann"))
    site.run(3 * LOG_INTERVAL_SECONDS)

    assert [line for line in caplog.messages if "password" in line] == [
        "server A: refused a wrong password for ann from 10.0.0.5:50000",
        "server A: refused 99 wrong passwords, the last for an unknown user from 10.0.0.5:50000",
    ]
    assert "acl_access_denied_auth:100" in site.log_in("bob").ask("INFO", "stats")


def login_delay_seconds(site: ServerWithUsers, host: str, login: str) -> float:
    """Return how long a new connection from *host* waits for the reply to *login*."""
    began: float = site.reactor.seconds()
    site.connect(host=host).ask(*login.split())
    return round(float(site.reactor.seconds()) - began, 6)


@pytest.mark.parametrize("guess", ["AUTH x", "AUTH ann x", "AUTH nobody x", "HELLO 3 AUTH ann x"])
@pytest.mark.parametrize("host", ["10.6.6.6", "2001:db8::{}"])
def test_repeated_wrong_passwords_are_slowed_down(
    site: ServerWithUsers, guess: str, host: str
) -> None:
    """A new connection does not help, nor another address of the same IPv6 network."""
    waits = [
        login_delay_seconds(site, host.format(attempt), guess)
        for attempt in range(UNDELAYED_FAILURES_MAX + 2)
    ]
    site.run(FAILURE_EXPIRY_SECONDS)

    assert waits == [0] * UNDELAYED_FAILURES_MAX + [DELAY_SECONDS] * 2
    assert login_delay_seconds(site, host.format(1), guess) == 0


def test_throttling_delays_only_a_users_first_login_from_the_guessing_host(
    site: ServerWithUsers,
) -> None:
    """If that were quick, the guesser would not need to wait for its refusals."""
    assert login_delay_seconds(site, "10.6.6.6", "AUTH bob pw") == 0
    for number in range(200):
        site.connect(host="10.6.6.6").send(("AUTH", "bob", str(number)))
    impatient = site.connect(host="10.6.6.6")
    impatient.send(("AUTH", "root"))
    impatient.connection.connectionLost()

    assert login_delay_seconds(site, "10.6.6.6", "AUTH bob pw") == 0
    assert login_delay_seconds(site, "10.0.0.5", "AUTH root") == 0
    assert [login_delay_seconds(site, "10.6.6.6", "AUTH root") for _ in range(2)] == [
        DELAY_SECONDS,
        0,
    ]
    assert impatient.read() == []


def test_more_connections_get_no_more_tries(site: ServerWithUsers) -> None:
    """But a pool of connections with one password needs only one turn."""
    for _ in range(UNDELAYED_FAILURES_MAX):
        site.connect().ask("AUTH", "x")
    clients = [site.connect() for _ in range(5)]
    for client, password in zip(clients, ("1", "root", "2", "root", "3"), strict=True):
        client.send(("AUTH", password))

    for expected in ([0], [0, 1, 3], [0, 1, 2, 3], [0, 1, 2, 3, 4]):
        site.reactor.advance(DELAY_SECONDS)
        assert [index for index, client in enumerate(clients) if client.read()] == expected


def test_a_user_who_is_removed_during_the_delay_is_refused(site: ServerWithUsers) -> None:
    """The verdict counts when it is told."""
    for _ in range(UNDELAYED_FAILURES_MAX):
        site.connect().ask("AUTH", "bob", "x")
    client = site.connect()
    client.send(("AUTH", "bob", "pw"))
    site.run(0)

    site.write_file("users.toml", format_users_file({"ann": ANN}))
    site.server.logins.set_users({"ann": ANN})
    site.run(DELAY_SECONDS)

    assert client.read() == [WRONGPASS]


def test_the_throttle_remembers_only_the_most_recent_hosts(
    site: ServerWithUsers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So many addresses cannot fill the memory."""
    monkeypatch.setattr(login_throttle, "HOSTS_MAX", 2)
    for host in (
        ["10.6.6.1"] * UNDELAYED_FAILURES_MAX + ["10.6.6.2"] * UNDELAYED_FAILURES_MAX + ["10.6.6.3"]
    ):
        login_delay_seconds(site, host, "AUTH x")

    assert [login_delay_seconds(site, f"10.6.6.{n}", "AUTH x") for n in (2, 1)] == [
        DELAY_SECONDS,
        0,
    ]


# ------------------------------------------------------------------------------------- certificates


@pytest.mark.parametrize(
    "common_name, reply", [("ann.example.org", b"+OK"), ("ann", NOAUTH.encode())]
)
def test_a_certificate_logs_in_as_its_user(tmp_path: Path, common_name: str, reply: bytes) -> None:
    """It ends with its entry in the file. One that no user has needs a password."""
    authority = CertificateAuthority(tmp_path)
    authority.issue("server")
    authority.issue(common_name)
    ca = tmp_path / "ca.crt"
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(tmp_path / f"{common_name}.crt", tmp_path / f"{common_name}.key")
    certificate = ServerCertificate(tls_files_for(authority, user_ca_file=ca), warn=print)

    with ServerWithUsers(
        tmp_path, {"ann": User(certificates=("ann.example.org",), write=("ann/",))}
    ) as site:
        port = TlsConnections(
            site.server.port, certificate, clock=site.reactor, plaintext_reply=b""
        )
        client = TlsClient(port, site.reactor, context)

        assert (
            client.exchange(request("RESET") + request("SET", "ann/1", "1")).split(b"\r\n")[1]
            == reply
        )
        assert client.exchange(request("GET", "bob/1")).startswith(b"-NO")
        site.replace_users({"ann": User(write=("ann/",))})
        site.run(1)
        assert client.transport.is_open() == (reply != b"+OK")


# ---------------------------------------------------------------------------------- a changing file


def test_a_password_is_changed_with_no_failed_request(site: ServerWithUsers) -> None:
    """Dropping the old password ends only the connections that still use it."""
    early = site.log_in("ann", "old")

    site.replace_users(USERS | {"ann": make_user("old", "new", write=("ann/",))})
    switched = site.log_in("ann", "new")
    assert early.ask("INCR", "ann/n") == site.log_in("ann", "old").ask("INCR", "ann/n") - 1
    site.replace_users(USERS | {"ann": make_user("new", write=("ann/",))})

    assert switched.ask("INCR", "ann/n") == 3
    assert (early.transport.is_open(), switched.transport.is_open()) == (False, True)
    assert site.connect().ask("AUTH", "ann", "old") == WRONGPASS


def test_a_granted_right_reaches_open_connections(site: ServerWithUsers) -> None:
    """They stay open."""
    bob = site.log_in("bob")

    site.replace_users({"bob": make_user(write=("b",), read=("shared/",))})

    assert (bob.ask("GET", "shared/1"), bob.transport.is_open()) == (None, True)


@pytest.mark.parametrize(
    "rest", [{}, {"bob": make_user(read=("bob/",))}], ids=["removed", "narrowed"]
)
def test_a_revoked_users_connections_end(site: ServerWithUsers, rest: dict[str, User]) -> None:
    """That includes a watch, an open transaction, and a client that reads no replies."""
    idle, watcher, queuing, not_reading = (site.log_in("bob") for _ in range(4))
    ann = site.log_in("ann", "old")
    watcher.ask("MULTIPAXOS", "WATCH", "0", "0", "PREFIX", "bob/")
    queuing.ask_all(("MULTI",), ("SET", "bob/1", "1"))
    not_reading.connection.pauseProducing()
    not_reading.send(("SET", "bob/1", "1"))

    site.replace_users({"ann": ANN, **rest})
    assert not any(client.transport.is_open() for client in (idle, watcher, queuing))
    site.run(1)

    assert (not_reading.transport.closed, ann.transport.closed) == ("at once", None)
    assert site.log_in("default", "root").ask("GET", "bob/1") is None


def test_a_user_who_is_removed_during_the_hash_is_refused(site: ServerWithUsers) -> None:
    """The verdict follows the file as it is then."""
    bob = site.connect()
    bob.send(("AUTH", "bob", "pw"))

    site.write_file("users.toml", format_users_file({"ann": ANN}))
    site.server.logins.set_users({"ann": ANN})
    site.finish_password_hash()

    assert bob.read() == [WRONGPASS]


def test_a_file_that_is_being_copied_revokes_nobody(site: ServerWithUsers) -> None:
    """Its first half is a valid file, too."""
    bob = site.log_in("bob")

    for text in ("", format_users_file({"ann": ANN}), format_users_file(USERS)):
        site.write_file("users.toml", text)
        site.run(site.server.users_reloader.poll_seconds)
    site.run(3)

    assert (bob.transport.is_open(), site.warnings) == (True, [])


def test_a_bad_file_keeps_the_users_and_raises_an_alarm(site: ServerWithUsers) -> None:
    """The alarm ends when the file is mended."""
    site.write_file("users.toml", "[users.ann]\nadmin = 1")
    site.run(5)

    (warning,) = site.warnings
    assert warning.startswith("keeps its current users: users_file: in ")
    assert "users.ann.admin must be true or false" in site.server.alarms()["MultipaxosFilesRefused"]
    assert site.log_in("bob").ask("GET", "bob/1") is None
    site.replace_users(USERS)
    assert "MultipaxosFilesRefused" not in site.server.alarms()


@pytest.mark.parametrize(
    "settings", ["", SHARED_PASSWORD_SETTING], ids=["open", "with the old password"]
)
def test_users_are_switched_on_without_a_restart(tmp_path: Path, settings: str) -> None:
    """Clients of the old password notice nothing, but those without any are locked out."""
    with ServerWithUsers(tmp_path, None, settings) as site:
        early = site.log_in("default", "root")

        site.write_file(
            "cluster.toml", f'cluster = "main"\nusers_file = "users.toml"\n{settings}{SERVER_TOML}'
        )
        site.replace_users(USERS)

        assert site.log_in("bob").ask("GET", "bob/1") is None
        assert early.transport.is_open() == bool(settings)
        assert site.connect().ask("PING") == NOAUTH
