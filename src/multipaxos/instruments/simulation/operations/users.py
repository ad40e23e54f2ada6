"""The users' files of simulated hosts, which the real server code shares through the chain."""

from pathlib import Path
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.configuration.config import built_in_config
from multipaxos.configuration.user_editions import edition_of, stamped
from multipaxos.configuration.users import User, Users, written
from multipaxos.instruments.simulation.cluster import SimulatedCluster, SimulatedServer
from multipaxos.runtime.node.users_watch import UsersWatch


class UsersFiles:
    """
    Gives each host a users' file, and notes which users its server admits.

    A file is known by its number, and has one user, whose name is that number. No host has a file
    before the first call of :meth:`put`.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        """Watch the processes of *cluster*."""
        self.newest = 0
        """The highest number of any file so far."""
        self._cluster = cluster
        self._numbers: dict[PeerID, int] = {}
        self._watches: dict[PeerID, _Watch] = {}
        cluster.watch(self)

    def put(self, uid: PeerID, number: int) -> None:
        """Copy the file with this *number* to the host *uid*."""
        self.newest, self._numbers[uid] = max(self.newest, number), number
        if uid in self._watches:
            self._watches[uid].number = number
        elif self._cluster.servers[uid].up:
            self.process_began(self._cluster.servers[uid])

    def in_use(self, uid: PeerID) -> int | None:
        """Return the number of the file whose user the server *uid* admits; None if it is down."""
        return self._watches[uid].admits if uid in self._watches else None

    def process_began(self, server: SimulatedServer) -> None:
        """Let the new process of *server* poll its file."""
        if server.uid in self._numbers:
            watch = self._watches[server.uid] = _Watch(server, self._numbers[server.uid])
            watch.start()

    def process_ended(self, server: SimulatedServer) -> None:
        """Forget what the process of *server* has admitted."""
        self._watches.pop(server.uid, None)


class _Watch(UsersWatch):
    """A server's real watch, which reads the file with this *number* instead of one on a disk."""

    def __init__(self, server: SimulatedServer, number: int) -> None:
        requests = server.requests
        assert requests is not None, "runs with an operator use the real server's requests"
        self.number, self.admits = number, 0
        logins: Any = self
        super().__init__(
            built_in_config(1),
            logins,
            requests.reactor,
            lambda _warning: None,
            replica=server.replica,
            requests=requests,
        )
        # The usual name is random, and would make runs with the same seed differ.
        self._submitter.client = f"users-{requests.name}"

    def take(self, users: Users, **_: object) -> None:
        """Admit the *users*, as the server's logins would."""
        (self.admits,) = map(int, users)

    @override
    def _load(self, path: Path | None, *, is_first: bool) -> None:
        if self._own is None or self._own.file.number != self.number:
            text = written({str(self.number): User()})
            self._own = edition_of(stamped(text, before="", now_milliseconds=self.number))
            self._withdraw()
            self._take_newest(self._own)
