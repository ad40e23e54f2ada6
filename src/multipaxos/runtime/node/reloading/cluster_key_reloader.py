"""Reloads the cluster's encryption keys while the server runs."""

from pathlib import Path

from typing_extensions import override

from multipaxos.configuration.cluster_key import NO_KEY, fingerprints_of, read_keys, read_retired
from multipaxos.runtime.node.reloading.file_reloader import FileReloader
from multipaxos.runtime.peers.encryption import PeerEncryption


class ClusterKeyReloader(FileReloader[PeerEncryption]):
    """
    Polls the cluster's key file, and passes changed keys to :class:`PeerEncryption`.

    ``PeerEncryption`` encrypts the messages between servers. For key rotation, it also tracks which
    keys the peers have recently used, and each poll starts a new tracking period.
    """

    setting = "cluster_key_file"
    description = "keys"
    poll_seconds = 1.0

    @override
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        self._consumer.start_period()
        keys = NO_KEY if path is None else read_keys(path)
        # A removed server may have only a retired key. These secrets sign its notice of removal.
        self._consumer.retired_secrets = () if path is None else read_retired(path)
        if is_first:
            self._consumer.set_keys(keys)
        elif keys != self._consumer.keys:
            self._consumer.set_keys(keys)
            self._warn(f"reloaded the cluster's keys: {', '.join(fingerprints_of(keys))}")
