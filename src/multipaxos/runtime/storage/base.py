"""
The part of a storage that is independent of its format: opening, identity checks and errors.

A storage holds a server's Paxos acceptor state, its data, and its recently decided links. An "old
copy" is a state file that was rolled back, for example by restoring the disk from a backup.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import KW_ONLY, dataclass
from operator import attrgetter
from pathlib import Path
from typing import TypeVar

import msgspec

from composable_paxos import AcceptorState, ProposalID
from multipaxos.chain.effects import Save
from multipaxos.chain.links import DecidedLink, DurableState, Link, Snapshot
from multipaxos.configuration.advice import JOIN_CLUSTER_NAME, directory_setting
from multipaxos.machines.charter import version_of_machine
from multipaxos.machines.state_machine import StateMachine
from multipaxos.runtime.codec import MalformedDatagramError, decode
from multipaxos.runtime.ports import OtherMachineError, StorageError, StorageOptionError
from multipaxos.runtime.storage.directory_lock import DirectoryLock, rescue_directory
from multipaxos.runtime.storage.file_system import REAL_FILES, FileSystem, OpenFile

REPLAY_BYTES_PER_SECOND = 32 * 2**20
"""
Converts the time spent applying links to bytes, so that slow links bring a checkpoint forward.

A short command, such as SORT with STORE, can take seconds. A restart must not replay thousands.
"""
FORMAT = 5
"""The format version of the state files that a server writes. Higher versions are refused."""
OLDEST_FORMAT = 3
"""The oldest format version that can still be read."""
LOG_SUFFIX = ".state"
SQLITE_SUFFIX = ".sqlite3"
JSON_SUFFIX = ".json"
STATE_FILE_SUFFIXES = (LOG_SUFFIX, SQLITE_SUFFIX, JSON_SUFFIX)
"""The suffixes of the files that may hold a server's state. A server writes only the log."""

TEMPORARY_SUFFIX = ".new"
"""The suffix of a state file while it is being written."""

incarnation_fields = attrgetter("birth", "founders", "founding", "votes_from")
"""
Returns the fields of a server's state that rarely change.

In order: its incarnation id (losing its state starts a new incarnation), the chain's first
members, the link that bootstrapped the chain, and the first link on which the server may vote.
"""


class CorruptStateError(Exception):
    """A state file exists but is corrupt; the message says how."""


class _Version(msgspec.Struct):
    """A file's header reduced to its format number, which the headers of all formats have."""

    format: int


class FileIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """
    Says which server's state a file holds, and for which kind of state machine.

    Every file's header begins with these fields.
    """

    format: int
    cluster: str
    uid: str
    machine: str
    file: str
    """A random id of this state file. The lock file records it with the number of saves."""


H = TypeVar("H", bound=FileIdentity)


def decode_header(encoded: bytes, header_type: type[H], path: Path) -> H:
    """
    Decode the header *encoded*, which was read from the file at *path*.

    Raises StorageError if the header names an unsupported format version.
    """
    check_format_version(decode(encoded, msgspec.json.Decoder(_Version)).format, path)
    return decode(encoded, msgspec.json.Decoder(header_type))


def extract_identity(header: FileIdentity) -> FileIdentity:
    """Return only the identity in *header*, without the fields that its storage format adds."""
    return FileIdentity(**{name: getattr(header, name) for name in FileIdentity.__struct_fields__})


@dataclass(frozen=True, slots=True, kw_only=True)
class StateFileContents:
    """The contents of a state file. *saves* is the number of times that the state was saved."""

    identity: FileIdentity
    saves: int
    state: DurableState


def build_acceptor_state(
    promised: ProposalID, accepted: ProposalID, value: Link | None
) -> AcceptorState:
    """Build the acceptor's state from stored values; raise CorruptStateError if they conflict."""
    if accepted > promised:
        raise CorruptStateError("it accepted a higher proposal than it promised")
    return AcceptorState(promised_id=promised, accepted_id=accepted, accepted_value=value)


