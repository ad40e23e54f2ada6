"""
The RDB files in which a keeper saves data that the cluster may have lost.

Each RDB file that may be the last copy has a metadata file beside it. The metadata outlives the
keeper and the keys in the cluster, and is deleted once the cluster has the data again.
"""

import os
import re
import time
from collections.abc import Iterator
from contextlib import aclosing, suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from multipaxos.system.files import atomic_file, make_directory
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.head_monitor import HeadMonitor
from multipaxos.valkey.stored_format import LogHead

SAVED_NAME = re.compile(r".+-\d{8}T\d{6}Z-(\d+)\.rdb")
"""The name of a saved file. It ends with the offset."""
METADATA_SUFFIX = ".claim"


class SavedFileMetadata(Struct, frozen=True, kw_only=True):
    """What is known of one saved file of the Valkey called *name*."""

    name: str
    offset: int
    """
    How much of the log the file has. The longest log has every acknowledged write.

    This is not Valkey's own offset: a deposed primary has writes that never reached the log.
    """
    writes: int
    """The head record's write counter. It grows across changes of primary, and so breaks ties."""
    snapshot: int
    """The number of the first chunk of the snapshot in the cluster, which identifies it."""
    chain: str
    """The id of the cluster's chain, which changes when a backup is restored."""
    is_erased: bool
    """Whether the keys were seen to be deleted. Otherwise the keeper could not check them."""

    def is_missing(self, chain: str, head: LogHead | None) -> bool:
        """Return whether *chain* lacks this data. *head* is None, or Valkey has started empty."""
        if head is None or head.snapshot is None:
            return self.is_erased or chain == self.chain
        # In another chain, the operator has chosen to go back to a backup.
        return chain == self.chain and (self.is_erased or head.writes < self.writes)

    def is_redundant(self, chain: str, head: LogHead) -> bool:
        """Return whether the data has survived in *chain*, given that Valkey could load *head*."""
        is_same_log = (chain, head.parts.first) == (self.chain, self.snapshot)
        return not self.is_erased and is_same_log and head.offset >= self.offset


async def save(
    valkey: Valkey, name: str, head: LogHead, monitor: HeadMonitor
) -> tuple[Path, SavedFileMetadata]:
    """Save the data of *valkey*, which has replayed or written the log up to *head* at most."""
    folder = _state_directory()
    make_directory(folder, 0o700)
    async with aclosing(await valkey.dump()) as dump:
        offset = min(dump.offset, head.offset)
        timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        path = folder / f"{name}-{head.writes}-{timestamp}-{offset}.rdb"
        # Another keeper on this host may have saved the same data.
        with suppress(FileExistsError), atomic_file(path, replaces=False) as file:
            await dump.save(file)
    return path, SavedFileMetadata(
        name=name,
        offset=offset,
        writes=head.writes,
        snapshot=head.parts.first,
        chain=monitor.chain,
        is_erased=monitor.is_erased,
    )


def write_metadata(path: Path, metadata: SavedFileMetadata) -> None:
    """Put the *metadata* beside the saved file at *path*."""
    with (
        suppress(FileExistsError),
        atomic_file(path.with_suffix(METADATA_SUFFIX), replaces=False) as file,
    ):
        file.write(msgspec.json.encode(metadata))


def list_saved(name: str) -> Iterator[tuple[Path, SavedFileMetadata]]:
    """Yield each saved file of the Valkey called *name* that still has its metadata."""
    with suppress(OSError):
        for path in sorted(_state_directory().glob(f"{name}-*.rdb")):
            with suppress(OSError, msgspec.DecodeError):
                encoded = path.with_suffix(METADATA_SUFFIX).read_bytes()
                metadata = msgspec.json.decode(encoded, type=SavedFileMetadata)
                if metadata.name == name:
                    yield path, metadata


def _state_directory() -> Path:
    home = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111 - it never raises
    return Path(home, "multipaxos-valkey").absolute()
