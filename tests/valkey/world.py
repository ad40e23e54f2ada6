"""Real keepers in virtual time, with models of the cluster and of Valkey."""

import asyncio
import selectors
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any

from multipaxos.client import CommandError, NotReachableError, UnknownOutcomeError
from multipaxos.valkey.errors import ValkeyError
from multipaxos.valkey.keeper import Keeper
from multipaxos.valkey.port import Port
from multipaxos.valkey.records import (
    EMPTY_RDB,
    SILENCE_SECONDS,
    Head,
    Keys,
    Primary,
    cost_of,
    decode_head,
)
from multipaxos.valkey.replication import Dump, Link, RdbFile, Stream
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.tasks import until_one_ends

KEYS = Keys("test")
HOP_SECONDS = 0.002
TIMEOUT_SECONDS = 30


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop that skips ahead instead of waiting."""

    def __init__(self) -> None:
        self.now = 0.0
        selector: Any = selectors.SelectSelector()
        selector.select = self._skip
        super().__init__(selector)

    def time(self) -> float:
        """Return the virtual time."""
        return self.now

    def _skip(self, seconds: float) -> list[Any]:
        self.now += seconds
        return []


class Route:
    """A keeper's client of the cluster, whose keys are a dict in the *world*."""

    def __init__(self, world: "World") -> None:
        self.world = world
        self.is_cut = False
        self.doubt = 0.0
        """The chance that a write's outcome is unknown. It is then applied now, later or never."""

    async def connect(self) -> Any:
        """Return the client."""
        return self

    async def _member_list(self) -> Any:
        return await self._call(lambda: SimpleNamespace(chain=self.world.chain), 1)

    async def status(self, timeout_seconds: float) -> dict[str, Any]:
        """Return the quota and the size."""
        world = self.world
        return await self._call(
            lambda: {
                "rules": {"quota_mib": world.quota_mib},
                "quota_used_bytes": size_of(world.keys),
            },
            timeout_seconds,
        )

    async def exists(self, *keys: bytes, timeout_seconds: float) -> int:
        """Count."""
        return await self._call(
            lambda: sum(key in self.world.keys for key in keys), timeout_seconds
        )

    async def get_many(self, *keys: bytes, timeout_seconds: float) -> Any:
        """Read."""
        return await self._call(lambda: [*map(self.world.keys.get, keys)], timeout_seconds)

    async def set(self, key: bytes, value: bytes, timeout_seconds: float) -> None:
        """Write."""
        await self.transaction({}, ("SET", key, value), timeout_seconds=timeout_seconds)

    async def delete(self, key: bytes, timeout_seconds: float) -> None:
        """Delete."""
        await self.transaction({}, ("DEL", key), timeout_seconds=timeout_seconds)

    async def transaction(
        self, watched: Mapping[bytes, Any], *commands: Sequence[Any], timeout_seconds: float
    ) -> Any:
        """Write conditionally."""
        world = self.world
        if not self.is_cut and world.chance.random() < self.doubt:
            delay = world.chance.choice([0, 0.05, 1, 10**6])
            world.loop.call_later(delay, world.apply_late, watched, commands)
            raise UnknownOutcomeError("no answer")
        return await self._call(lambda: world.apply(watched, commands), timeout_seconds)

    async def _call(self, action: Callable[[], Any], seconds: float) -> Any:
        await asyncio.sleep(HOP_SECONDS)
        if self.is_cut:
            await asyncio.sleep(seconds)
            raise NotReachableError("it is cut off")
        result = action()
        await asyncio.sleep(HOP_SECONDS)
        return result


