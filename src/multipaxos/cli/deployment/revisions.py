"""
The revision history of a deployment folder, by which ``multipaxos install`` detects an old copy.

The folder holds the files to install on each host. Each change to them adds a line to its list of
revisions, and a host keeps the list that it was given last. A folder may replace the host's files
only if it has the host's newest revision. A revision's id depends on all earlier revisions, so
editing an old copy does not make it current.
"""

from datetime import UTC, datetime
from hashlib import sha256

from multipaxos.cli.deployment.file_contents import REQUIREMENTS, Files

DIGEST_DIGITS = 16
IGNORED_SUFFIXES = (".sh", ".service", ".chain", ".chains", ".old", REQUIREMENTS)
"""Generated files, which change with our release or the cluster's chain, without any edit."""


def append_revision(revisions: bytes, files: Files) -> bytes:
    """Return *revisions*, with a line appended if *files* have changed since the last revision."""
    tracked = sorted(name for name in files if not name.endswith(IGNORED_SUFFIXES))
    contents_digest = _digest(*(_digest(name.encode(), files[name]) for name in tracked))
    lines = revisions.strip().splitlines()
    last = lines[-1] if lines else b""
    if contents_digest in last.split():
        return revisions
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}".encode()
    previous_id = last.split()[:1]  # Empty for the first revision.
    revision_id = _digest(*previous_id, contents_digest)
    lines.append(b" ".join([revision_id, contents_digest, now]))
    return b"\n".join(lines) + b"\n"


def descends_from(revisions: bytes, installed: bytes) -> bool:
    """Return whether the list *revisions* contains the newest revision of the *installed* list."""
    lines = installed.strip().splitlines()
    if not lines:
        return True
    newest_id = lines[-1].split()[0]
    return newest_id in revisions.split()


def _digest(*parts: bytes) -> bytes:
    return sha256(b"\0".join(parts)).hexdigest()[:DIGEST_DIGITS].encode()
