"""
Derives a replica's configuration, keys and certificates from its settings.

Each secret gives a cluster key, and the private key of a certificate authority (CA). So every
replica can issue its own certificate, and no password crosses the network. Replicas of different
releases must derive the same keys, so the derivation must never change.
"""

import hmac
import os

from multipaxos.configuration import cluster_key
from multipaxos.configuration.certificates import Pair, derive_ca, issue
from multipaxos.configuration.config import tables_of
from multipaxos.joining.directory import CERTIFICATE, CONFIG, write_file
from multipaxos.joining.entries import Entry
from multipaxos.joining.settings import CLUSTER, Settings
from multipaxos.joining.tuning import table_in

TEMPLATE = """\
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
PRIVATE_SETTINGS = {"founding_grace_seconds": 0.01, "rejoin_seconds": 0.05}
"""A cluster of one on loopback need not wait: no other server could know of an earlier cluster."""


def write_files(settings: Settings, own: Entry | None) -> None:
    """Write the files of the server *own*, or only those for commands. Needs the lock SERVER."""
    entries = sorted({*settings.entries, *filter(None, [own])})
    text = TEMPLATE.format(cluster=CLUSTER) + tables_of(entry.server for entry in entries)
    is_alone = len(entries) == 1 and settings.is_private
    if table := (PRIVATE_SETTINGS if is_alone else {}) | table_in(settings.tuning):
        text += "\n[settings]\n" + "".join(f"{key} = {value}\n" for key, value in table.items())
    # Servers prefer the last key of the file.
    keys = [_cluster_key(secret) for secret in reversed(settings.secrets)]
    files = {
        "cluster.key": cluster_key.written(
            keys, advice="join derives it from the secret."
        ).encode(),
        "ca.pem": trusted(settings),
        CERTIFICATE: certificate(settings, own),
        CONFIG: text.encode(),
    }
    for name, content in files.items():
        write_file(settings.directory / name, content, is_durable=False)


def _derived(secret: str, use: str) -> bytes:
    return hmac.digest(secret.encode(errors="surrogateescape"), use.encode(), "sha256")


def _cluster_key(secret: str) -> cluster_key.ClusterKey:
    return cluster_key.ClusterKey(_derived(secret, "multipaxos join: cluster key"))


def _ca(secret: str) -> Pair:
    name = f"{CLUSTER} {_cluster_key(secret).name}"
    return derive_ca(name, _derived(secret, "multipaxos join: certificate authority"))


def trusted(settings: Settings) -> bytes:
    """Return the certificates of the CAs of all the secrets."""
    return b"".join(_ca(secret).certificate for secret in settings.secrets)


def certificate(settings: Settings, own: Entry | None) -> bytes:
    """Return a certificate with its key. A client's certificate is valid for no real host."""
    uid, host = (own.uid, own.host) if own else ("client", "client.invalid")
    return b"".join(issue(_ca(settings.secrets[0]), uid, [host], expires=False))


def client_keys(settings: Settings) -> tuple[str, str]:
    """Return the certificates that a client trusts, and its own certificate with its key."""
    return trusted(settings).decode(), certificate(settings, None).decode()


def proxy_passwords(settings: Settings) -> list[str]:
    """Return the proxy's password for each secret."""
    # Two private clusters may have the same port and secret, and must not mix their data.
    place = os.fsencode(settings.directory.resolve()).hex() if settings.is_private else ""
    return [_derived(it, f"multipaxos join: proxy {place}").hex() for it in settings.secrets]