class ModelValkey:
    """A dict. Each line of its stream is a transaction, such as ``a=1 b=2``; ``a=`` deletes."""

    POISON = "poison"
    """A replica cannot apply a write to this key."""
    UNLOADABLE = "unloadable"
    """A file with this key cannot be loaded."""

    def __init__(self) -> None:
        self.keys: dict[str, str] = {}
        self.is_primary = self.is_busy = False
        self.silent_seconds, self.seconds_of_writes = 0, 0.0
        self.values = {
            "maxmemory": "0",
            "maxmemory-policy": "allkeys-lru",
            "maxmemory-clients": "5%",
            "min-replicas-to-write": "0",
        }
        self.is_open_to_all, self.rights = True, dict[bytes, Any]()
        self._offset, self._rest = -1, b""
        self._stream = asyncio.StreamReader()

    @property
    def is_full(self) -> bool:
        """Whether it would refuse growth."""
        return self.values["maxmemory"] == "1"

    def write(self, **values: object) -> None:
        """Apply a transaction, as a primary."""
        line = _line(values)
        self._apply(line)
        self._stream.feed_data(line)

    # ruff: disable[D102] - the class Valkey describes them
    async def prepare(self) -> None:
        pass

    async def load(self, parts: AsyncIterator[bytes], *, size: int, offset: int) -> None:
        file = b"".join([part async for part in parts])
        assert len(file) == size
        self._apply(b"" if file == EMPTY_RDB else file)
        self._offset = offset

    async def feed(self, stream: bytes) -> None:
        *lines, self._rest = (self._rest + stream).split(b"\n")
        for line in lines:
            if self.POISON.encode() in line:
                raise ValkeyError("Valkey has crashed")
            self._apply(line + b"\n")

    async def watch_feed(self) -> None:
        await asyncio.Event().wait()

    async def applied_offset(self) -> int:
        return -1 if self.is_busy else self._offset

    async def promote(self, offset: int, _: str | None) -> Stream:
        assert offset == self._offset
        assert not self._rest, "the log ends within a transaction"
        self.is_primary = True
        return Stream(_link(self._stream), offset)

    async def offset(self) -> int:
        await asyncio.sleep(HOP_SECONDS / 10)
        while self.is_busy:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        return self._offset

    async def dump(self) -> Dump:
        await asyncio.sleep(HOP_SECONDS)
        reader = asyncio.StreamReader()
        reader.feed_data(file := _line(self.keys))
        return Dump(_link(reader), size=len(file), offset=self._offset)

    async def check(self, file: RdbFile) -> None:
        if self.UNLOADABLE.encode() in b"".join([part async for part in file.parts()]):
            raise ValkeyError("Valkey cannot load it")

    async def settings(self, *names: str) -> dict[str, str]:
        return {name: self.values[name] for name in names}

    async def configure(self, values: dict[str, str]) -> None:
        self.values |= values

    async def write_seconds(self) -> float:
        return self.seconds_of_writes

    async def ping_outside_replicas(self) -> None:
        pass

    async def is_protected(self) -> bool:
        return not self.is_open_to_all

    async def changed_notifications(self) -> None:
        pass

    # ruff: enable[D102]

    def _apply(self, line: bytes) -> None:
        self._offset += len(line)
        changed = self.keys | dict(pair.split("=") for pair in line.decode().split())
        self.keys = {key: value for key, value in changed.items() if value}


def _line(values: Mapping[str, object]) -> bytes:
    return " ".join(f"{key}={value}" for key, value in values.items()).encode() + b"\n"


def _link(reader: asyncio.StreamReader) -> Link:
    closed: Any = SimpleNamespace(is_closing=lambda: True, transport=SimpleNamespace(abort=int))
    return Link(reader, closed)


class Host:
    """A keeper that starts a new Valkey whenever it has given one up."""

    def __init__(self, world: "World") -> None:
        self.route, self.said = Route(world), list[str]()
        self._own = Primary(host="host", port=next(world.ports))
        self.port = Port(self._own, trust=Any, watch=bool, timeout_seconds=TIMEOUT_SECONDS)
        stored = StoredLog(self.route.connect, "test", self)
        self.keeper = Keeper(stored, self.port, self, command="keeper", uses_lease=world.uses_lease)
        self.task = world.loop.create_task(self._run())

    @property
    def is_primary(self) -> bool:
        """Whether it believes that it is."""
        return self.port.gate is not None

    def ask(self, **values: object) -> list[dict[str, str]]:
        """Write *values*, or only read. The list gets all keys when the client gets its reply."""
        assert self.port.gate is not None
        if values:
            self.valkey.write(**values)
        replies, keys = list[dict[str, str]](), self.valkey.keys
        self.port.gate.hold(lambda _: replies.append(keys), b"reply")
        return replies

    def note(self, _event: str, text: str, **_: object) -> None:
        """Keep a line of its log."""
        self.said.append(text)

    alert = note

    async def _run(self) -> None:
        await until_one_ends(self.keeper.watch_primary(), self.keeper.keep(self._run_valkey))

    async def _run_valkey(self) -> None:
        self.valkey: Any = ModelValkey()
        await self.keeper.live(self.valkey)


