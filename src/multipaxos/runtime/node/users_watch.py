"""Reloads the users' file while the server runs."""

from collections.abc import Callable
from pathlib import Path

from typing_extensions import override

from multipaxos.configuration.config import Config
from multipaxos.configuration.users import Users, read_users
from multipaxos.runtime.loop.file_watch import FileWatch
from multipaxos.runtime.loop.reactor import Scheduler
from multipaxos.runtime.node.logins import Logins


class UsersWatch(FileWatch):
    """
    Polls the users' file, and passes changed users to *logins*.

    The first half of a file may be valid, too, and must not revoke the users of the second while it
    is being copied. So a change counts when two looks in a row find it. State: the users last seen.
    """

    setting, what, seconds = "users_file", "users", 0.75

    def __init__(
        self, config: Config, logins: Logins, scheduler: Scheduler, tell: Callable[[str], None]
    ) -> None:
        """Load the users that *config* names, or raise ConfigError."""
        self._logins = logins
        self._seen: Users | None = None
        super().__init__(config, scheduler, tell)

    @override
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        before, self._seen = self._seen, None
        if path is not None:
            users = self._seen = read_users(path)
            if users != self._logins.users and (is_first or users == before):
                self._logins.take(users)
