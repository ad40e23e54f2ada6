"""Tests of how command-line options, URLs and cluster.toml determine a client's TLS settings."""

from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from multipaxos.cli import main
from multipaxos.cli.cluster_access.connections import (
    apply_url_settings,
    client_config,
    login_options,
    parse_via,
)
from multipaxos.configuration.config import built_in_config
from multipaxos.configuration.tls_files import TlsFiles

SERVER_TOML = '[servers.A]\npeer = "127.0.0.1:7101"\nclient = "127.0.0.1:7001"\n'
TLS_FILES_TOML = 'certificate_file = "own.crt"\nkey_file = "own.key"\nca_file = "ca.crt"\n'


def effective_tls_files(directory: Path, tls: str, *options: str) -> TlsFiles | None:
    """Return what a client command uses with these *options*, and *tls* in its configuration."""
    path = directory / "cluster.toml"
    path.write_text(f'cluster = "main"\n{SERVER_TOML}{tls}', encoding="utf-8")
    tls_files: list[TlsFiles | None] = []

    @click.command()
    @login_options
    def command() -> None:
        tls_files.append(client_config(path).tls)

    CliRunner().invoke(command, options, catch_exceptions=False)
    return tls_files[0]


def test_tls_files_come_from_the_configuration(tmp_path: Path) -> None:
    """A client's host needs the certificate only if the servers require client certificates."""
    ca = tmp_path / "ca.crt"

    assert effective_tls_files(tmp_path, "") is None
    assert effective_tls_files(tmp_path, f"[tls]\n{TLS_FILES_TOML}") == TlsFiles(ca_file=ca)
    with_client_auth = effective_tls_files(
        tmp_path, f'[tls]\n{TLS_FILES_TOML}client_ca_file = "ca.crt"\n'
    )
    assert with_client_auth == TlsFiles(
        ca_file=ca,
        client_ca_file=ca,
        certificate_file=tmp_path / "own.crt",
        key_file=tmp_path / "own.key",
    )


def test_a_client_presents_the_certificate_in_its_own_configuration(tmp_path: Path) -> None:
    """A client's configuration does not say which CA the servers trust."""
    certificate = tmp_path / "own.pem"
    certificate.touch()

    assert effective_tls_files(tmp_path, '[tls]\ncertificate_file = "own.pem"\n') == TlsFiles(
        certificate_file=certificate
    )


def test_options_override_the_configuration(tmp_path: Path) -> None:
    """A certificate from the command line is not paired with the configured key."""
    with_client_auth = f'[tls]\n{TLS_FILES_TOML}client_ca_file = "ca.crt"\n'

    tls_files = effective_tls_files(tmp_path, with_client_auth, "--tls-certificate-file", "ann.pem")

    assert tls_files is not None
    assert (tls_files.certificate_file, tls_files.key_file) == (Path("ann.pem"), None)
    assert tls_files.ca_file == tmp_path / "ca.crt"
    assert effective_tls_files(tmp_path, "", "--tls-ca-file", "my.crt") == TlsFiles(
        ca_file=Path("my.crt")
    )


@pytest.mark.parametrize(
    "addresses, uses_tls",
    [("rediss://a:1,b:2", True), ("redis://a:1", False), ("a:1", False), ("A,B", False)],
)
def test_an_address_may_ask_for_tls(addresses: str, uses_tls: bool) -> None:
    config = apply_url_settings(built_in_config(), parse_via(addresses))

    assert (config.tls is not None) == uses_tls


def test_an_error_does_not_capitalize_a_file_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first letter of an error is capitalized, so it must not begin with a file name."""
    monkeypatch.chdir(tmp_path)
    Path("junk").touch()

    result = CliRunner().invoke(main, ["get", "x", "--tls-ca-file", "junk"])

    assert (result.exit_code, result.stderr) == (
        2,
        "Error: The file junk holds no certificate in PEM\n",
    )
