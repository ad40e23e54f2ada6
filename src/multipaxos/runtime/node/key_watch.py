"""Reloads the cluster's encryption keys while the server runs."""

from pathlib import Path

from typing_extensions import override

from multipaxos.configuration.cluster_key import NO_KEY, names_of, read_keys, read_retired
from multipaxos.runtime.node.file_watch import FileWatch
from multipaxos.runtime.peers.seals import Seals


class KeyWatch(FileWatch[Seals]):
    """
    Polls the cluster's key file, and passes changed keys to :class:`Seals`.

    ``Seals`` encrypts the messages between servers. It also tracks which keys the peers have used
    in the current period of time, and each poll tells it to start a new period.
    """

    setting, what, seconds = "cluster_key_file", "keys", 1.0

    @override
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        self._taker.turn()
        keys = NO_KEY if path is None else read_keys(path)
        self._taker.retired = () if path is None else read_retired(path)
        if is_first:
            self._taker.take(keys)
        elif keys != self._taker.keys:
            self._taker.take(keys)
            self._tell(f"reloaded the cluster's keys: {', '.join(names_of(keys))}")
