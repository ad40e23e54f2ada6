"""Streams a backup to a client in chunks, while the cluster continues to accept writes."""

from collections.abc import Iterable, Iterator
from dataclasses import asdict
from datetime import UTC, datetime

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import InvalidCommandError
from multipaxos.front_end.commands.command_table import raise_if_refused
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.front_end.rights import Rights
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.charter import Rules
from multipaxos.machines.declaring.command_parser import SYNTAX_ERROR, ascii_upper
from multipaxos.machines.keyspace.databases import database_numbers, key_counts
from multipaxos.machines.keyspace.flat_view import entry_count, flatten_databases
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import State
from multipaxos.runtime.node.requests.costly_reads import READ_BARRIER
from multipaxos.runtime.serving.back_end import ServerBackEnd
from multipaxos.runtime.storage.backup_file import (
    FORMAT,
    PAGES,
    POSSIBLY_BEHIND,
    USERS_DIGEST,
    USERS_NUMBER,
    BackupHeader,
    entry_lines,
    header_line,
)
from multipaxos.speed.transfer import characters_of_state
from multipaxos.system.clock import wall_milliseconds

BACKUPS_MAX = 4
"""The limit on concurrent backups per server: each holds a state in memory."""
CHUNK_CHARACTERS = 2**17
"""The approximate size of a chunk. Building a chunk blocks other clients for a few milliseconds."""
BACKUP_IDLE_SECONDS_MAX = 300.0
"""How long the server waits for a client to request the next chunk before it drops the backup."""

TOO_MANY_BACKUPS = resp.error(f"REFUSED busy: {BACKUPS_MAX} backups are being taken")


class BackupSender:
    """
    Answers one connection's BACKUP requests.

    A backup does not copy the data: it keeps a reference to the current state, which is immutable.
    So it needs extra memory only for the keys that are changed while it is being sent.
    """

    def __init__(self, back_end: ServerBackEnd, connection: ClientConnection) -> None:
        self._back_end = back_end
        self._port = back_end.port
        """What all client connections share, such as the clock and the audit log."""
        self._connection = connection
        self._input = connection.request_input
        self._chunks: Iterator[bytes | None] | None = None
        """The remaining chunks of the backup in progress, if any."""
        self._idle_timer = Timeout()
        """The timer that drops the backup if its client stops requesting chunks."""

    def serve(self, arguments: tuple[str, ...]) -> None:
        """
        Serve a BACKUP command.

        ``BACKUP`` and ``BACKUP STALE`` begin a backup. Their reply is the number of a link, and the
        backup will include all writes up to that link. ``BACKUP NEXT`` replies with the next chunk.
        """
        option = ascii_upper(arguments[0]) if arguments else None
        if option == "NEXT":
            self._connection.output.send(self._next_chunk())
            return
        self._port.audit_log.log_admin_command(
            self._input.client_state, ("MULTIPAXOS BACKUP", *arguments)
        )
        if option not in (None, "STALE"):
            self._connection.output.send(resp.error(SYNTAX_ERROR))
        elif len(self._back_end.backups) >= BACKUPS_MAX:
            self._connection.output.send(TOO_MANY_BACKUPS)
        elif option == "STALE":
            self._connection.output.send(self._begin_stale())
        else:
            self._connection.submitter.submit(READ_BARRIER, self._begin)

    def drop(self) -> None:
        """Release the backup's state."""
        self._chunks = None
        self._back_end.backups.discard(self)
        self._idle_timer.cancel()

    def _begin(self, outcome: Outcome, *, is_stale: bool = False) -> resp.Reply:
        """
        Begin a backup that includes all log entries up to number ``outcome.link``, or more.

        *is_stale* means that newer entries may exist, because the other servers were not asked.
        """
        if not isinstance(outcome, Chosen):
            return failure_reply(outcome)
        # Check again: other clients may have begun backups while this one waited.
        if self._chunks is None and len(self._back_end.backups) >= BACKUPS_MAX:
            return TOO_MANY_BACKUPS
        rights = self._input.client_state.login.rights
        self._chunks = _chunks_after_link(
            outcome.link, self._back_end.node.replica, rights, is_stale=is_stale
        )
        self._back_end.backups.add(self)
        self._idle_timer.set(self._port.clock, BACKUP_IDLE_SECONDS_MAX, self.drop)
        return resp.integer(outcome.link)

    def _begin_stale(self) -> resp.Reply:
        """Begin a backup of whatever this server has, without asking the others."""
        replica = self._back_end.node.replica
        if not replica.chain_id:
            return resp.error("REFUSED this server has no state")
        last_decided_link = replica.instance - 1
        return self._begin(Chosen(link=last_decided_link, result=None), is_stale=True)

    def _next_chunk(self) -> resp.Reply:
        """
        Return a reply with the backup's next lines.

        The reply is an empty string after the last line. It is nil while this server has not yet
        applied the link that the backup must include.
        """
        if self._chunks is None:
            return resp.error("ERR no backup was begun on this connection")
        try:
            chunk = next(self._chunks, b"")
        except InvalidCommandError as error:
            self.drop()
            return resp.error(str(error))
        self._idle_timer.set(self._port.clock, BACKUP_IDLE_SECONDS_MAX, self.drop)
        if chunk == b"":
            self.drop()
        if chunk is None:
            return self._input.client_state.encoding.null
        return resp.bulk(chunk)


