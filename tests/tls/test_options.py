"""How the options of a command and the configuration together say what it uses for TLS."""

from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from multipaxos.cli import main
from multipaxos.cli.connections import as_addresses_say, client_config, login_options, read_via
from multipaxos.configuration.config import built_in_config
from multipaxos.configuration.tls_files import TlsFiles

SERVER = '[servers.A]\npeer = "127.0.0.1:7101"\nclient = "127.0.0.1:7001"\n'
FILES = 'certificate_file = "own.crt"\nkey_file = "own.key"\nca_file = "ca.crt"\n'


def used(directory: Path, tls: str, *options: str) -> TlsFiles | None:
    """Return what a client command uses with these *options*, and *tls* in its configuration."""
    path = directory / "cluster.toml"
    path.write_text(f'cluster = "main"\n{SERVER}{tls}', encoding="utf-8")
    found: list[TlsFiles | None] = []

    @click.command()
    @login_options
    def command() -> None:
        found.append(client_config(path).tls)

    CliRunner().invoke(command, options, catch_exceptions=False)
    return found[0]


def test_tls_files_come_from_the_configuration(tmp_path: Path) -> None:
    """The servers' certificate need not be on a client's machine, unless clients show one."""
    ca = tmp_path / "ca.crt"

    assert used(tmp_path, "") is None
    assert used(tmp_path, f"[tls]\n{FILES}") == TlsFiles(ca_file=ca)
    asking = used(tmp_path, f'[tls]\n{FILES}client_ca_file = "ca.crt"\n')
    assert asking == TlsFiles(
        ca_file=ca,
        client_ca_file=ca,
        certificate_file=tmp_path / "own.crt",
        key_file=tmp_path / "own.key",
    )


def test_a_client_shows_the_certificate_in_its_own_configuration(tmp_path: Path) -> None:
    """That configuration does not say which CA the servers trust."""
    own = tmp_path / "own.pem"
    own.touch()

    assert used(tmp_path, '[tls]\ncertificate_file = "own.pem"\n') == TlsFiles(certificate_file=own)


def test_options_override_the_configuration(tmp_path: Path) -> None:
    """A certificate from the command line is not paired with the configured key."""
    asking = f'[tls]\n{FILES}client_ca_file = "ca.crt"\n'

    found = used(tmp_path, asking, "--tls-certificate-file", "ann.pem")

    assert found is not None
    assert (found.certificate_file, found.key_file) == (Path("ann.pem"), None)
    assert found.ca_file == tmp_path / "ca.crt"
    assert used(tmp_path, "", "--tls-ca-file", "my.crt") == TlsFiles(ca_file=Path("my.crt"))


@pytest.mark.parametrize(
    "addresses, uses_tls",
    [("rediss://a:1,b:2", True), ("redis://a:1", False), ("a:1", False), ("A,B", False)],
)
def test_an_address_may_ask_for_tls(addresses: str, uses_tls: bool) -> None:
    """If it names no scheme, the configuration decides."""
    config = as_addresses_say(built_in_config(), read_via(addresses))

    assert (config.tls is not None) == uses_tls


def test_an_error_does_not_capitalize_a_file_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A sentence begins with a capital letter; the name of a file stays as it is."""
    monkeypatch.chdir(tmp_path)
    Path("junk").touch()

    done = CliRunner().invoke(main, ["get", "x", "--tls-ca-file", "junk"])

    assert (done.exit_code, done.stderr) == (
        2,
        "Error: The file junk holds no certificate in PEM\n",
    )
