"""The sources of Lua scripts: their digests, their flags, and the cache for EVALSHA."""

from collections import OrderedDict
from collections.abc import Sequence
from hashlib import sha1

from multipaxos.front_end.commands.actions import InvalidCommandError
from multipaxos.front_end.commands.command_table import decode_truncated
from multipaxos.front_end.commands.script_protocol import Apply, ScriptRequest

CACHED_BYTES_MAX = 16 * 2**20
"""The size limit of the cache. Beyond it, the least recently used script is dropped."""
OVERHEAD_BYTES = 256
"""Roughly how many bytes of memory a cached script takes in addition to its source."""

COMPILE_ERROR_PREFIX = "ERR Error compiling script"
"""The beginning of the error for a script with invalid syntax."""

NO_WRITES = b"no-writes"
FLAGS = frozenset(
    {NO_WRITES, b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"}
)
"""The flags that a script may declare. Only ``no-writes`` has an effect."""


def script_digest(source: bytes) -> str:
    """Return the SHA-1 digest that names the script."""
    return sha1(source, usedforsecurity=False).hexdigest()


def parse_shebang_flags(source: bytes) -> frozenset[bytes]:
    r"""
    Return the flags in a script's shebang line. Raises InvalidCommandError if that line is invalid.

    >>> parse_shebang_flags(b"#!lua flags=no-writes\nreturn 1")
    frozenset({b'no-writes'})
    """
    if not source.startswith(b"#!"):
        return frozenset()
    line, end, _ = source.partition(b"\n")
    if not end:
        raise InvalidCommandError("ERR Invalid script shebang")
    engine, *options = line.split()
    if engine != b"#!lua":
        raise InvalidCommandError(
            f"ERR Unexpected engine in script shebang: {decode_truncated(engine)}"
        )
    flags: set[bytes] = set()
    for option in options:
        if not option.startswith(b"flags="):
            raise InvalidCommandError(f"ERR Unknown lua shebang option: {decode_truncated(option)}")
        flags.update(filter(None, option.removeprefix(b"flags=").split(b",")))
    if not flags <= FLAGS:
        raise InvalidCommandError(
            f"ERR Unexpected flag in script shebang: {decode_truncated(min(flags - FLAGS))}"
        )
    return frozenset(flags)


class SourceCache:
    """The scripts that a server or our Redis proxy knows. As in Redis, a restart empties it."""

    def __init__(self) -> None:
        self._sources: OrderedDict[str, bytes] = OrderedDict()
        """The sources by digest. The most recently used one comes last."""
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._sources)

    def get(self, digest: str) -> bytes | None:
        """Return the script with this *digest*, if it is known."""
        source = self._sources.get(digest)
        if source is not None:
            self._sources.move_to_end(digest)
        return source

    def add(self, digest: str, source: bytes) -> None:
        """Remember *source*."""
        if self.get(digest) is None:
            self._sources[digest] = source
            self._bytes += OVERHEAD_BYTES + len(source)
        while self._bytes > CACHED_BYTES_MAX:
            _, dropped = self._sources.popitem(last=False)
            self._bytes -= OVERHEAD_BYTES + len(dropped)

    def sources_of(self, script_request: ScriptRequest) -> dict[str, bytes]:
        """Return the sources that *script_request* needs, from the request or from this cache."""
        sources = {}
        for digest in script_request.digests():
            source = self.get(digest)
            if source is not None:
                sources[digest] = source
        return sources | script_request.sources

    def add_compiled(self, script_request: ScriptRequest, replies: Sequence[bytes] | None) -> None:
        """
        Cache the sources that *script_request* carries, unless they failed to compile.

        *replies* has the reply to each of its scripts and commands. If it is None, cache nothing.
        """
        if not script_request.sources:
            return
        for step, reply in zip(script_request.steps, replies or (), strict=False):
            # An Apply step is an ordinary command in the same transaction.
            if isinstance(step, Apply) or step.digest not in script_request.sources:
                continue
            if not reply.startswith(f"-{COMPILE_ERROR_PREFIX}".encode()):
                self.add(step.digest, script_request.sources[step.digest])

    def clear(self) -> None:
        """Forget all scripts."""
        self._sources.clear()
        self._bytes = 0
