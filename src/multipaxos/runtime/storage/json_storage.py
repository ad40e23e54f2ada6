"""The state in one JSON file, rewritten on each save: slower than SQLite, but easy to inspect."""

from contextlib import closing
from hashlib import sha256

import msgspec
from typing_extensions import override

from multipaxos.chain.effects import Save
from multipaxos.chain.links import DecidedLink, DurableState
from multipaxos.runtime.codec import decode, decode_state, encode_state
from multipaxos.runtime.codec.chunked_json import to_json
from multipaxos.runtime.storage.base import (
    TEMPORARY_SUFFIX,
    CorruptStateError,
    FileIdentity,
    FileStorage,
    StateFileContents,
    decode_header,
    extract_identity,
)
from multipaxos.runtime.storage.file_system import FileSignature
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


class JsonStorage(FileStorage):
    """
    Keeps a server's state in the file ``<uid>.json``.

    Each save writes ``<uid>.json.new``, syncs it, renames it to ``<uid>.json`` and syncs the
    directory. So ``<uid>.json`` always holds a complete state, either the old or the new one.
    """

    kind = "json"

    @override
    def __post_init__(self) -> None:
        super().__post_init__()
        self._history = RecentLinks(self.history_max)
        self._file_signature: FileSignature | None = None
        """
        The file's inode, size and modification time, as recorded after our last write.

        They are used to detect changes made by other programs.
        """

    @override
    def _read(self) -> StateFileContents | None:
        try:
            encoded = self.files.read(self.path)
        except FileNotFoundError:
            return None
        content = self._parse(encoded)
        # A failed or interrupted save may have left a state that is readable but not durable. So
        # write the file again before acting on it. A sync alone is not enough once a sync has
        # failed: see RealFileSystem.rewrite.
        self._replace_file(encoded)
        self._history = RecentLinks(self.history_max)
        for number, link in content.history:
            self._history.add((number, bytes(link)))
        return StateFileContents(
            identity=extract_identity(content),
            saves=content.saves,
            state=decode_state(bytes(content.state)),
        )

    def _parse(self, encoded: bytes) -> _Content:
        if not encoded:
            raise CorruptStateError("it is empty")
        file = decode(encoded, msgspec.json.Decoder(_File))
        content = bytes(file.content)
        if sha256(content).hexdigest() != file.checksum:
            raise CorruptStateError("its checksum is wrong")
        return decode_header(content, _Content, self.path)

    @override
    def _write(self, save: Save, before: DurableState | None, saves: int) -> None:
        self._history.add_decided(save.decided)
        self._replace_file(self._encode_file(save.state, saves))

    def _encode_file(self, state: DurableState, saves: int) -> bytes:
        content = to_json(
            _Content(
                **msgspec.structs.asdict(self.identity),
                saves=saves,
                state=msgspec.Raw(encode_state(state)),
                history=[(number, msgspec.Raw(link)) for number, link in self._history],
            )
        )
        return to_json(_File(checksum=sha256(content).hexdigest(), content=msgspec.Raw(content)))

    def _replace_file(self, encoded: bytes) -> None:
        with closing(self._create_temporary()) as file:
            file.write(0, encoded)
            file.sync()
        self._file_signature = self.files.signature(self._suffixed_path(TEMPORARY_SUFFIX))
        self._commit_temporary()

    @override
    def _is_in_place(self) -> bool:
        """Return whether the file at the configured path is still the file that we last wrote."""
        return self.files.signature(self.unresolved_path) == self._file_signature

    @override
    def _newest_links(self, count: int) -> list[DecidedLink]:
        return self._history.newest(count)

    @override
    def _close_file(self) -> None:
        """Do nothing, because this storage keeps no file open between saves."""