class World:
    """The cluster's keys, and the hosts. The caller must call :meth:`close`."""

    def __init__(self, seed: int = 0) -> None:
        self.loop, self.chance = VirtualLoop(), Random(seed)
        self.keys: dict[bytes, bytes] = {}
        self.quota_mib, self.chain, self.uses_lease = 2048, "first", False
        self.ports = count(1)
        self.hosts: list[Host] = []

    @property
    def head(self) -> Head:
        """The stored head."""
        return decode_head(self.keys.get(KEYS.head), KEYS.head) or Head()

    def start(self) -> Host:
        """Return a new host, once it is the primary or could become that."""
        self.hosts.append(host := Host(self))
        self.run_until(lambda: host.keeper.standby and host.keeper.standby.is_ready)
        self.run(SILENCE_SECONDS + 0.3)
        return host

    def kill(self, host: Host) -> None:
        """End *host* without another word to the cluster."""
        host.route.is_cut = True
        host.port.lead(None)
        host.task.cancel()
        self.hosts.remove(host)

    def write(self, host: Host, **values: object) -> dict[str, str]:
        """Write *values*, or only read; return all keys as the reply shows them."""
        replies = host.ask(**values)
        self.run_until(lambda: replies)
        return replies[0]

    def load_anew(self) -> dict[str, str]:
        """Kill all hosts, and return the keys at a new one."""
        for host in [*self.hosts]:
            self.kill(host)
        host = self.start()
        self.run_until(lambda: host.is_primary)
        return self.write(host)

    def run(self, seconds: float) -> None:
        """Let time pass. No keeper may crash."""
        self.loop.run_until_complete(asyncio.sleep(seconds))
        for host in self.hosts:
            if host.task.done():
                host.task.result()

    def run_until(self, condition: Callable[[], object], seconds_max: float = 60) -> float:
        """Wait until *condition* holds, and return how long that took."""
        began = self.loop.now
        while not condition():
            assert self.loop.now < began + seconds_max, [host.said for host in self.hosts]
            self.run(HOP_SECONDS if self.loop.now < began + 0.3 else 0.05)
        return self.loop.now - began

    def close(self) -> None:
        """End all keepers."""
        for host in [*self.hosts]:
            self.kill(host)
        self.run(10)
        self.loop.close()

    def apply(self, watched: Mapping[bytes, Any], commands: Sequence[Sequence[Any]]) -> Any:
        """Run a transaction. Keys with an expiry may use half the reserve."""
        if any(self.keys.get(key) != value for key, value in watched.items()):
            return None
        after, share = dict(self.keys), 1.0
        for name, *words in commands:
            if name == "SET":
                after[words[0]], share = words[1], 1.5 if "EX" in words else 1.0
            else:
                for key in words:
                    after.pop(key, None)
        if size_of(after) > max(size_of(self.keys), share * self.quota_mib * 2**20):
            raise CommandError("OOM the state would exceed its quota")
        self.keys = after
        return []

    def apply_late(self, watched: Mapping[bytes, Any], commands: Sequence[Sequence[Any]]) -> None:
        """Run a transaction whose caller has given up."""
        with suppress(CommandError):
            self.apply(watched, commands)


def size_of(keys: Mapping[bytes, bytes]) -> int:
    """Return what *keys* count towards the quota."""
    return cost_of(sum(map(len, keys.values())), keys=len(keys))
