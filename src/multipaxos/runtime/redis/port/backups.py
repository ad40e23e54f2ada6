"""Streams a backup to a client: the state at one link, in parts, while the chain advances."""

from collections.abc import Iterator
from dataclasses import asdict
from datetime import UTC, datetime

from immutables import Map

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.charter import Rules
from multipaxos.machines.pages import key_count
from multipaxos.machines.state_machine import State
from multipaxos.runtime.loop.reactor import Timeout
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.port.context import PortContext
from multipaxos.runtime.redis.port.replies import not_done
from multipaxos.runtime.storage.backup_file import (
    FORMAT,
    PAGES,
    POSSIBLY_BEHIND,
    Header,
    entry_lines,
    header_line,
)
from multipaxos.speed.transfer import characters_of_state
from multipaxos.system.clock import wall_milliseconds

BACKUPS_MAX = 4
"""The limit on concurrent backups per server: each holds a state in memory."""
PART_CHARACTERS = 2**17
"""The approximate size of a part. Building one blocks other clients for a few milliseconds."""
BACKUP_SECONDS_MAX = 300.0
"""A backup is dropped if its client does not ask for the next part within this time."""

TOO_MANY_BACKUPS = resp.error(f"REFUSED busy: {BACKUPS_MAX} backups are being taken")


class OutgoingBackup:
    """
    The state after *link* or a later one, for one client.

    The server may not have reached that link yet. Once it has, its current state is pinned, which
    costs memory only for entries that change later. *is_stale* means that no majority has confirmed
    the link. State: the remaining parts, once started.
    """

    def __init__(self, replica: BaseReplicatedValue, link: int, *, is_stale: bool = False) -> None:
        """Start without a pinned state."""
        self._replica = replica
        self._link = link
        self._is_stale = is_stale
        self._parts: Iterator[bytes] | None = None

    def next_part(self) -> bytes | None:
        """Return the file's next lines: empty at the end, None while the server is behind."""
        if self._parts is None:
            if self._replica.instance <= self._link:
                return None
            self._parts = parts_of(self._replica, is_stale=self._is_stale)
        return next(self._parts, b"")


class BackupSender:
    """
    Answers one connection's BACKUP requests.

    State: the *backup* in progress, if any, and the timer that drops it.
    """

    def __init__(self, port: PortContext) -> None:
        """Begin without a backup."""
        self.backup: OutgoingBackup | None = None
        self._port = port
        self._dropping = Timeout()

    def begin(self, outcome: Outcome) -> resp.Reply:
        """Begin a backup, given the *outcome* of a :data:`LOOK`; return the reply."""
        if not isinstance(outcome, Chosen):
            return not_done(outcome)
        # Others may have begun theirs while this client waited.
        if self.backup is None and self._port.backups >= BACKUPS_MAX:
            return TOO_MANY_BACKUPS
        self._keep(OutgoingBackup(self._port.service.replica, outcome.link))
        return resp.integer(outcome.link)

    def begin_stale(self) -> resp.Reply:
        """Begin a backup of whatever this server has, without asking the others."""
        replica = self._port.service.replica
        if not replica.chain_id:
            return resp.error("REFUSED this server has no state")
        self._keep(OutgoingBackup(replica, replica.instance - 1, is_stale=True))
        return resp.integer(replica.instance - 1)

    def next_part(self, encoding: resp.Encoding) -> resp.Reply:
        """Return the reply to ``BACKUP NEXT``."""
        if self.backup is None:
            return resp.error("ERR no backup was begun on this connection")
        part = self.backup.next_part()
        self._keep(None if part == b"" else self.backup)
        return encoding.null if part is None else resp.bulk(part)

    def drop(self) -> None:
        """Release the backup's state."""
        self._keep(None)

    def _keep(self, backup: OutgoingBackup | None) -> None:
        """Keep *backup* until the client asks for the next part or times out."""
        self.backup = backup
        self._dropping.cancel()
        if backup is not None:
            self._dropping.set(self._port.clock, BACKUP_SECONDS_MAX, self.drop)


def parts_of(
    replica: BaseReplicatedValue, part_characters: int = PART_CHARACTERS, *, is_stale: bool = False
) -> Iterator[bytes]:
    """Yield a backup of *replica*'s current state in parts, without the final line."""
    snapshot, charter = replica.snapshot, replica.snapshot.charter
    state = snapshot.value
    entries = iter(state.items()) if isinstance(state, Map) else iter([(None, state)])
    taken_at = datetime.fromtimestamp(wall_milliseconds() // 1000, UTC)
    rules = Rules(sessions_max=replica.sessions_max) if charter is None else charter.rules
    pages = len(state) - key_count(state) if isinstance(state, Map) else 0
    notes = {POSSIBLY_BEHIND: int(is_stale), PAGES: pages}
    yield header_line(
        Header(
            multipaxos_backup=FORMAT,
            taken_at=taken_at.strftime("%Y-%m-%dT%H:%M:%SZ"),
            cluster=replica.membership.cluster,
            chain=replica.chain_id,
            link=replica.instance - 1,
            machine=replica.machine.kind,
            version=replica.machine.version,
            rules=asdict(rules) | {name: value for name, value in notes.items() if value},
            time=replica.time_to_read_at(),
            entries=len(state) if isinstance(state, Map) else 1,
        )
    )
    while part := _cut(entries, part_characters):
        yield entry_lines(part)


def _cut(
    entries: Iterator[tuple[str | None, State]], characters_max: int
) -> list[tuple[str | None, State]]:
    part = []
    characters = 0
    for key, item in entries:
        part.append((key, item))
        length = len(item) if type(item) is str else characters_of_state(item)
        characters += len(key or "") + length
        if characters >= characters_max:
            break
    return part
