"""Streams a backup to a client: the state at one link, in parts, while the chain advances."""

from collections.abc import Iterator
from dataclasses import asdict
from datetime import UTC, datetime

from immutables import Map

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines import pipelines
from multipaxos.machines.charter import Rules
from multipaxos.machines.state_machine import Command, State
from multipaxos.runtime.backup_file import FORMAT, Header, entry_lines, header_line
from multipaxos.runtime.clock import wall_milliseconds
from multipaxos.speed.transfer import characters_of_state

BACKUPS_MAX = 4
"""The limit on concurrent backups per server: each holds a state in memory."""
PART_CHARACTERS = 2**17
"""The approximate size of a part. Building one blocks other clients for a few milliseconds."""
BACKUP_SECONDS_MAX = 300.0
"""A backup is dropped if its client does not ask for the next part within this time."""

LOOK: Command = pipelines.pack((), reads=True)
"""An empty read. Its answer names a link that covers every write acknowledged before it."""


class OutgoingBackup:
    """
    The state after *link* or a later one, for one client.

    The server may not have reached that link yet. Once it has, its current state is pinned, which
    costs memory only for entries that change later. State: the remaining parts, once started.
    """

    def __init__(self, replica: BaseReplicatedValue, link: int) -> None:
        """Start without a pinned state."""
        self._replica = replica
        self._link = link
        self._parts: Iterator[bytes] | None = None

    def next_part(self) -> bytes | None:
        """Return the file's next lines: empty at the end, None while the server is behind."""
        if self._parts is None:
            if self._replica.instance <= self._link:
                return None
            self._parts = parts_of(self._replica)
        return next(self._parts, b"")


def parts_of(
    replica: BaseReplicatedValue, part_characters: int = PART_CHARACTERS
) -> Iterator[bytes]:
    """Yield a backup of *replica*'s current state in parts, without the final line."""
    snapshot, charter = replica.snapshot, replica.snapshot.charter
    state = snapshot.value
    entries = iter(state.items()) if isinstance(state, Map) else iter([(None, state)])
    taken_at = datetime.fromtimestamp(wall_milliseconds() // 1000, UTC)
    yield header_line(
        Header(
            multipaxos_backup=FORMAT,
            taken_at=taken_at.strftime("%Y-%m-%dT%H:%M:%SZ"),
            cluster=replica.membership.cluster,
            chain=replica.chain_id,
            link=replica.instance - 1,
            machine=replica.machine.kind,
            version=replica.machine.version,
            rules=asdict(
                Rules(sessions_max=replica.sessions_max) if charter is None else charter.rules
            ),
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
