"""Reloads the cluster keys while the server runs."""

from collections.abc import Callable
from pathlib import Path

from typing_extensions import override

from multipaxos.configuration.cluster_key import NO_KEY, names_of, read_keys
from multipaxos.configuration.config import Config
from multipaxos.runtime.loop.file_watch import FileWatch
from multipaxos.runtime.loop.reactor import Scheduler
from multipaxos.runtime.peers.seals import Seals

LOOK_SECONDS = 1.0
"""The polling interval; the files are small."""


class KeyWatch(FileWatch):
    """Polls the cluster key file, and passes changed keys to *seals*."""

    setting, what, seconds = "cluster_key_file", "keys", LOOK_SECONDS

    def __init__(
        self, config: Config, seals: Seals, scheduler: Scheduler, tell: Callable[[str], None]
    ) -> None:
        """Load the keys that *config* names, or raise ConfigError."""
        self._seals = seals
        super().__init__(config, scheduler, tell)

    @override
    def _poll(self) -> None:
        self._seals.turn()
        super()._poll()

    @override
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        keys = NO_KEY if path is None else read_keys(path)
        if is_first:
            self._seals.take(keys)
        elif keys != self._seals.keys:
            self._seals.take(keys)
            self._tell(f"reloaded the cluster's keys: {', '.join(names_of(keys))}")
