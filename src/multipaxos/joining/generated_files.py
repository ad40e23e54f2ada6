"""
Generates the files of the server that an application starts by calling ``multipaxos.join()``.

All replicas share a secret, or several during a rotation. Each secret yields a cluster key for the
traffic between servers, and the private key of a certificate authority (CA). So every replica can
issue its own certificate, and no password crosses the network. Replicas of different releases must
derive the same keys, so the derivation must never change.
"""

import hmac
import json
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
"""A lone server on loopback can bootstrap at once: no peer could know of an earlier cluster."""


def write_files(settings: JoinSettings, local_entry: Entry | None) -> None:
    """
    Write the files of the server for *local_entry*, this replica's entry on the peer list.

    With None, the files serve only the command-line tools. The caller must hold the file lock that
    allows only one server to run in the directory.
    """
    entries = set(settings.entries)
    if local_entry is not None:
        entries.add(local_entry)
    text = CONFIG_TEMPLATE.format(cluster=CLUSTER_NAME)
    text += format_server_tables(entry.server for entry in sorted(entries))
    table = config_file_settings(settings.tuning)
    if len(entries) == 1 and settings.is_local_only:
        table = SINGLE_SERVER_SETTINGS | table
    if table:
        # TOML writes numbers, true and false as JSON does.
        lines = (f"{key} = {json.dumps(value)}\n" for key, value in table.items())
        text += "\n[settings]\n" + "".join(lines)
    # Servers prefer the last key of the file.
    keys = [_cluster_key(secret) for secret in reversed(settings.secrets)]
    key_file = cluster_key.format_key_file(keys, advice="join derives it from the secret.")
    files = {
        "cluster.key": key_file.encode(),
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
    if local_entry is None:
        uid = "client"
        host = "client.invalid"
    else:
        uid = local_entry.uid
        host = local_entry.host
    authority = _certificate_authority(settings.secrets[0])
    return b"".join(issue(authority, uid, [host], expires=False))


def client_credentials(settings: JoinSettings) -> tuple[str, str]:
    """Return the certificates that a client trusts, and its own certificate with its key."""
    return ca_certificates(settings).decode(), issue_certificate(settings, None).decode()


def proxy_passwords(settings: JoinSettings) -> list[str]:
    """Return the local Redis proxy's password for each secret."""
    directory_salt = ""
    if settings.is_local_only:
        # Two local-only clusters may have the same port and secret, and must not mix their data.
        directory_salt = os.fsencode(settings.directory.resolve()).hex()
    return [
        _derive_key(secret, f"multipaxos join: proxy {directory_salt}").hex()
        for secret in settings.secrets
    ]
