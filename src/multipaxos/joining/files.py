"""
Derives a replica's configuration, keys and certificates from its settings.

Each secret gives a cluster key, and the private key of a certificate authority (CA). So every
replica can issue its own certificate, and no password crosses the network. Replicas of different
releases must derive the same keys, so the derivation must never change.
"""

import hmac
import os
import ssl
import tempfile

from multipaxos.configuration import cluster_key
from multipaxos.configuration.certificates import Pair, derive_ca, issue
from multipaxos.configuration.config import tables_of
from multipaxos.joining.directory import CONFIG, write_file
from multipaxos.joining.entries import Entry
from multipaxos.joining.settings import CLUSTER, Settings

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
PRIVATE_SETTINGS = """
[settings]
# No other server could know of an earlier cluster.
founding_grace_seconds = 0.01
rejoin_seconds = 0.05
"""


def write_files(settings: Settings, own: Entry | None) -> None:
    """Write the files of the server *own*, or only those for commands. Needs the lock SERVER."""
    entries = sorted({*settings.entries, *filter(None, [own])})
    text = TEMPLATE.format(cluster=CLUSTER) + tables_of(entry.server for entry in entries)
    if len(entries) == 1 and entries[0].is_loopback:
        text += PRIVATE_SETTINGS
    # Servers prefer the last key of the file.
    keys = [_cluster_key(secret) for secret in reversed(settings.secrets)]
    files = {
        "cluster.key": cluster_key.written(keys).encode(),
        "ca.pem": _trusted(settings),
        "replica.pem": _certificate(settings, own),
        CONFIG: text.encode(),
    }
    for name, content in files.items():
        write_file(settings.directory / name, content, is_durable=False)


def client_context(settings: Settings) -> ssl.SSLContext:
    """Return a client's TLS context. The server's files will not do: they may have old secrets."""
    # The module ssl takes a private key only from a file.
    with tempfile.NamedTemporaryFile(dir=_scratch(settings), prefix=".client-") as file:
        file.write(_certificate(settings, None))
        file.flush()
        context = ssl.create_default_context(cadata=_trusted(settings).decode())
        context.load_cert_chain(file.name)
    return context


def _scratch(settings: Settings) -> str | None:
    """Return a place for a temporary file. A container may have no other than the directory."""
    return str(settings.directory) if os.access(settings.directory, os.W_OK) else None


def _derived(secret: str, use: str) -> bytes:
    return hmac.digest(secret.encode(errors="surrogateescape"), use.encode(), "sha256")


def _cluster_key(secret: str) -> cluster_key.ClusterKey:
    return cluster_key.ClusterKey(_derived(secret, "multipaxos join: cluster key"))


def _ca(secret: str) -> Pair:
    name = f"{CLUSTER} {_cluster_key(secret).name}"
    return derive_ca(name, _derived(secret, "multipaxos join: certificate authority"))


def _trusted(settings: Settings) -> bytes:
    return b"".join(_ca(secret).certificate for secret in settings.secrets)


def _certificate(settings: Settings, own: Entry | None) -> bytes:
    """Return a certificate with its key. A client's certificate is valid for no real host."""
    uid, host = (own.uid, own.host) if own else ("client", "client.invalid")
    return b"".join(issue(_ca(settings.secrets[0]), uid, [host], expires=False))
