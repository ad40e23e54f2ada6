"""
Derives a replica's configuration, keys and certificates from its settings.

Each secret gives a cluster key, and the private key of a certificate authority (CA). So every
replica can issue its own certificate, and no password crosses the network. Replicas of different
releases must derive the same keys, so the derivation must never change.
"""

import hmac
import os

from multipaxos.configuration import cluster_key
from multipaxos.configuration.certificates import CertificateAndKey, derive_ca, issue
from multipaxos.configuration.config import format_server_tables
from multipaxos.joining.directory import CERTIFICATE_FILE, CONFIG_FILE, write_file
from multipaxos.joining.peer_list import Entry
from multipaxos.joining.settings import CLUSTER_NAME, JoinSettings
from multipaxos.joining.tuning import config_file_settings

CONFIG_TEMPLATE = """\
# join writes this file, and replaces any change. Give it to the commands with --config.
cluster = "{cluster}"
cluster_key_file = "cluster.key"
# Without this, an update of the package would keep the program from being rolled back.
hold_version = true

[options]
state_dir = "."
elect_master = true

[tls]
certificate_file = "replica.pem"
ca_file = "ca.pem"
client_ca_file = "ca.pem"
"""
SINGLE_SERVER_SETTINGS = {"founding_grace_seconds": 0.01, "rejoin_seconds": 0.05}
"""A cluster of one on loopback need not wait: no other server could know of an earlier cluster."""


def write_files(settings: JoinSettings, local_entry: Entry | None) -> None:
    """Write the files of the server *local_entry*, or only those for commands. Needs the lock SERVER."""
    entries = sorted({*settings.entries, *filter(None, [local_entry])})
    text = CONFIG_TEMPLATE.format(cluster=CLUSTER_NAME) + format_server_tables(
        entry.server for entry in entries
    )
    is_single_server = len(entries) == 1 and settings.is_local_only
    if table := (SINGLE_SERVER_SETTINGS if is_single_server else {}) | config_file_settings(
        settings.tuning
    ):
        text += "\n[settings]\n" + "".join(f"{key} = {value}\n" for key, value in table.items())
    # Servers prefer the last key of the file.
    keys = [_cluster_key(secret) for secret in reversed(settings.secrets)]
    files = {
        "cluster.key": cluster_key.format_key_file(
            keys, advice="join derives it from the secret."
        ).encode(),
        "ca.pem": ca_certificates(settings),
        CERTIFICATE_FILE: issue_certificate(settings, local_entry),
        CONFIG_FILE: text.encode(),
    }
    for name, content in files.items():
        write_file(settings.directory / name, content, is_durable=False)


def _derive_key(secret: str, purpose: str) -> bytes:
    return hmac.digest(secret.encode(errors="surrogateescape"), purpose.encode(), "sha256")


def _cluster_key(secret: str) -> cluster_key.ClusterKey:
    return cluster_key.ClusterKey(_derive_key(secret, "multipaxos join: cluster key"))


def _certificate_authority(secret: str) -> CertificateAndKey:
    name = f"{CLUSTER_NAME} {_cluster_key(secret).fingerprint}"
    return derive_ca(name, _derive_key(secret, "multipaxos join: certificate authority"))


def ca_certificates(settings: JoinSettings) -> bytes:
    """Return the certificates of the CAs of all the secrets."""
    return b"".join(_certificate_authority(secret).certificate for secret in settings.secrets)


def issue_certificate(settings: JoinSettings, local_entry: Entry | None) -> bytes:
    """Return a certificate with its key. A client's certificate is valid for no real host."""
    uid, host = (local_entry.uid, local_entry.host) if local_entry else ("client", "client.invalid")
    return b"".join(issue(_certificate_authority(settings.secrets[0]), uid, [host], expires=False))


def client_credentials(settings: JoinSettings) -> tuple[str, str]:
    """Return the certificates that a client trusts, and its own certificate with its key."""
    return ca_certificates(settings).decode(), issue_certificate(settings, None).decode()


def proxy_passwords(settings: JoinSettings) -> list[str]:
    """Return the proxy's password for each secret."""
    # Two private clusters may have the same port and secret, and must not mix their data.
    directory_salt = (
        os.fsencode(settings.directory.resolve()).hex() if settings.is_local_only else ""
    )
    return [
        _derive_key(secret, f"multipaxos join: proxy {directory_salt}").hex()
        for secret in settings.secrets
    ]
