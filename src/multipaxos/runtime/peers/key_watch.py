"""Reloads the cluster keys while the server runs."""

from collections.abc import Callable
from pathlib import Path

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.cluster_key import NO_KEY, Keys, names_of, read_keys
from multipaxos.configuration.config import Config, load_config
from multipaxos.runtime.loop.reactor import Scheduler, Timeout
from multipaxos.runtime.peers.seals import Seals

LOOK_SECONDS = 1.0
"""The polling interval; the files are small."""


class KeyWatch:
    """
    Polls the cluster key file, and passes changed keys to *seals*.

    A server without a key also polls its configuration, in case a key file is added. An invalid
    file changes nothing. Reloads and errors are reported to *tell*.

    State: the key file, once it has been loaded; the configuration's last text, and the key file
    that it names; and the last error. An error is reported only if it occurs twice in a row,
    because a file may be read while it is being copied.
    """

    def __init__(
        self, config: Config, seals: Seals, scheduler: Scheduler, tell: Callable[[str], None]
    ) -> None:
        """Load the keys that *config* names, or raise ConfigError."""
        self._path = config.cluster_key_file
        self._config_path = config.path
        self._config_text = b""
        self._found: Path | None = None
        self._seals = seals
        self._scheduler = scheduler
        self._tell = tell
        self._last_error = ""
        self._reported_error = ""
        self._next = Timeout()
        seals.take(self._read())

    @property
    def trouble(self) -> str:
        """Why the latest files were rejected; empty if they were loaded."""
        return self._reported_error

    def start(self) -> None:
        """Start polling."""
        self._next.set(self._scheduler, LOOK_SECONDS, self._poll)

    def stop(self) -> None:
        """Stop polling."""
        self._next.cancel()

    def _poll(self) -> None:
        self.start()
        self._seals.turn()
        try:
            keys = self._read()
            if keys != self._seals.keys:
                self._seals.take(keys)
                self._tell(f"reloaded the cluster's keys: {', '.join(names_of(keys))}")
            self._last_error = self._reported_error = ""
        except (ConfigError, OSError) as error:
            before, self._last_error = self._last_error, str(error)
            if before == self._last_error != self._reported_error:
                self._reported_error = self._last_error
                self._tell(f"keeps its current keys: {error}")

    def _read(self) -> Keys:
        path = self._path or self._find_path()
        keys = NO_KEY if path is None else read_keys(path)
        self._path = path
        return keys

    def _find_path(self) -> Path | None:
        """Return the key file that the configuration currently names."""
        if self._config_path is None or not self._config_path.is_file():
            return None  # It is built in, or was read from a pipe.
        text = self._config_path.read_bytes()
        if text != self._config_text:
            self._found = load_config(self._config_path, reads_password=False).cluster_key_file
            self._config_text = text
        return self._found