def _chunks_after_link(
    link: int, replica: BaseReplicatedValue, rights: Rights, *, is_stale: bool
) -> Iterator[bytes | None]:
    """Yield None until *replica* has reached *link*, and then a backup of its state."""
    while replica.instance <= link:
        yield None
    # The user must have access to every database that the state has.
    raise_if_refused(rights.refusal_of_databases(database_numbers(replica.snapshot.value)))
    yield from backup_chunks(replica, CHUNK_CHARACTERS, is_stale=is_stale)


def backup_chunks(
    replica: BaseReplicatedValue, chunk_characters: int, *, is_stale: bool = False
) -> Iterator[bytes]:
    """Yield a backup of *replica*'s current state in chunks, without the final checksum line."""
    snapshot = replica.snapshot
    charter = snapshot.charter  # The cluster's members and shared settings.
    state = snapshot.value
    entries = iter(backup_entries(state))
    taken_at = datetime.fromtimestamp(wall_milliseconds() // 1000, UTC)
    settings = Rules(sessions_max=replica.sessions_max) if charter is None else charter.rules
    # Large collections are split into pages, which are entries but do not count as keys.
    pages = entry_count(state) - sum(key_counts(state).values())
    optional_fields = {POSSIBLY_BEHIND: int(is_stale), PAGES: pages}
    if charter is not None and charter.users is not None:
        # The revision and the hash of the replicated list of user accounts.
        optional_fields |= {
            USERS_NUMBER: charter.users.number,
            USERS_DIGEST: int(charter.users.digest, 16),
        }
    nonzero_fields = {name: value for name, value in optional_fields.items() if value}
    entries_total = entry_count(state) if isinstance(state, Map) else 1
    yield header_line(
        BackupHeader(
            multipaxos_backup=FORMAT,
            taken_at=taken_at.strftime("%Y-%m-%dT%H:%M:%SZ"),
            cluster=replica.membership.cluster,
            chain=replica.chain_id,
            link=replica.instance - 1,
            machine=replica.machine.kind,
            version=replica.machine.version,
            rules=asdict(settings) | nonzero_fields,
            # The replicated clock, by which keys expire. In an outage, no link records it.
            time=replica.estimated_time() if is_stale else replica.time_to_read_at(),
            entries=entries_total,
        )
    )
    while chunk := _take_chunk(entries, chunk_characters):
        yield entry_lines(chunk)


def backup_entries(state: State) -> Iterable[tuple[str | None, State]]:
    """Return the keys and values that a backup of *state* has, in no particular order."""
    if isinstance(state, Map):
        entries: Iterable[tuple[str, State]] = flatten_databases(state).items()
        return entries
    return [(None, state)]  # The state is not a key-value map, so it is one entry without a key.


def _take_chunk(
    entries: Iterator[tuple[str | None, State]], characters_max: int
) -> list[tuple[str | None, State]]:
    """Take and return the next *entries*, until their total length reaches *characters_max*."""
    chunk = []
    characters = 0
    for key, value in entries:
        chunk.append((key, value))
        length = len(value) if type(value) is str else characters_of_state(value)
        characters += len(key or "") + length
        if characters >= characters_max:
            break
    return chunk
