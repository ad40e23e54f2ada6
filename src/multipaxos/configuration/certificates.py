"""A cluster's own certificate authority (CA), and the certificates that it gives to servers."""

import ssl
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

CA_DAYS = 3650
SERVER_DAYS = 820
"""Apple's systems refuse a server's certificate that lasts longer than 825 days."""

CLOCK_MARGIN = timedelta(days=1)
UNLIMITED_VALIDITY = (
    datetime(1970, 1, 1, tzinfo=UTC),
    datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC),
)
"""The dates of a certificate that does not expire (RFC 5280, 4.1.2.5)."""


class CertificateAndKey(NamedTuple):
    """A *certificate* and its private *key*, in PEM."""

    certificate: bytes
    key: bytes


def make_ca(cluster: str) -> CertificateAndKey:
    """Return a new CA for *cluster*."""
    return _build_ca(cluster, ec.generate_private_key(ec.SECP256R1()), days=CA_DAYS)


def derive_ca(cluster: str, seed: bytes) -> CertificateAndKey:
    """Return a CA that does not expire. Whoever knows the random *seed* gets the same CA."""
    # A number of 31 bytes is below the order of the curve.
    key = ec.derive_private_key(int.from_bytes(seed[:31]) + 1, ec.SECP256R1())
    return _build_ca(cluster, key, days=None)


def _build_ca(
    cluster: str, key: ec.EllipticCurvePrivateKey, *, days: int | None
) -> CertificateAndKey:
    name = _common_name(f"multipaxos CA of {cluster}")
    usage = x509.KeyUsage(
        key_cert_sign=True,
        crl_sign=True,
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        _certificate_builder(name, key, days=days)
        .issuer_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
    )
    return _to_pem(builder.sign(key, hashes.SHA256()), key)


def issue(
    ca: CertificateAndKey, uid: str, hosts: Sequence[str], *, expires: bool = True
) -> CertificateAndKey:
    """Return a certificate for server *uid* at *hosts*. Raises ValueError if *ca* is invalid."""
    ca_certificate = x509.load_pem_x509_certificate(ca.certificate)
    ca_key = serialization.load_pem_private_key(ca.key, password=None)
    if not (
        isinstance(ca_key, ec.EllipticCurvePrivateKey)
        and ca_key.public_key() == ca_certificate.public_key()
    ):
        raise ValueError("the key is not that of the certificate")
    key = ec.generate_private_key(ec.SECP256R1())
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key())
    # CLI commands on the server's host present it too, if the servers ask for client certificates.
    uses = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    names = dict.fromkeys(map(_host_name, hosts))
    days = SERVER_DAYS if expires else None
    builder = (
        _certificate_builder(_common_name(f"multipaxos server {uid}"), key, days=days)
        .issuer_name(ca_certificate.subject)
        .add_extension(issuer, critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
    )
    return _to_pem(builder.sign(ca_key, hashes.SHA256()), key)


def hosts_of(certificate: x509.Certificate) -> list[str]:
    """Return the names and addresses that *certificate* is for."""
    values = (extension.value for extension in certificate.extensions)
    name_lists = (value for value in values if isinstance(value, x509.SubjectAlternativeName))
    return [str(name.value) for names in name_lists for name in names]


def why_untrusted(certificate: Path, key: Path, *, ca: Path, host: str) -> str | None:
    """Return why a client that trusts *ca* would refuse *certificate* at *host*, if it would."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        server = context.wrap_bio(to_server, to_client, server_side=True)
        client = ssl.create_default_context(cafile=ca).wrap_bio(
            to_client, to_server, server_hostname=host
        )
        for side in (client, server, client):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as error:
        return str(getattr(error, "verify_message", error)).removesuffix(".")
    return None


def _certificate_builder(
    name: x509.Name, key: ec.EllipticCurvePrivateKey, *, days: int | None
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    public = key.public_key()
    if days is None:
        not_before, not_after = UNLIMITED_VALIDITY
    else:
        not_before = now - CLOCK_MARGIN
        not_after = now + timedelta(days=days)
    return x509.CertificateBuilder(
        subject_name=name,
        public_key=public,
        serial_number=x509.random_serial_number(),
        not_valid_before=not_before,
        not_valid_after=not_after,
    ).add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)


def _common_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host.removesuffix("."))


def _to_pem(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> CertificateAndKey:
    pem = serialization.Encoding.PEM
    unencrypted = serialization.NoEncryption()
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, unencrypted)
    return CertificateAndKey(certificate.public_bytes(pem), private)
