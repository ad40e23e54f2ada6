"""The arguments of ``join``, and the server ids, keys and configuration derived from them."""

import ssl
import sys
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from multipaxos import BadArgumentError, join, join_async
from multipaxos.configuration.certificates import why_untrusted
from multipaxos.configuration.cluster_key import fingerprints_of, read_keys
from multipaxos.configuration.config import load_config
from multipaxos.configuration.limits import is_uid
from multipaxos.joining.generated_files import write_files
from multipaxos.joining.peer_list import Entry, parse_entry
from multipaxos.joining.settings import JoinSettings, read_settings

OLD_SECRET, NEW_SECRET = "o" * 32, "n" * 32
PLACEHOLDER = "${SHOP_PRODUCTION_MULTIPAXOS_SECRET}"
SECRET_PATH = "/run/secrets/shop_cluster_secret"
VALID_ARGUMENTS: dict[str, Any] = {
    "peers": "app-0, app-1",
    "me": None,
    "secret": OLD_SECRET,
    "directory": "data",
}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "wrong, error",
    [
        ({"peers": None}, "the list of replicas is missing"),
        ({"peers": " , "}, "1 to 9 voters, not 0"),
        ({"peers": [f"app-{n}" for n in range(30)]}, "Any further replica is a client"),
        ({"peers": "app-0, APP-0:7001"}, "has app-0 twice"),
        ({"peers": "app:7001, app:7101"}, "every address may be used only once"),
        ({"peers": "app:65500"}, "at most 65435"),
        ({"peers": "app-0/app-1"}, "neither a host name nor an address"),
        ({"peers": "0.0.0.0"}, "means all of them"),  # noqa: S104
        ({"peers": "10.0.0.1, [2001:db8::1]"}, "use the same kind for all"),
        ({"peers": [("localhost", 7001)]}, "must be a string, not tuple"),
        ({"peers": 3}, "a string or a list of strings, not int"),
        ({"me": 0}, "me must be a string"),
        ({"secret": None}, "need a secret.*token_hex"),
        ({"secret": "hunter2"}, "at least 32 characters"),
        ({"secret": f"{OLD_SECRET},short"}, "at least 32 characters"),
        ({"secret": OLD_SECRET.encode()}, "not bytes"),
        ({"secret": "$(cat /run/secrets/shop_cluster_secret)"}, "nothing has expanded.*NEW,TEXT"),
        ({"secret": f'"{PLACEHOLDER}"'}, "nothing has expanded"),
        ({"secret": [PLACEHOLDER, PLACEHOLDER.lower()]}, "nothing has expanded"),
        ({"secret": "${SECRET}"}, "nothing has expanded"),
        ({"secret": "$SHOP_PRODUCTION_MULTIPAXOS_SECRET"}, "name of a variable.*NEW,TEXT"),
        ({"secret": SECRET_PATH}, "or a file.*NEW,TEXT"),
        ({"secret": f"{{{{ lookup('{SECRET_PATH}', '{SECRET_PATH}') }}}}"}, "nothing has expanded"),
        ({"directory": "data\node1"}, "directory has a control character"),
        ({"directory": None}, "needs a persistent directory"),
        ({"directory": ""}, "the path of a directory"),
        ({"directory": "/dev/null/data"}, "directory cannot be used"),
        ({"peers": "localhost:1, localhost:2", "directory": None}, "pass me"),
        ({"metrics": 9100}, 'metrics must be a string, such as "0.0.0.0:9100"'),
        ({"metrics": "9100"}, 'metrics must be "host:port"'),
        ({"metrics": "0.0.0.0:7001"}, "metrics needs another port than 7001"),
        ({"peers": "app-0:9000", "metrics": "[::]:9100"}, "app-0:9000 uses 9000 and 9100"),
        ({"settings": ["lease_seconds"]}, "settings must be a dict"),
        ({"settings": "lease_seconds"}, "settings must be a dict, or a string like"),
        ({"settings": {"lease_second": 2}}, "lease_second"),
        ({"settings": {"lease_seconds": "2\n[tls]"}}, "settings.lease_seconds must be"),
        ({"settings": {"lease_seconds": 0.1}}, "renewal_head_start_seconds must be below"),
        ({"settings": {"lease_reads": "no"}}, "lease_reads must be true or false"),
        ({"settings": {"transport": "udp"}}, "transport must be auto or tcp"),
        ({"timeout_seconds": 0}, "positive number"),
    ],
)
def test_a_wrong_argument_is_named_at_once(wrong: dict[str, Any], error: str) -> None:
    for function in (join, join_async):
        with pytest.raises(BadArgumentError, match=error) as caught:
            function(**VALID_ARGUMENTS | wrong)

        assert OLD_SECRET not in str(caught.value)
        assert "hunter2" not in str(caught.value)
    assert [*Path().iterdir()] == []


