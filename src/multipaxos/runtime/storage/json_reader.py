"""Reads ``<uid>.json``, in which releases up to 0.14.0 could store a state as one JSON object."""

from hashlib import sha256
from pathlib import Path

import msgspec

from multipaxos.runtime.codec import decode, decode_state
from multipaxos.runtime.storage.base import (
    CorruptStateError,
    FileIdentity,
    StateFileContents,
    decode_header,
    extract_identity,
)
from multipaxos.runtime.storage.file_system import FileSystem
from multipaxos.runtime.storage.history import RecentLinks


class _File(msgspec.Struct, forbid_unknown_fields=True):
    """The whole file; *checksum* covers the raw bytes of *content*."""

    checksum: str
    content: msgspec.Raw


class _Content(FileIdentity, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """
    The file's content: the fields that identify the server, followed by its state and history.

    It begins like this: ``{"format":4,"cluster":"main","uid":"A",…}``.
    """

    saves: int
    """How many times the state has been saved."""
    state: msgspec.Raw
    history: list[tuple[int, msgspec.Raw]]
    """The most recently decided links, each with its number."""


def read_json(path: Path, files: FileSystem, history: RecentLinks) -> StateFileContents:
    """Return the state in the file at *path*, and add its decided links to *history*."""
    # The last save has synced the file, but a crash may have come before it synced the file's name.
    files.sync_directory(path.parent)
    encoded = files.read(path)
    if not encoded:
        raise CorruptStateError("it is empty")
    file = decode(encoded, msgspec.json.Decoder(_File))
    if sha256(file.content).hexdigest() != file.checksum:
        raise CorruptStateError("its checksum is wrong")
    content = decode_header(bytes(file.content), _Content, path)
    for number, link in content.history:
        history.add((number, bytes(link)))
    return StateFileContents(
        identity=extract_identity(content),
        saves=content.saves,
        state=decode_state(bytes(content.state)),
    )
