"""Simulates each host's file of user accounts, which the real server code replicates."""

from pathlib import Path
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.configuration.config import built_in_config
from multipaxos.configuration.user_editions import edition_of, with_new_stamp
from multipaxos.configuration.users import User, Users, format_users_file
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.runtime.node.reloading.users_reloader import UsersReloader


class UsersFiles:
    """
    Gives each host a users file, and tracks which version of it the host's server uses.

    A file has one user, whose name is the file's version number. No host has a file before the
    first call of :meth:`put`.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.newest_version = 0
        """The highest version of any file so far."""
        self._cluster = cluster
        self._file_versions: dict[PeerID, int] = {}
        self._watchers: dict[PeerID, _SimulatedUsersWatcher] = {}
        cluster.watch(self)  # The cluster will call process_began and process_ended.

    def put(self, uid: PeerID, version: int) -> None:
        """Copy the file with this *version* to the host *uid*."""
        self.newest_version = max(self.newest_version, version)
        self._file_versions[uid] = version
        if uid in self._watchers:
            self._watchers[uid].file_version = version
        elif self._cluster.servers[uid].up:
            self.process_began(self._cluster.servers[uid])

    def version_in_use(self, uid: PeerID) -> int | None:
        """Return the version of the file that server *uid* uses; None if it is down."""
        return self._watchers[uid].active_version if uid in self._watchers else None

    def process_began(self, server: SimulatedServer) -> None:
        """Let the new process of *server* poll its file."""
        if server.uid in self._file_versions:
            watcher = _SimulatedUsersWatcher(server, self._file_versions[server.uid])
            self._watchers[server.uid] = watcher
            watcher.start()

    def process_ended(self, server: SimulatedServer) -> None:
        """Drop the file watcher of *server*."""
        self._watchers.pop(server.uid, None)


class _SimulatedUsersWatcher(UsersReloader):
    """The real reloader, which generates the file for *version* instead of reading a disk."""

    def __init__(self, server: SimulatedServer, version: int) -> None:
        requests = server.requests  # Submits commands to the cluster.
        assert requests is not None, "runs with an operator use the real server's requests"
        self.file_version = version
        self.active_version = 0
        logins: Any = self
        super().__init__(
            built_in_config(servers=1),
            logins,
            requests.reactor,
            lambda _warning: None,
            replica=server.replica,
            requests=requests,
        )
        # The default id is random, and would make runs with the same seed differ.
        self._client.client_id = f"users-{requests.name}"

    def set_users(self, users: Users, **_: object) -> None:
        """Record the version of *users*. This stands in for the server's authentication code."""
        (self.active_version,) = map(int, users)

    @override
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        if self._local_users is None or self._local_users.file.number != self.file_version:
            text = format_users_file({str(self.file_version): User()})
            # A users file is stamped with a time as its version (edition), so pass ours as that.
            stamped_text = with_new_stamp(text, old_text="", now_milliseconds=self.file_version)
            self._local_users = edition_of(stamped_text)
            self._withdraw_proposal()
            self._use_newest(self._local_users)