@pytest.mark.parametrize(
    "name, variable, same, other",
    [
        ("peers", "PEERS", "App-1:7001,app-0,\n", "app-0"),
        ("peers", "PEERS", "app-0 app-1", "app-0"),
        ("peers", "PEERS", "app-0\r\n\tapp-1\n", "app-0"),
        ("peers", "PEERS", "app-0;app-1", "app-0"),
        ("metrics", "METRICS", "[::]:9100\n", "[::]:9200"),
        ("settings", "SETTINGS", '{"lease_seconds": 2, "lease_reads": false}', "{}"),
        ("settings", "SETTINGS", "lease_reads=False,lease_seconds=2", "lease_seconds=2"),
        ("settings", "SETTINGS", "lease_seconds = 2.0\nlease_reads = false\n", "lease_reads=true"),
        ("me", "ME", "app-0:7001", "app-1"),
        ("secret", "SECRET", f"{OLD_SECRET}\n", NEW_SECRET),
        ("directory", "STATE_DIR", "./data/", "other"),
    ],
)
def test_a_variable_replaces_its_argument_but_must_not_differ(
    monkeypatch: pytest.MonkeyPatch, name: str, variable: str, same: str, other: str
) -> None:
    tuning = {"lease_seconds": 2, "lease_reads": False}
    arguments = VALID_ARGUMENTS | {"me": "app-0", "metrics": "[::]:9100", "settings": tuning}
    expected = read_settings(**arguments)

    monkeypatch.setenv(f"MULTIPAXOS_{variable}", same)
    assert read_settings(**arguments) == read_settings(**arguments | {name: None}) == expected

    monkeypatch.setenv(f"MULTIPAXOS_{variable}", other)
    with pytest.raises(BadArgumentError, match=f"{name} and the variable MULTIPAXOS_{variable}"):
        join(**arguments)


def test_a_lone_localhost_keeps_a_private_secret_of_its_own() -> None:
    first, again = (
        read_settings("localhost", me=None, secret=None, directory=None) for _ in range(2)
    )

    assert first == again
    assert first.directory == Path(".multipaxos").absolute()
    assert Path(".multipaxos/secret").stat().st_mode & 0o077 == 0
    assert Path(".multipaxos/.gitignore").read_text() == "*\n"
    elsewhere = read_settings("localhost", me=None, secret=None, directory="other")
    assert elsewhere.secrets != first.secrets


def test_the_names_of_servers_never_change() -> None:
    """Existing clusters have stored these names."""
    uids = {
        "app-0": "app-0",
        "App-0:7001": "app-0",
        "app-0:7002": "app-0-1e3e18",
        "app-0.app": "app-0-2289e9",
        "app-0.other": "app-0-7ee9a3",
        "billing-service-10.billing": "billin-10-164024",
        "192.168.100.200": "ip-200-d4ddf2",
        "[2001:db8::1]": "ip-1-4d5c56",
    }

    assert {entry: parse_entry(entry, "entry").uid for entry in uids} == uids
    assert all(map(is_uid, uids.values()))


def write_server_files(secrets: str, local_host: str) -> Path:
    """Return a directory with the files of the server *local_host*."""
    settings = read_settings("app-0, app-1", local_host, secrets, f"{local_host} {secrets}")
    settings.directory.mkdir(exist_ok=True)
    write_files(settings, settings.me)
    return settings.directory


def test_the_keys_of_a_secret_never_change() -> None:
    """Replicas of different releases must interoperate. Servers prefer the last key."""
    directory = write_server_files(f"{NEW_SECRET},{OLD_SECRET}", "app-0")
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    ca = x509.load_pem_x509_certificate((directory / "ca.pem").read_bytes())

    assert fingerprints_of(read_keys(directory / "cluster.key")) == ["405baebf", "ae90d4bc"]
    assert ca.subject.rfc4514_string() == "CN=multipaxos CA of joined ae90d4bc"
    assert ca.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest.hex() == (
        "6be6b313a039b9f8957d463405065924fc351c86"
    )
    assert {certificate["notAfter"] for certificate in context.get_ca_certs()} == {
        "Dec 31 23:59:59 9999 GMT"
    }


