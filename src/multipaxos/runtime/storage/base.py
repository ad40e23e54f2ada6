"""What both storage formats share: opening, identity checks and error reporting."""

import hashlib
import os
import sqlite3
from abc import ABC, abstractmethod
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar

from multipaxos.chain.effects import Save
from multipaxos.chain.links import DecidedLink, DurableState, Snapshot, Updates
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.state_machine import StateMachine
from multipaxos.runtime.codec import MalformedDatagramError
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage.file_system import REAL_FILES, FileSystem, Place

FORMAT = 4
"""The version of both file formats. A newer one is refused, never guessed at."""
FORMAT_WITHOUT_CHARTER = 3
"""
The previous version, which is still read. It does not record the members.

Such a file keeps its format until the chain has a charter. Until then the server can be downgraded;
afterwards, the older program would vote by outdated rules.
"""
SUFFIXES = {"sqlite": ".sqlite3", "json": ".json"}


class DamagedError(Exception):
    """A state file exists but is corrupt; the message says how."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """Whose state a file holds. *file* is a random id that ties it to the lock file's count."""

    format: int
    cluster: str
    uid: str
    machine_kind: str
    file: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """A state file's contents after *saves* saves."""

    identity: Identity
    saves: int
    state: DurableState


def checksum(text: bytes) -> str:
    """Return the checksum of *text*."""
    return hashlib.sha256(text).hexdigest()


def check(text: bytes, expected: str) -> bytes:
    """Return *text* if its checksum is the *expected* one; DamagedError otherwise."""
    if checksum(text) != expected:
        raise DamagedError("its checksum is wrong")
    return text


