"""The commands of a script that change who the members are."""

from composable_paxos import PeerID
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.instruments.simulation.stage.base import BadCommandError, StageBase
from multipaxos.machines.charter import MULTIPAXOS, Charter


class MemberCommands(StageBase):
    """Requests membership changes as an operator does, at the first running member."""

    def add(self, rest: str) -> None:
        """``add D``: let D be a member; ``add D at B``: ask B for that."""
        uid, charter, asked = self._change(rest, 1, "add D, or: add D at B")
        self._amend(asked, charter, "ADD", *uid, *_addresses(uid[0]))

    def remove(self, rest: str) -> None:
        """``remove B``: remove member B; ``remove B at A``: ask A for that."""
        uid, charter, asked = self._change(rest, 1, "remove B, or: remove B at A")
        self._amend(asked, charter, "REMOVE", *uid)

    def replace(self, rest: str) -> None:
        """``replace B E``: let E take the place of B; ``replace B E at A``: ask A for that."""
        uids, charter, asked = self._change(rest, 2, "replace B E, or: replace B E at A")
        self._amend(asked, charter, "REPLACE", *uids, *_addresses(uids[1]))

    def _change(
        self, rest: str, count: int, written: str
    ) -> tuple[list[PeerID], Charter, SimulatedServer]:
        """Return the servers that *rest* names, the charter to be changed, and who is asked."""
        words = rest.split()
        uids, at = words[:count], words[count:]
        if len(uids) < count or (at and (at[0] != "at" or len(at) != len(("at", "B")))):
            raise BadCommandError(f"write: {written}")
        for uid in (*uids, *at[1:]):
            self._uid(uid)
        server = self.cluster.servers[at[1]] if at else self._first_member()
        charter = server.replica.snapshot.charter if server.up else None
        if charter is None:
            raise BadCommandError(f"{server.uid} knows of no members: it is down, or has no chain")
        return uids, charter, server

    def _first_member(self) -> SimulatedServer:
        for server in self.cluster.live():
            if server.replica.chain_id and server.replica.is_member:
                return server
        raise BadCommandError("no member is running")

    def _amend(self, asked: SimulatedServer, charter: Charter, *words: str) -> None:
        action, *details = words
        command = (MULTIPAXOS, "MEMBERS", action, str(charter.since), *details)
        self.cluster.submit(asked.uid, command)


def _addresses(uid: PeerID) -> tuple[str, str]:
    """Return placeholder peer and client addresses for *uid*; nothing is sent to them."""
    return f"{uid}:7100", f"{uid}:7000"