@pytest.mark.parametrize(
    "server, client, is_trusted",
    [
        (OLD_SECRET, f"{OLD_SECRET},{NEW_SECRET}", True),
        (f"{OLD_SECRET},{NEW_SECRET}", f"{NEW_SECRET},{OLD_SECRET}", True),
        (f"{NEW_SECRET},{OLD_SECRET}", NEW_SECRET, True),
        (OLD_SECRET, NEW_SECRET, False),
    ],
    ids=["first", "second", "third", "at once"],
)
def test_replicas_trust_each_other_at_each_step_of_a_secret_rotation(
    server: str, client: str, is_trusted: bool
) -> None:
    for presenting, trusting in ((server, client), (client, server)):
        certificate = write_server_files(presenting, "app-0") / "replica.pem"
        ca = write_server_files(trusting, "app-1")

        reason = why_untrusted(certificate, certificate, ca=ca / "ca.pem", host="app-0")

        assert (reason is None) == is_trusted


def test_the_configuration_is_secured_and_pins_the_machine_version() -> None:
    """``hold_version`` prevents automatic upgrades of the state machine's version."""
    settings = JoinSettings(
        entries=(Entry("app-0"),), me=None, secrets=(OLD_SECRET,), directory=Path.cwd()
    )

    write_files(settings, Entry("app-1"))

    config = load_config(Path.cwd() / "cluster.toml")
    assert config.tls is not None
    assert None not in (config.tls.client_ca_file, config.cluster_key_file)
    assert (config.hold_version, config.options.state_dir) == (True, Path.cwd())
    assert [str(server.peer) for server in config.servers.values()] == ["app-0:7101", "app-1:7101"]
    assert {path.stat().st_mode & 0o077 for path in Path().iterdir()} == {0}


def test_settings_reach_the_configuration_and_change_the_fingerprint() -> None:
    default = read_settings("localhost")
    tuned = read_settings("localhost", settings={"rejoin_seconds": 1e-05, "lease_reads": False})
    with_metrics = read_settings("localhost", metrics="localhost:9100")

    write_files(tuned, Entry("localhost"))

    loaded = load_config(tuned.directory / "cluster.toml").settings
    assert (loaded.rejoin_seconds, loaded.founding_grace_seconds) == (1e-05, 0.01)
    assert len({variant.fingerprint for variant in (default, tuned, with_metrics)}) == 3


@pytest.mark.parametrize("me", ["app-1", "extra", None])
def test_metrics_may_use_a_port_of_another_voter(me: str | None) -> None:
    arguments = VALID_ARGUMENTS | {
        "peers": "app-0:9000, app-1",
        "me": me,
        "metrics": "0.0.0.0:9100",
    }

    assert str(read_settings(**arguments).metrics) == "0.0.0.0:9100"


def test_a_frozen_program_can_only_be_a_client(monkeypatch: pytest.MonkeyPatch) -> None:
    """A PyInstaller executable would run the application again instead of a server."""
    monkeypatch.setattr(sys, "frozen", True, raising=False)

    with pytest.raises(BadArgumentError, match="a frozen program, as from PyInstaller"):
        join("localhost")

    assert [*Path().iterdir()] == []
    assert read_settings(**VALID_ARGUMENTS | {"me": "laptop"}).me == Entry("laptop")


@pytest.mark.parametrize("text", ["transport=tcp", 'transport = "TCP"', '{"transport": "tcp"}'])
def test_transport_is_not_written_to_the_configuration(
    monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    """The server gets the transport as an option instead."""
    monkeypatch.setenv("MULTIPAXOS_SETTINGS", text)
    settings = read_settings("localhost", settings={"transport": "tcp"})

    write_files(settings, Entry("localhost"))

    assert settings.tuning == {"transport": "tcp"}
    assert "transport" not in (settings.directory / "cluster.toml").read_text()


@pytest.mark.parametrize(
    "secrets",
    [
        (PLACEHOLDER, NEW_SECRET),
        (NEW_SECRET, PLACEHOLDER),
        (PLACEHOLDER, f"{NEW_SECRET}}}"),
        (SECRET_PATH, NEW_SECRET),
        ("op://production/shop/cluster-secret", NEW_SECRET),
        (f"{PLACEHOLDER}9f3c1a7e5b2d4f60",),
    ],
)
def test_a_placeholder_is_accepted_beside_a_secret_or_as_part_of_one(
    secrets: tuple[str, ...],
) -> None:
    """A cluster that runs with a placeholder must be able to change its secret."""
    assert read_settings(**VALID_ARGUMENTS | {"secret": ",".join(secrets)}).secrets == secrets
