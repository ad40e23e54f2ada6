"""Which entry a replica takes itself for, and when its server may start."""

import socket
from pathlib import Path

import pytest

from multipaxos import BadArgumentError, ConfigError, join
from multipaxos.joining import identity
from multipaxos.joining.identity import ClientOnly, check_startable, find_local_entry
from multipaxos.joining.peer_list import Entry, ResolvedAddresses
from multipaxos.joining.settings import read_settings
from multipaxos.joining.supervisor import Supervisor

LOCAL_ADDRESS, REMOTE_ADDRESS = (
    ResolvedAddresses(local=("10.0.0.1",)),
    ResolvedAddresses(remote=("10.0.0.2",)),
)
SECRET = "s" * 32


class FakeHost:
    """A machine with a host name, a view of DNS and a *directory*."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.name = directory, "4f1c0de"
        self.dns: dict[str, ResolvedAddresses] = {}

    def find_local_entry(self, peers: str, me: str | None = None) -> Entry | ClientOnly:
        """Return what a replica on this machine takes itself for."""
        return find_local_entry(read_settings(peers, me, SECRET, self.directory))

    def set_directory_owner(self, entry: str) -> None:
        """Let the directory belong to *entry*."""
        (self.directory / "replica").write_text(f"{entry}\n")


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeHost:
    """Return a machine on which no name resolves."""
    host = FakeHost(tmp_path)
    monkeypatch.setattr(socket, "gethostname", lambda: host.name)
    monkeypatch.setattr(
        identity, "resolve_entry", lambda entry: host.dns.get(entry.host, ResolvedAddresses())
    )
    return host


def test_the_host_name_decides_before_any_address(machine: FakeHost) -> None:
    """A pod may get the address that DNS still has for another pod."""
    machine.name, machine.dns = "APP-1", {"app-10.app": LOCAL_ADDRESS}

    assert machine.find_local_entry("app-1.app, app-10.app") == Entry("app-1.app")


def test_a_replica_keeps_looking_while_names_do_not_resolve(machine: FakeHost) -> None:
    """Its reason names the entry that may be mistyped."""
    machine.dns = {"app-0": REMOTE_ADDRESS}
    unsure = machine.find_local_entry("app-0, ap-1")
    machine.dns["ap-1"] = REMOTE_ADDRESS
    sure = machine.find_local_entry("app-0, ap-1")
    machine.dns["ap-1"] = LOCAL_ADDRESS

    assert isinstance(unsure, ClientOnly)
    assert isinstance(sure, ClientOnly)
    assert (unsure.is_certain, sure.is_certain) == (False, True)
    assert "unless it is ap-1" in unsure.reason
    assert machine.find_local_entry("app-0, ap-1") == Entry("ap-1")


def test_two_entries_on_one_host_need_the_me_argument(machine: FakeHost) -> None:
    """Unless the directory belongs to one of them already."""
    machine.dns = {"a": LOCAL_ADDRESS, "b": LOCAL_ADDRESS}
    with pytest.raises(ConfigError, match="a, b are all on this machine: pass me"):
        machine.find_local_entry("a, b")

    assert machine.find_local_entry("a, b", me="b") == Entry("b")
    assert machine.find_local_entry("a, b", me="c") == ClientOnly("c is not among a, b")
    machine.set_directory_owner("a")
    assert machine.find_local_entry("a, b") == Entry("a")


def test_a_respelled_name_or_a_shared_volume_is_refused(machine: FakeHost) -> None:
    """If the replica knows its name without DNS, ``join`` itself raises."""
    machine.set_directory_owner("app-0")
    machine.dns = {"app-0.app": LOCAL_ADDRESS}
    error_pattern = r"belongs to app-0, but this replica is app-0\.app"

    with pytest.raises(ConfigError, match=error_pattern):
        machine.find_local_entry("app-0.app")
    with pytest.raises(BadArgumentError, match=error_pattern):
        join("app-0.app", me="app-0.app", secret=SECRET, directory=machine.directory)


def test_a_directory_with_the_state_of_an_embedded_server_is_refused(machine: FakeHost) -> None:
    """A program that has moved to ``join`` would otherwise begin empty."""
    for name in ("A.state", "A.lock"):
        (machine.directory / name).touch()

    with pytest.raises(ConfigError, match=r"A\.state is the state of another server than app-0"):
        machine.find_local_entry("app-0", me="app-0")


@pytest.mark.parametrize("me", [None, "app-2"])
def test_a_voter_that_has_left_the_list_keeps_its_server(machine: FakeHost, me: str | None) -> None:
    """It may still be a member."""
    machine.set_directory_owner("app-2")

    assert machine.find_local_entry("app-0, app-1", me) == Entry("app-2")


@pytest.mark.parametrize(
    "found, said",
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
    machine: FakeHost, found: ResolvedAddresses, said: str
) -> None:
    """Otherwise each replica of a scaled service would found a cluster."""
    machine.dns = {"app": found}
    with pytest.raises(ConfigError, match=said):
        check_startable(machine.directory, Entry("app"))

    machine.dns = {"app": LOCAL_ADDRESS}
    check_startable(machine.directory, Entry("app"))


def test_a_permanently_stopped_server_stays_down(machine: FakeHost) -> None:
    """The error has the reason, and the command that clears it."""
    machine.dns = {"app": LOCAL_ADDRESS}
    (stopped := machine.directory / "app.stopped").write_text("Its state differs.")

    with pytest.raises(ConfigError, match=f"Its state differs. When .* 'rm {stopped}'"):
        check_startable(machine.directory, Entry("app"))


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
def test_a_voter_refuses_a_directory_with_quotes_or_a_variable(machine, monkeypatch, directory):
    """Its state would miss the volume. A client has no state."""
    monkeypatch.chdir(machine.directory)
    monkeypatch.setenv("MULTIPAXOS_STATE_DIR", directory)
    machine.dns = {"app-0": LOCAL_ADDRESS}

    with pytest.raises(BadArgumentError, match="quotes or an unexpanded variable"):
        join("localhost", secret=SECRET)
    with pytest.raises(ConfigError, match="quotes or an unexpanded variable"):
        Supervisor(read_settings("app-0", None, SECRET))._identify_replica()  # noqa: SLF001

    assert Supervisor(read_settings("app-0", "client", SECRET))._identify_replica() is None  # noqa: SLF001
    assert not [*machine.directory.iterdir()]


def test_a_voter_with_data_in_an_unexpanded_directory_only_warns(machine, monkeypatch, caplog):
    """It keeps its data, and its secret keeps its quotes."""
    monkeypatch.chdir(machine.directory)
    settings = read_settings("app-0", "app-0", f'"${SECRET}"', '"data"')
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
    """The name of the working directory does not matter."""
    (tmp_path / "$work").mkdir()
    monkeypatch.chdir(tmp_path / "$work")

    assert not read_settings("app-0", "app-0", SECRET, directory).is_directory_unexpanded
    absolute = tmp_path / "$work" / directory
    assert not read_settings("app-0", "app-0", SECRET, absolute).is_directory_unexpanded