class FileStorage(ABC):
    """
    The :class:`~multipaxos.runtime.ports.Storage` of a real server, in one file of *directory*.

    Links are replayed with *machine* and *sessions_max*.

    State: the *place*, once opened; the file's identity; the last saved state. After a failed save
    the disk's contents are uncertain, so all further saves are refused.

    The file is opened on first use, which may raise StorageError.
    """

    kind: ClassVar[str]

    def __init__(
        self,
        directory: Path,
        *,
        cluster: str,
        uid: str,
        machine: StateMachine,
        sessions_max: int,
        history_max: int,
        files: FileSystem = REAL_FILES,
    ) -> None:
        self.files = files
        self.path = Path(directory) / f"{uid}{SUFFIXES[self.kind]}"
        self.machine = machine
        self.sessions_max = sessions_max
        self.history_max = history_max
        self.identity = Identity(
            format=FORMAT,
            cluster=cluster,
            uid=uid,
            machine_kind=machine.kind,
            file=os.urandom(8).hex(),
        )
        self._place: Place | None = None
        self._state: DurableState | None = None
        self._saves = 0
        self._has_failed = False

    def load(self) -> DurableState | None:
        """Return the last saved state, or None if there is none; raise StorageError if in doubt."""
        if self._place is None:
            self._open()
        return self._state

    def save(self, save: Save) -> None:
        """Make *save* durable, or raise StorageError, as every later save then does."""
        if self._has_failed:
            raise StorageError(f"an earlier save to {self.path} failed, so nothing more is saved")
        place = self._place or self._open()
        if self.identity.format < FORMAT and _knows_charter(save.state):
            self.identity = replace(self.identity, format=FORMAT)
        self._has_failed = True
        try:
            self._write(save, self._state, self._saves + 1)
        except (OSError, sqlite3.Error, MalformedDatagramError) as error:
            raise StorageError(
                f"cannot save to {self.path}: {reason(error)}. The server must stop, so that it "
                "sends nothing that it may forget: fix the cause and restart it"
            ) from error
        self._has_failed = False
        self._state = save.state
        self._saves += 1
        place.note(self.identity.file, self._saves)

    def history(self, count: int) -> list[DecidedLink]:
        """Return the newest *count* stored decided links, oldest first."""
        if self._place is None:
            self._open()
        try:
            return self._newest_links(count)
        except (sqlite3.Error, DamagedError, MalformedDatagramError) as error:
            raise StorageError(
                f"cannot read the history in {self.path}: {reason(error)}"
            ) from error

    def close(self) -> None:
        """Release the file and the lock."""
        place, self._place = self._place, None
        if place is not None:
            self._close_file()
            place.close()

    @abstractmethod
    def _read(self) -> Contents | None:
        """Return the file's contents, or None if it does not exist. Raises DamagedError."""

    @abstractmethod
    def _write(self, save: Save, before: DurableState | None, saves: int) -> None:
        """Make *save* durable; *before* is the previous state. Raises OSError or sqlite3.Error."""

    @abstractmethod
    def _newest_links(self, count: int) -> list[DecidedLink]:
        """Return the newest *count* links, the oldest first."""

    @abstractmethod
    def _close_file(self) -> None:
        """Release the file."""

    def _open(self) -> Place:
        self._place = place = Place(self.path.parent, self.identity.uid, self.files)
        try:
            self._refuse_other_kinds()
            self._take(self._read_or_refuse(), place)
        except BaseException:
            self.close()
            raise
        return place

    def _refuse_other_kinds(self) -> None:
        for kind, suffix in SUFFIXES.items():
            other = self.path.with_suffix(suffix)
            if kind != self.kind and self.files.exists(other):
                uid = self.identity.uid
                raise StorageError(
                    f"the state of {uid} is in {other}: start it with --storage-format {kind}. "
                    f"A new state would forget what {uid} promised"
                )

    def _read_or_refuse(self) -> Contents | None:
        try:
            return self._read()
        except (DamagedError, MalformedDatagramError) as error:
            uid = self.identity.uid
            raise StorageError(
                f"{self.path} is damaged: {error}. What {uid} promised is lost. "
                f"{_move_away(uid)}. Do not put an older copy in its place"
            ) from error
        except (OSError, sqlite3.Error) as error:
            raise StorageError(
                f"cannot read {self.path}: {reason(error)}. The file may be intact: fix the cause "
                "and start again"
            ) from error

    def _take(self, contents: Contents | None, place: Place) -> None:
        if contents is None:
            return
        noted = place.saves_noted(contents.identity.file)
        is_old = noted > contents.saves
        if contents.state.is_blank and not is_old and self._is_of_another_start(contents.identity):
            self._begin_anew(contents.state.birth)
            return
        self._refuse_foreign(contents.identity)
        if is_old:
            uid = self.identity.uid
            raise StorageError(
                f"{self.path} is an old copy: it was saved {contents.saves} times, but the latest "
                f"state of {uid} {noted} times (with SQLite, the file ending in -wal is part of "
                f"it). Put the newest state back. {_move_away(uid)}"
            )
        self.identity = contents.identity
        self._state = contents.state
        self._saves = contents.saves

    def _is_of_another_start(self, found: Identity) -> bool:
        kept = replace(self.identity, format=found.format, file=found.file)
        return found.uid == kept.uid and found != kept

    def _begin_anew(self, birth: str) -> None:
        """Replace a blank state, so that a first start does not fix the cluster or machine."""
        self._close_file()
        state = DurableState(birth=birth, snapshot=Snapshot(value=self.machine.initial()))
        self.save(Save(state=state))

    def _refuse_foreign(self, found: Identity) -> None:
        ours = self.identity
        if (found.cluster, found.uid) != (ours.cluster, ours.uid):
            raise StorageError(
                f"{self.path} is the state of server {found.uid} of cluster {found.cluster}, not "
                f"of {ours.uid} of {ours.cluster}. If the cluster was given a new name, give it "
                "the old one back; another cluster needs a separate directory: set it with "
                "--state-dir"
            )
        if found.machine_kind != ours.machine_kind:
            raise StorageError(
                f"{self.path} holds the state of a {found.machine_kind}, not of a "
                f"{ours.machine_kind}: a chain keeps the kind that it was founded with. Start the "
                f"server with --state-machine {found.machine_kind}. Only a new cluster, without "
                "these values, can have another kind: give it a separate directory with "
                "--state-dir"
            )


def _knows_charter(state: DurableState) -> bool:
    accepted = state.acceptor.accepted_value
    is_told = isinstance(accepted, Updates) and any(
        update.command[0] == MULTIPAXOS for update in accepted.updates
    )
    return state.snapshot.charter is not None or is_told


def _move_away(uid: str) -> str:
    return (
        f"You can move the file away and start {uid} without memory, but only while more than "
        f"half of the cluster's servers have their state: {uid} learns from them before it votes. "
        "Otherwise this file may hold the only copy of the data"
    )


def refuse_other_format(found: int, path: Path) -> None:
    """Refuse a file whose format this program cannot read."""
    if found > FORMAT:
        raise StorageError(
            f"{path} has format {found}, from a newer version of this program; this one reads "
            f"format {FORMAT}: start the newer version"
        )
    if found < 1:
        raise DamagedError(f"there is no format {found}")
    if found < FORMAT_WITHOUT_CHARTER:
        raise StorageError(
            f"{path} has format {found}, from an older version of this program; this one reads "
            f"format {FORMAT}: start the older version. To upgrade, start a new cluster with this "
            "version, copy the values there, and keep the old files"
        )


def reason(error: Exception) -> str:
    """Describe *error*, in the operating system's words for an OSError."""
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
