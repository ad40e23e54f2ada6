"""The commands of a script that change who the members are."""

from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.instruments.simulation.stage.base import BadCommandError, StageBase
from multipaxos.machines.charter import MULTIPAXOS


class MemberCommands(StageBase):
    """Requests membership changes as an operator does, at the first running member."""

    def add(self, rest: str) -> None:
        """``add D``: let D be a member; ``add D at B``: ask B for that."""
        self._change("ADD", rest, 1, "add D, or: add D at B")

    def remove(self, rest: str) -> None:
        """``remove B``: remove member B; ``remove B at A``: ask A for that."""
        self._change("REMOVE", rest, 1, "remove B, or: remove B at A")

    def replace(self, rest: str) -> None:
        """``replace B E``: let E take the place of B; ``replace B E at A``: ask A for that."""
        self._change("REPLACE", rest, 2, "replace B E, or: replace B E at A")

    def _change(self, verb: str, rest: str, count: int, written: str) -> None:
        """Ask for the change *verb* of the *count* servers that *rest* names."""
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
        # A new member needs a peer and a client address, but nothing is sent to them.
        addresses = () if verb == "REMOVE" else (f"{uids[-1]}:7100", f"{uids[-1]}:7000")
        command = (MULTIPAXOS, "MEMBERS", verb, str(charter.since), *uids, *addresses)
        self.cluster.submit(server.uid, command)

    def _first_member(self) -> SimulatedServer:
        for server in self.cluster.live():
            if server.replica.chain_id and server.replica.is_member:
                return server
        raise BadCommandError("no member is running")
