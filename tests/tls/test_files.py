"""Invalid TLS settings, certificates and keys give a clear error when a server or client starts."""

from pathlib import Path

import pytest
from harness.certificates import CertificateAuthority

from multipaxos import connect
from multipaxos.client import BadArgumentError
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import load_config
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.runtime.tls.certificate import ServerCertificate

CONFIG_PREFIX = """
cluster = "main"

[servers.A]
peer = "127.0.0.1:7101"
client = "127.0.0.1:7001"

[tls]
"""


def startup_error(**files: Path) -> str:
    """Return why a server does not start with *files*."""
    with pytest.raises(ConfigError) as raised:
        ServerCertificate(TlsFiles(**files), warn=pytest.fail)  # type: ignore[arg-type]
    return str(raised.value)


def test_tls_paths_are_relative_to_the_configuration(tmp_path: Path) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(
        f'{CONFIG_PREFIX}certificate_file = "server.crt"\nca_file = "/ca.crt"\nhttps = true'
    )

    assert load_config(path).tls == TlsFiles(
        certificate_file=tmp_path / "server.crt", ca_file=Path("/ca.crt"), https=True
    )


@pytest.mark.parametrize(
    "line, expected_error",
    [
        ("key_file = 7", "tls.key_file must be the name of a file, in quotes, not 7"),
        ('https = "yes"', "tls.https must be true or false, not 'yes'"),
        ('cert = "a"', "tls.cert is not a known key"),
    ],
)
def test_a_tls_configuration_error_names_the_key(
    tmp_path: Path, line: str, expected_error: str
) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(CONFIG_PREFIX + line, encoding="utf-8")

    with pytest.raises(ConfigError) as raised:
        load_config(path)

    assert expected_error in str(raised.value)


@pytest.mark.parametrize(
    "encoding, end, cause", [("utf-16", "\r\n", "saved as UTF-16"), ("utf-8", "\r", "CR alone")]
)
def test_a_pem_file_with_a_bad_encoding_is_reported_with_the_cause(
    tmp_path: Path, encoding: str, end: str, cause: str
) -> None:
    """Windows PowerShell writes UTF-16."""
    certificate, key = CertificateAuthority(tmp_path).issue("server")
    for path in (key, certificate):
        path.write_bytes(path.read_text().replace("\n", end).encode(encoding))

        message = startup_error(certificate_file=certificate, key_file=key)

        assert cause in message
        assert str(path) in message
    with pytest.raises(BadArgumentError, match=cause):
        connect("rediss://127.0.0.1:1", tls_ca_file=certificate)


def test_a_server_needs_a_usable_certificate(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    certificate, key = authority.issue("server")
    _, other_key = authority.issue("other")
    _, encrypted_key = authority.issue("locked", passphrase=b"secret")
    world_readable_key = tmp_path / "open.key"
    world_readable_key.write_bytes(key.read_bytes())
    world_readable_key.chmod(0o644)
    missing_file = tmp_path / "nothing"

    assert "tls.certificate_file is missing" in startup_error(ca_file=authority.file)
    assert (
        startup_error(certificate_file=missing_file)
        == f"cannot read {missing_file}: No such file or directory"
    )
    assert startup_error(certificate_file=key) == f"the file {key} holds no certificate in PEM"
    assert "holds no private key" in startup_error(
        certificate_file=certificate, key_file=certificate
    )
    assert "does not fit" in startup_error(certificate_file=certificate, key_file=other_key)
    assert "has a passphrase" in startup_error(certificate_file=certificate, key_file=encrypted_key)
    assert f"chmod o= {world_readable_key}" in startup_error(
        certificate_file=certificate, key_file=world_readable_key
    )


def test_one_file_may_hold_certificate_and_key(tmp_path: Path) -> None:
    certificate, key = CertificateAuthority(tmp_path).issue("server")
    both = tmp_path / "both.pem"
    both.touch(mode=0o600)
    both.write_bytes(key.read_bytes() + certificate.read_bytes())

    ServerCertificate(TlsFiles(certificate_file=both), warn=pytest.fail)


def test_inconsistent_tls_arguments_are_refused(tmp_path: Path) -> None:
    ca_file = CertificateAuthority(tmp_path).file

    with pytest.raises(BadArgumentError, match="use TLS for all servers or for none"):
        connect("rediss://a:1, redis://b:1")
    with pytest.raises(BadArgumentError, match="write rediss://"):
        connect("redis://a:1", tls_ca_file=ca_file)
    with pytest.raises(BadArgumentError, match="requires tls_certificate_file"):
        connect("a:1", tls_ca_file=ca_file, tls_key_file="key")
    with pytest.raises(BadArgumentError, match="cannot read"):
        connect("a:1", tls_ca_file=tmp_path / "nothing")
