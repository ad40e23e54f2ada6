"""The base class for reloading a file, such as that of encryption keys, while the server runs."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar, Generic, TypeVar

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.config import Config, load_config
from multipaxos.loop.reactor import Scheduler, Timeout

T = TypeVar("T")


class FileReloader(ABC, Generic[T]):
    """
    Polls a file that the configuration names, and passes the file's content to *consumer*.

    If the configuration names no such file, the configuration file is polled instead, in case the
    setting is added later.

    If the file becomes invalid, its previous content stays in use. The error is reported to *warn*
    only if it occurs twice in a row, because a single poll may catch the file half copied.
    """

    setting: ClassVar[str]
    """The configuration key that names the file."""
    description: ClassVar[str]
    """What the file holds, for messages."""
    poll_seconds: ClassVar[float]
    """The interval between two polls."""

    def __init__(
        self, config: Config, consumer: T, scheduler: Scheduler, warn: Callable[[str], None]
    ) -> None:
        """Load the file that *config* names, or raise ConfigError."""
        self._consumer = consumer
        self._path: Path | None = getattr(config, self.setting)
        """The file that is in use; None until one has been loaded."""
        self._config_path = config.path
        self._config_text = b""
        """The configuration as it was last read, so that it is parsed only if it changes."""
        self._configured_path: Path | None = None
        """The file that *_config_text* names."""
        self._scheduler = scheduler
        self._warn = warn
        self._last_error = ""
        """The error of the previous poll; empty if there was none."""
        self.reload_error = ""
        """Why the latest files were rejected; empty if they were loaded."""
        self._poll_timer = Timeout()
        self._load(self._path, is_first=True)

    def start(self) -> None:
        """Start polling."""
        self._poll_timer.set(self._scheduler, self.poll_seconds, self._poll)

    def stop(self) -> None:
        """Stop polling."""
        self._poll_timer.cancel()

    @abstractmethod
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        """Use the file *path*, if there is one; raise ConfigError if it is invalid."""

    def _poll(self) -> None:
        self.start()
        try:
            path = self._path or self._find_path()
            self._load(path, is_first=False)
            self._path = path
            self._last_error = self.reload_error = ""
        except (ConfigError, OSError) as error:
            previous_error = self._last_error
            self._last_error = str(error)
            if previous_error == self._last_error != self.reload_error:
                self.reload_error = self._last_error
                self._warn(f"keeps its current {self.description}: {error}")

    def _find_path(self) -> Path | None:
        """Return the file that the configuration currently names."""
        if self._config_path is None or not self._config_path.is_file():
            return None  # The configuration is built in or came from a pipe, so it cannot change.
        text = self._config_path.read_bytes()
        if text != self._config_text:
            config = load_config(self._config_path, reads_password=False)
            self._configured_path = getattr(config, self.setting)
            self._config_text = text
        return self._configured_path
