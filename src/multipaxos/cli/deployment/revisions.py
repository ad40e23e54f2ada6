"""
The revisions of a set-up, by which a host tells an old copy of the folder from the current one.

Each change of the hosts' files adds a line to the folder's list, and a host keeps the list that it
was given last. A folder may replace the host's files only if it has the host's newest revision. A
revision's name depends on all earlier ones, so editing an old copy does not make it current.
"""

from datetime import UTC, datetime
from hashlib import sha256

from multipaxos.cli.deployment.file_contents import REQUIREMENTS, Files

DIGITS = 16
IGNORED_SUFFIXES = (".sh", ".service", ".chain", ".chains", ".old", REQUIREMENTS)
"""These files depend on the command's release or on the cluster, and not on the operator."""


def append_revision(revisions: bytes, files: Files) -> bytes:
    """Return the list *revisions*, with a new line if its last one is not for these *files*."""
    tracked = sorted(name for name in files if not name.endswith(IGNORED_SUFFIXES))
    contents_digest = _digest(*(_digest(name.encode(), files[name]) for name in tracked))
    lines = revisions.strip().splitlines()
    last = lines[-1] if lines else b""
    if contents_digest in last.split():
        return revisions
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}".encode()
    return b"\n".join(
        [
            *lines,
            b" ".join([_digest(*last.split()[:1], contents_digest), contents_digest, now]),
            b"",
        ]
    )


def descends_from(revisions: bytes, installed: bytes) -> bool:
    """Tell whether the list *revisions* has the newest revision of the *installed* list."""
    lines = installed.strip().splitlines()
    return not lines or lines[-1].split()[0] in revisions.split()


def _digest(*parts: bytes) -> bytes:
    return sha256(b"\0".join(parts)).hexdigest()[:DIGITS].encode()
