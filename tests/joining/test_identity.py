"""How a replica finds its own entry in the peer list, and when its server may start."""

import socket
from pathlib import Path

import pytest

from multipaxos import BadArgumentError, ConfigError, join
from multipaxos.joining import identity
from multipaxos.joining.application.supervisor import Supervisor
from multipaxos.joining.identity import ClientOnly, check_startable, find_local_entry
from multipaxos.joining.peer_list import Entry, ResolvedAddresses
from multipaxos.joining.settings import read_settings

LOCAL_ADDRESS = ResolvedAddresses(local=("10.0.0.1",))
REMOTE_ADDRESS = ResolvedAddresses(remote=("10.0.0.2",))
SECRET = "s" * 32


class FakeHost:
    """A machine with a host name, a view of DNS and a *directory*."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.name = directory, "4f1c0de"
        self.dns: dict[str, ResolvedAddresses] = {}

    def find_local_entry(self, peers: str, me: str | None = None) -> Entry | ClientOnly:
        """Return the entry that a replica on this host identifies as its own."""
        return find_local_entry(
            read_settings(peers, me=me, secret=SECRET, directory=self.directory)
        )

    def set_directory_owner(self, entry: str) -> None:
        """Let the directory belong to *entry*."""
        (self.directory / "replica").write_text(f"{entry}\n")


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeHost:
    """Return a host on which no name resolves."""
    host = FakeHost(tmp_path)
    monkeypatch.setattr(socket, "gethostname", lambda: host.name)
    monkeypatch.setattr(
        identity, "resolve_entry", lambda entry: host.dns.get(entry.host, ResolvedAddresses())
    )
    return host


def test_the_host_name_decides_before_any_address(host: FakeHost) -> None:
    """A pod may get the address that DNS still has for another pod."""
    host.name, host.dns = "APP-1", {"app-10.app": LOCAL_ADDRESS}

    assert host.find_local_entry("app-1.app, app-10.app") == Entry("app-1.app")


def test_a_replica_keeps_looking_while_names_do_not_resolve(host: FakeHost) -> None:
    host.dns = {"app-0": REMOTE_ADDRESS}
    unsure = host.find_local_entry("app-0, ap-1")
    host.dns["ap-1"] = REMOTE_ADDRESS
    sure = host.find_local_entry("app-0, ap-1")
    host.dns["ap-1"] = LOCAL_ADDRESS

    assert isinstance(unsure, ClientOnly)
    assert isinstance(sure, ClientOnly)
    assert (unsure.is_certain, sure.is_certain) == (False, True)
    assert "unless it is ap-1" in unsure.reason
    assert host.find_local_entry("app-0, ap-1") == Entry("ap-1")


def test_two_entries_on_one_host_need_the_me_argument(host: FakeHost) -> None:
    host.dns = {"a": LOCAL_ADDRESS, "b": LOCAL_ADDRESS}
    with pytest.raises(ConfigError, match="a, b are all on this machine: pass me"):
        host.find_local_entry("a, b")

    assert host.find_local_entry("a, b", me="b") == Entry("b")
    assert host.find_local_entry("a, b", me="c") == ClientOnly("c is not among a, b")
    host.set_directory_owner("a")
    assert host.find_local_entry("a, b") == Entry("a")


def test_a_respelled_name_or_a_shared_volume_is_refused(host: FakeHost) -> None:
    host.set_directory_owner("app-0")
    host.dns = {"app-0.app": LOCAL_ADDRESS}
    error_pattern = r"belongs to app-0, but this replica is app-0\.app"

    with pytest.raises(ConfigError, match=error_pattern):
        host.find_local_entry("app-0.app")
    with pytest.raises(BadArgumentError, match=error_pattern):
        join("app-0.app", me="app-0.app", secret=SECRET, directory=host.directory)


def test_a_directory_with_the_state_of_an_embedded_server_is_refused(host: FakeHost) -> None:
    """A program that ran an in-process server before using ``join`` must not start empty."""
    for name in ("A.state", "A.lock"):
        (host.directory / name).touch()

    with pytest.raises(ConfigError, match=r"A\.state is the state of another server than app-0"):
        host.find_local_entry("app-0", me="app-0")


@pytest.mark.parametrize("me", [None, "app-2"])
def test_a_voter_that_has_left_the_list_keeps_its_server(host: FakeHost, me: str | None) -> None:
    """The voter may still be a member of the cluster."""
    host.set_directory_owner("app-2")

    assert host.find_local_entry("app-0, app-1", me) == Entry("app-2")


@pytest.mark.parametrize(
    "addresses, error",
    [
        (ResolvedAddresses(), "does not resolve yet"),
        (REMOTE_ADDRESS, "is at 10.0.0.2, which is not this machine"),
        (
            ResolvedAddresses(LOCAL_ADDRESS.local, REMOTE_ADDRESS.remote),
            "stands for several replicas",
        ),
    ],
)
def test_a_server_starts_only_if_its_name_resolves_to_this_host_alone(
    host: FakeHost, addresses: ResolvedAddresses, error: str
) -> None:
    """Otherwise each replica of a scaled service would bootstrap its own cluster."""
    host.dns = {"app": addresses}
    with pytest.raises(ConfigError, match=error):
        check_startable(host.directory, Entry("app"))

    host.dns = {"app": LOCAL_ADDRESS}
    check_startable(host.directory, Entry("app"))


def test_a_permanently_stopped_server_stays_down(host: FakeHost) -> None:
    host.dns = {"app": LOCAL_ADDRESS}
    stopped = host.directory / "app.stopped"
    stopped.write_text("Its state differs.")

    with pytest.raises(ConfigError, match=f"Its state differs. When .* 'rm {stopped}'"):
        check_startable(host.directory, Entry("app"))


UNEXPANDED_PATHS = [
    '"/data"',
    "'/data'",
    '"data"/x',
    "$HOME/x",
    "x/${NAME}",
    "x/$(POD)",
    "%APPDATA%/x",
]


@pytest.mark.parametrize("directory", UNEXPANDED_PATHS)
def test_a_voter_refuses_a_directory_with_quotes_or_a_variable(host, monkeypatch, directory):
    """A voter's state would end up outside its volume. A client has no state."""
    monkeypatch.chdir(host.directory)
    monkeypatch.setenv("MULTIPAXOS_STATE_DIR", directory)
    host.dns = {"app-0": LOCAL_ADDRESS}

    with pytest.raises(BadArgumentError, match="quotes or an unexpanded variable"):
        join("localhost", secret=SECRET)
    with pytest.raises(ConfigError, match="quotes or an unexpanded variable"):
        Supervisor(read_settings("app-0", me=None, secret=SECRET))._identify_replica()  # noqa: SLF001

    client_settings = read_settings("app-0", me="client", secret=SECRET)
    assert Supervisor(client_settings)._identify_replica() is None  # noqa: SLF001
    assert not [*host.directory.iterdir()]


def test_a_voter_with_data_in_an_unexpanded_directory_only_warns(host, monkeypatch, caplog):
    monkeypatch.chdir(host.directory)
    settings = read_settings("app-0", me="app-0", secret=f'"${SECRET}"', directory='"data"')
    settings.directory.mkdir()
    (settings.directory / "app-0.state").touch()

    assert Supervisor(settings)._identify_replica(from_any_process=True) == Entry("app-0")  # noqa: SLF001
    assert "quotes or an unexpanded variable" in caplog.text
    assert settings.secrets == (f'"${SECRET}"',)


@pytest.mark.parametrize(
    "directory",
    ["data", "O'Brien/data", "users'/x", "c$/data", "a%20b%20c", "a$b", "kids'", 'a "big" app'],
)
def test_ordinary_names_are_not_taken_for_quotes_or_variables(tmp_path, monkeypatch, directory):
    (tmp_path / "$work").mkdir()
    monkeypatch.chdir(tmp_path / "$work")

    assert not read_settings("app-0", "app-0", SECRET, directory).is_directory_unexpanded
    absolute = tmp_path / "$work" / directory
    assert not read_settings("app-0", "app-0", SECRET, absolute).is_directory_unexpanded
