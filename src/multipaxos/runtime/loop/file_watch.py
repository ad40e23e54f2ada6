"""Reloads a file that the configuration names, while the server runs."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config, load_config
from multipaxos.runtime.loop.reactor import Scheduler, Timeout


class FileWatch(ABC):
    """
    Polls the file that a *setting* names, every so many *seconds*. The file holds *what*.

    A server without the file also polls its configuration, in case the setting is added. An invalid
    file changes nothing. Errors are reported to *tell*.

    State: the file, once it has been loaded; the configuration's last text, and the file that it
    names; and the last error. An error is reported only if it occurs twice in a row, because a file
    may be read while it is being copied.
    """

    setting: ClassVar[str]
    what: ClassVar[str]
    seconds: ClassVar[float]

    def __init__(self, config: Config, scheduler: Scheduler, tell: Callable[[str], None]) -> None:
        """Load the file that *config* names, or raise ConfigError."""
        self._path: Path | None = getattr(config, self.setting)
        self._config_path = config.path
        self._config_text = b""
        self._found: Path | None = None
        self._scheduler = scheduler
        self._tell = tell
        self._last_error = ""
        self.trouble = ""
        """Why the latest files were rejected; empty if they were loaded."""
        self._next = Timeout()
        self._load(self._path, is_first=True)

    def start(self) -> None:
        """Start polling."""
        self._next.set(self._scheduler, self.seconds, self._poll)

    def stop(self) -> None:
        """Stop polling."""
        self._next.cancel()

    @abstractmethod
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        """Use the file *path*, if there is one; raise ConfigError if it is invalid."""

    def _poll(self) -> None:
        self.start()
        try:
            path = self._path or self._find_path()
            self._load(path, is_first=False)
            self._path = path
            self._last_error = self.trouble = ""
        except (ConfigError, OSError) as error:
            before, self._last_error = self._last_error, str(error)
            if before == self._last_error != self.trouble:
                self.trouble = self._last_error
                self._tell(f"keeps its current {self.what}: {error}")

    def _find_path(self) -> Path | None:
        """Return the file that the configuration currently names."""
        if self._config_path is None or not self._config_path.is_file():
            return None  # It is built in, or was read from a pipe.
        text = self._config_path.read_bytes()
        if text != self._config_text:
            config = load_config(self._config_path, reads_password=False)
            self._found, self._config_text = getattr(config, self.setting), text
        return self._found
