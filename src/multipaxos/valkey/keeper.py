"""The life of a keeper: start a Valkey, be a standby, perhaps become the primary, start again."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from math import ceil
from os import fstat
from typing import BinaryIO, NoReturn

from multipaxos.configuration.address import Address, ConfigError
from multipaxos.front_end.log import Log
from multipaxos.valkey.child import Program, Valkey, running, watch_process
from multipaxos.valkey.errors import KeeperError, ValkeyError
from multipaxos.valkey.port import Port
from multipaxos.valkey.primary import Gate
from multipaxos.valkey.records import CHUNK_BYTES, Primary, cost_of
from multipaxos.valkey.settings import Settings
from multipaxos.valkey.snapshots import QUOTA_SHARE, Snapshots
from multipaxos.valkey.standby import POLL_SECONDS, Silence, Standby, found
from multipaxos.valkey.stored_log import StoredLog, Term
from multipaxos.valkey.tasks import until_one_ends

DOUBT_SECONDS = 1.0
"""New clients wait while the primary has been silent for this long, as it may be about to go."""
RESIGN_SECONDS = 2.0
DRAIN_SECONDS = 5.0
"""How long a primary that stops waits for the replies that are under way."""
RESTART_SECONDS = 0.1
RESTART_SECONDS_MAX = 10.0
"""The pause before a new Valkey doubles up to this, while none catches up with the log."""


@dataclass(frozen=True, kw_only=True)
class Launch:
    """How a keeper starts its Valkey."""

    program: Program
    settings: Settings


class Keeper:
    """Keeps the *port* pointed at the primary, and runs a Valkey that can become that."""

    def __init__(self, stored: StoredLog, port: Port, log: Log, timeout_seconds: float) -> None:
        self.stored, self.port = stored, port
        self.standby: Standby | None = None
        self.snapshots: Snapshots | None = None
        """None unless this keeper is the primary."""
        self.counts = Counter[str]()
        self._log, self._timeout_seconds = log, timeout_seconds
        self._has_valkey = False

    def why_not_ready(self) -> str | None:
        """Return None if clients are served, and this keeper could take over if it has a Valkey."""
        if self.stored.trouble:
            return f"it cannot use the cluster: {self.stored.trouble}"
        if self.port.gate is not None:
            return None
        if self._has_valkey and not (self.standby and self.standby.is_ready):
            return "its Valkey has yet to load the data"
        if not self.port.has_primary:
            return "there is no primary"
        if self.port.other_primary is None:
            return "the primary has advertised the same address as this keeper"
        return f"it cannot reach the primary: {self.port.trouble}" if self.port.is_failing else None

    async def watch_primary(self) -> NoReturn:
        """Tell the port who the primary is."""
        silence, known = Silence(DOUBT_SECONDS), None
        while True:
            head = await self.stored.head()
            self.port.follow(head, has_primary=head is not None and not silence.is_vacant(head))
            if head and head.term != known and (primary := self.port.other_primary):
                known, address = head.term, str(Address(host=primary.host, port=primary.port))
                self._log.note("follows", f"passes clients on to {address}", primary=address)
            await asyncio.sleep(POLL_SECONDS)

    async def keep(self, launch: Launch, own: Primary) -> NoReturn:
        """Run one Valkey after the other. Raises ConfigError if the very first does not start."""
        self._has_valkey, pause = True, RESTART_SECONDS
        while True:
            try:
                async with running(launch.program, launch.settings, self._log) as (valkey, process):
                    await until_one_ends(watch_process(process), self.live(valkey, own))
            except KeeperError as error:
                if not self.counts["starts"]:
                    raise ConfigError(f"{error}; its own message is above") from error
                self._log.alert("restart", f"starts a new Valkey from the log: {error}")
            was_ready = self.standby is not None and self.standby.is_ready
            self.standby = None
            pause = RESTART_SECONDS if was_ready else min(2 * pause, RESTART_SECONDS_MAX)
            await asyncio.sleep(pause)

    async def drain(self) -> None:
        """Take no more requests, and deliver the replies to those that were taken."""
        self.port.stop_reading()
        with suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_SECONDS):
                await (self.port.gate.drain() if self.port.gate else asyncio.sleep(POLL_SECONDS))

    async def live(self, valkey: Valkey, own: Primary) -> None:
        """Make a new *valkey* a standby, and then the primary, until a KeeperError ends that."""
        await valkey.prepare()
        self.counts["starts"] += 1
        self.standby = Standby(self.stored, valkey)
        term = await until_one_ends(self.standby.follow(own), valkey.watch_feed())
        try:
            await self._lead(term, valkey)
        finally:
            self.snapshots = None
            self.port.lead(None)
            with suppress(TimeoutError, KeeperError):
                async with asyncio.timeout(RESIGN_SECONDS):
                    await term.resign()

    async def _lead(self, term: Term, valkey: Valkey) -> None:
        stream = await valkey.promote(term.head.offset, term.head.notifications)
        gate = Gate(term, valkey, stream)
        self.snapshots = snapshots = Snapshots(term, valkey, self._log, self.counts)

        async def open_port() -> None:
            await snapshots.prepare()
            self.port.lead(gate)
            self.counts["terms"] += 1
            self._log.note("primary", "is the primary", term=term.head.term)
            await snapshots.run()

        await until_one_ends(stream.receive(), gate.run(self._timeout_seconds), open_port())


async def import_file(stored: StoredLog, file: BinaryIO, launch: Launch, log: Log) -> None:
    """Make the RDB *file* the first snapshot, if Valkey can load it. Raises KeeperError."""
    head = await stored.head()
    if head is not None and head.snapshot is not None:
        raise KeeperError(
            f"the cluster already has the keys {stored.keys.prefix.decode()}*: choose another "
            "--name, or stop its keepers and delete those keys"
        )

    size, quota = fstat(file.fileno()).st_size, await stored.quota_bytes()
    if quota and (needed := cost_of(size, keys=size // CHUNK_BYTES + 1) / QUOTA_SHARE) > quota:
        raise KeeperError(
            f"it needs a quota of over {ceil(needed / 2**20)} MiB: raise that with 'multipaxos "
            "rules set quota_mib'"
        )

    async def parts() -> AsyncIterator[bytes]:
        file.seek(0)
        while part := file.read(CHUNK_BYTES):
            yield part

    async def load(valkey: Valkey) -> None:
        await valkey.load(parts(), size=size, offset=0)
        while await valkey.applied_offset() < 0:
            await asyncio.sleep(POLL_SECONDS)

    try:
        async with running(launch.program, launch.settings, log) as (valkey, process):
            await until_one_ends(watch_process(process), valkey.watch_feed(), load(valkey))
    except ValkeyError as error:
        raise KeeperError("Valkey cannot load it; its own message is above") from error
    await found(stored, head, parts())