def is_replayable(save: Save, before: DurableState) -> bool:
    """
    Return whether the new state in *save* can be rebuilt by replaying ``save.decided``.

    The replay would start from *before*, the previous state. It is not enough if the server has
    skipped log entries by copying another server's state.
    """
    if not save.decided and save.state.snapshot is not before.snapshot:
        return False
    return len(save.decided) == save.state.instance - before.instance


def switches_version(save: Save, before: DurableState) -> bool:
    """
    Return whether *save* changes the state machine's version, or adds a charter for the first time.

    Clusters that were created by old releases start without one.
    """
    old = before.snapshot.charter
    new = save.state.snapshot.charter
    return (old is None) != (new is None) or version_of_machine(old) != version_of_machine(new)


@dataclass(eq=False, repr=False)
class FileStorage(ABC):
    """
    The :class:`~multipaxos.runtime.ports.Storage` of a real server, in one file of *directory*.

    After a failed save, the disk's contents are uncertain, so all further saves are refused.

    The file is opened on first use, which may raise StorageError.
    """

    directory: Path
    _: KW_ONLY
    cluster: str
    uid: str
    machine: StateMachine
    """The state machine that is used to replay the stored entries of the replicated log."""
    sessions_max: int
    """How many client sessions the state keeps, to detect duplicate requests."""
    history_max: int
    """How many recently decided links are kept."""
    files: FileSystem = REAL_FILES
    tell: Callable[[str], None] = lambda _: None
    """Receives warnings for the operator."""
    is_only_copy: bool = False
    """Whether this is the only server with the data. If so, a missing state file is an error."""
    is_restored: bool = False
    """
    Whether the operator has said that the file is an old copy.

    If this is false, a file that turns out to be an old copy is refused.
    """
    rescues_state: Callable[[], bool] = lambda: True
    """Returns whether to write the state from memory to a new directory if its file is deleted."""

    saves = 0
    """The number of times that the state has been saved; 0 until it is loaded."""

    def __post_init__(self) -> None:
        self.directory = Path(self.directory)
        # Ignore the error if the working directory is gone: opening the storage will report that.
        with suppress(OSError):
            # Make the path absolute, because the program may change its working directory later.
            self.directory = self.directory.absolute()
        self.path = self.unresolved_path = self.directory / f"{self.uid}{LOG_SUFFIX}"
        """
        *unresolved_path* is the state file's path in the state directory.

        *path* is the file's real location. The two differ if *unresolved_path* is a symbolic link.
        """
        self.identity = FileIdentity(
            format=FORMAT,
            cluster=self.cluster,
            uid=self.uid,
            machine=self.machine.kind,
            file=os.urandom(8).hex(),
        )
        self._replay_penalty_bytes = 0
        """What slow links add to the size of the links that a restart would replay."""
        self._directory_lock: DirectoryLock | None = None
        """The locked directory; None until the storage is opened."""
        self._state: DurableState | None = None
        """The state that was last loaded or saved."""
        self._has_failed = False

    def load(self) -> DurableState | None:
        """Return the last saved state, or None if there is none. Raises StorageError."""
        if self._directory_lock is None:
            self._open()
        return self._state

    def save(self, save: Save) -> None:
        """Make *save* durable, or raise StorageError. After one failure, every save fails."""
        if self._has_failed:
            raise StorageError(f"an earlier save to {self.path} failed, so nothing more is saved")
        directory_lock = self._directory_lock or self._open()
        self.check()
        self._has_failed = True
        saves = self.saves + 1
        try:
            self._write(save, self._state, saves)
        except (OSError, MalformedDatagramError) as error:
            raise self._save_error(error) from error
        self._has_failed = False
        self._state = save.state
        self.saves = saves
        directory_lock.record_saves(self.identity.file, saves)

    def note_slow_link(self, seconds: float) -> None:
        """Bring the next checkpoint forward, because a link took *seconds* to apply."""
        self._replay_penalty_bytes += int(seconds * REPLAY_BYTES_PER_SECOND)

    def check(self) -> None:
        """
        Raise StorageError if another program has deleted, moved or changed the storage's files.

        Every later save then fails. If the state file is lost, the only copy of the state may be in
        memory, so the state is written to a new directory before the error is raised.
        """
        directory_lock = self._directory_lock
        state = self._state
        if directory_lock is None or state is None or self._has_failed:
            return
        try:
            if directory_lock.file.is_at(directory_lock.path_string) and self._is_in_place():
                return
            self._has_failed = True
            raise self._lost_file_error(directory_lock, state)
        except OSError as error:
            self._has_failed = True
            raise self._save_error(error) from error

    def history(self, count: int) -> list[DecidedLink]:
        """Return the last *count* entries of the replicated log that are on disk, oldest first."""
        if self._directory_lock is None:
            self._open()
        try:
            return self._newest_links(count)
        except (CorruptStateError, MalformedDatagramError) as error:
            raise StorageError(
                f"cannot read the history in {self.path}: {describe_error(error)}"
            ) from error

    def mark(self, *, is_running: bool) -> bool:
        """
        Record whether a running server is using this state. Return the value recorded before.

        If this returns True when a server starts, the previous server did not stop cleanly.
        """
        return self._directory_lock is not None and self._directory_lock.set_running(
            is_running=is_running
        )

    def close(self) -> None:
        """Release the file and the lock. Warn if another program has removed or changed them."""
        try:
            self.check()
        except StorageError as error:
            self.tell(str(error))
        directory_lock, self._directory_lock = self._directory_lock, None
        if directory_lock is not None:
            self._close_file()
            directory_lock.file.close()

    @abstractmethod
    def _load(self, directory_lock: DirectoryLock) -> None:
        """Read the state, and pass it to :meth:`_check_and_resume`. Raises StorageError."""

    @abstractmethod
    def _prepare_to_resume(self, state: DurableState, saves: int) -> None:
        """Prepare to continue from a loaded *state*, which has passed all checks."""

    @abstractmethod
    def _write(self, save: Save, before: DurableState | None, saves: int) -> None:
        """Make *save* durable; *before* is the previous state. Raises OSError."""

    @abstractmethod
    def _is_in_place(self) -> bool:
        """Return whether a restart would find what was written last. Raises OSError."""

    @abstractmethod
    def _newest_links(self, count: int) -> list[DecidedLink]:
        """Return the last *count* entries of the replicated log, oldest first."""

    @abstractmethod
    def _close_file(self) -> None:
        """Release the file."""

    def _suffixed_path(self, suffix: str) -> Path:
        return self.path.with_name(self.path.name + suffix)

    def _create_temporary(self) -> OpenFile:
        """
        Create the temporary file that will replace the state file.

        First remove any temporary file left over from a crash.
        """
        self.files.remove(self._suffixed_path(TEMPORARY_SUFFIX))
        return self.files.create(self._suffixed_path(TEMPORARY_SUFFIX))

    def _commit_temporary(self) -> None:
        """Durably replace the state file with the temporary file, which must have been synced."""
        self.files.rename(self._suffixed_path(TEMPORARY_SUFFIX), self.path)
        self.files.sync_directory(self.path.parent)

    def _open(self) -> DirectoryLock:
        self._directory_lock = directory_lock = DirectoryLock(self.directory, self.uid, self.files)
        try:
            self._load(directory_lock)
        except BaseException:
            self._state = None
            self.close()
            raise
        return directory_lock

    def _rescue(self, state: DurableState) -> str:
        """Write *state* to a new directory; return what the operator should do."""
        if not self.rescues_state():
            return "No program was using it, so its state was not rescued"
        directory = rescue_directory(self.directory, self.uid)
        try:
            if self.files.exists(directory):
                self.files.rename(directory, Path(f"{directory}-{os.urandom(4).hex()}"))
            copy = type(self)(
                directory,
                cluster=self.cluster,
                uid=self.uid,
                machine=self.machine,
                sessions_max=self.sessions_max,
                history_max=self.history_max,
                files=self.files,
            )
            with closing(copy):
                copy.identity = self.identity
                copy.saves = self.saves - 1
                copy.save(Save(state=state))
        except (OSError, StorageError) as error:
            return f"Its state could not be rescued: {describe_error(error)}"
        return f"Its state was rescued. {self._restore_advice()}"

    def _resume_from(self, state: DurableState, saves: int) -> None:
        try:
            self._prepare_to_resume(state, saves)
        except (OSError, MalformedDatagramError) as error:
            raise StorageError(
                f"cannot rewrite {self.path}: {describe_error(error)}. A start needs room for a "
                "second copy of the state and its history. Nothing is lost: fix the cause and "
                "start again"
            ) from error
        self._state = state
        self.saves = saves

    def _lost_file_error(self, directory_lock: DirectoryLock, state: DurableState) -> StorageError:
        """
        Return an error that says which file was deleted, moved or changed.

        If the state file is lost, first write *state* to a new directory to rescue it.
        """
        lock_file = directory_lock.file
        if self._is_in_place():
            lost = directory_lock.path
            advice = "The state is intact: restart the server"
        elif not (lock_file.is_at(directory_lock.path_string) or lock_file.is_deleted()):
            # The lock file still exists elsewhere, so the directory was moved.
            lost = self.directory
            setting = directory_setting(self.identity.cluster)
            advice = f"Put it back, or name its new place with {setting}"
        else:
            lost = self.unresolved_path
            advice = self._rescue(state)
        return StorageError(
            f"{lost} was deleted, moved or changed by another program, so the server must stop. "
            f"{advice}"
        )

    def _save_error(self, error: Exception) -> StorageError:
        return StorageError(
            f"cannot save to {self.path}: {describe_error(error)}. The server must stop, so that "
            "it sends nothing that it may forget: fix the cause and restart it"
        )

    @contextmanager
    def _reading(self, path: Path) -> Iterator[None]:
        """Turn an error in reading the state file at *path* into a StorageError with advice."""
        try:
            yield
        except (CorruptStateError, MalformedDatagramError) as error:
            raise StorageError(
                f"{path} is damaged: {error}. What {self.uid} promised is lost. "
                f"{_move_away_advice(self.uid)}. Do not put an older copy in its place"
            ) from error
        except OSError as error:
            raise StorageError(
                f"cannot read {path}: {describe_error(error)}. The file may be intact: fix "
                "the cause and start again"
            ) from error

    def _check_and_resume(
        self, contents: StateFileContents, path: Path, directory_lock: DirectoryLock
    ) -> None:
        """Continue from the *contents* of the file at *path*, unless they are foreign or old."""
        recorded_saves = directory_lock.recorded_saves.get(contents.identity.file, 0)
        is_rolled_back = recorded_saves > contents.saves and not self.is_restored
        if (
            contents.state.is_blank
            and not is_rolled_back
            and self._has_other_options(contents.identity)
        ):
            self._reset_state(contents)
            return
        self._check_identity(contents.identity, path)
        if is_rolled_back:
            uid = self.uid
            cause = "it was restored, or its end was lost"
            if path.suffix == SQLITE_SUFFIX:
                cause = "with SQLite, the file ending in -wal is part of it"
            advice = _move_away_advice(uid)
            # Servers that a program starts with multipaxos.join() have no command-line options.
            if self.identity.cluster != JOIN_CLUSTER_NAME:
                advice += ". With --restored it does the same, but begins with this copy"
            raise StorageError(
                f"{path} is an old copy: it was saved {contents.saves} times, but the latest "
                f"state of {uid} {recorded_saves} times ({cause}). "
                f"{self._restore_advice()}. {advice}"
            )
        if directory_lock.recorded_saves and not recorded_saves and not self.is_restored:
            self.tell(
                f"{path} is not the state that {self.uid} used last, according to "
                f"{directory_lock.path.name}: if it is an old copy, stop the server and move it "
                "away"
            )
        self.identity = msgspec.structs.replace(contents.identity, format=FORMAT)
        self._resume_from(contents.state, contents.saves)

    def _report_missing(self, directory_lock: DirectoryLock) -> None:
        uid = self.uid
        missing = f"{self.path} is missing, although {uid} has saved its state there before"
        if self.is_only_copy:
            raise StorageError(
                f"{missing}, and no other server has a copy. {self._restore_advice()}. To start "
                f"over without any data, move {directory_lock.path.with_suffix('.*')} away"
            )
        self.tell(f"{missing}: {uid} starts without state, and learns it from the others")

    def _restore_advice(self) -> str:
        rescued = rescue_directory(self.directory, self.uid)
        if self.files.exists(rescued):
            return f"Replace this server's files in {self.directory} with those in {rescued}"
        return "Put the newest state back"

    def _has_other_options(self, stored: FileIdentity) -> bool:
        expected = msgspec.structs.replace(self.identity, format=stored.format, file=stored.file)
        return stored.uid == expected.uid and stored != expected

    def _reset_state(self, empty: StateFileContents) -> None:
        """
        Replace an empty state that was created for another cluster name or state machine.

        This lets an operator who first started the server with the wrong options correct them and
        keep using the same directory.
        """
        self._close_file()
        self.identity = msgspec.structs.replace(self.identity, file=empty.identity.file)
        state = DurableState(
            birth=empty.state.birth, snapshot=Snapshot(value=self.machine.initial())
        )
        self.save(Save(state=state))

    def _check_identity(self, stored: FileIdentity, path: Path) -> None:
        expected = self.identity
        is_same_server = (stored.cluster, stored.uid) == (expected.cluster, expected.uid)
        matches = is_same_server and stored.machine == expected.machine
        if expected.cluster == JOIN_CLUSTER_NAME and not matches:
            raise StorageOptionError(
                f"{path} is the state of server {stored.uid} of cluster {stored.cluster}, "
                f"with the machine {stored.machine}: give this replica a directory of its own"
            )
        if not is_same_server:
            raise StorageOptionError(
                f"{path} is the state of server {stored.uid} of cluster {stored.cluster}, not "
                f"of {expected.uid} of {expected.cluster}. If the cluster was given a new name, "
                "give it the old one back; another cluster needs a separate directory: set it with "
                "--state-dir"
            )
        if stored.machine != expected.machine:
            raise OtherMachineError(
                f"{path} holds the state machine {stored.machine}, not "
                f"{expected.machine}: a chain keeps the kind that it was founded with. Start the "
                f"server with --state-machine {stored.machine}. Only a new cluster, without "
                "these values, can have another kind: give it a separate directory with "
                "--state-dir",
                stored.machine,
            )


def _move_away_advice(uid: str) -> str:
    return (
        f"You can move the file away and start {uid} without state, but only while more than "
        f"half of the cluster's servers have their state: {uid} learns from them before it votes. "
        "Otherwise this file may hold the only copy of the data"
    )


def check_format_version(version: int, path: Path) -> None:
    """Refuse a file whose format this program cannot read."""
    if version > FORMAT:
        raise StorageError(
            f"{path} has format {version}, from a newer version of this program; this one reads "
            f"format {FORMAT}: start the newer version"
        )
    if version < 1:
        raise CorruptStateError(f"there is no format {version}")
    if version < OLDEST_FORMAT:
        raise StorageError(
            f"{path} has format {version}, from an older version of this program; this one reads "
            f"format {FORMAT}: start the older version. To upgrade, start a new cluster with this "
            "version, copy the values there, and keep the old files"
        )


def describe_error(error: Exception) -> str:
    """Describe *error*, in the operating system's words for an OSError."""
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error)
