"""Reads certificates and keys from PEM files, and explains what is wrong with them."""

from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import Certificate, load_pem_x509_certificates

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.private_file import check_private_permissions, read_with_mode

FILE_BYTES_MAX = 2**20


def read_certificates(path: Path) -> list[Certificate]:
    """Return the certificates in the file *path*, at least one; ConfigError if there is none."""
    content, _ = _read(path)
    try:
        return load_pem_x509_certificates(content)
    except ValueError as error:
        raise ConfigError(f"the file {path} holds no certificate in PEM") from error


def read_certificate_and_key(
    certificate_file: Path, key_file: Path
) -> tuple[list[Certificate], PrivateKeyTypes]:
    """Return a certificate chain and its key; ConfigError if they do not match."""
    certificates = read_certificates(certificate_file)
    key = _read_key(key_file)
    try:
        matches = key.public_key() == certificates[0].public_key()
    except (ValueError, UnsupportedAlgorithm) as error:
        raise ConfigError(
            f"the file {certificate_file} has a key of an unknown kind: {error}"
        ) from error
    if not matches:
        raise ConfigError(
            f"the key in {key_file} does not fit the certificate in {certificate_file}"
        )
    return certificates, key


def _read(path: Path) -> tuple[bytes, int]:
    """Return the content and permissions of *path*; refuse text that OpenSSL cannot read."""
    content, mode = read_with_mode(path, bytes_max=FILE_BYTES_MAX)
    if content.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        raise ConfigError(f"the file {path} is saved as UTF-16: save it as UTF-8")
    if b"-----\r" in content and b"\n" not in content:
        raise ConfigError(f"the lines of {path} end with CR alone: save it with LF or CRLF")
    return content, mode


def _read_key(path: Path) -> PrivateKeyTypes:
    content, mode = _read(path)
    try:
        key = load_pem_private_key(content, password=None)
    except TypeError as error:
        raise ConfigError(
            f"the key in {path} has a passphrase, which nobody can type here: write it without "
            f"one, as with openssl pkey -in {path} -out new.key"
        ) from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise ConfigError(f"the file {path} holds no private key in PEM") from error
    # Checked last: a certificate that was given as the key is rightly public.
    check_private_permissions(path, mode)
    return key
