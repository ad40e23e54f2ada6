"""The scenario commands that send client requests and membership changes."""

from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.instruments.simulation.stage.base import BadCommandError, StageBase
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.state_machine import Command

SEQUENCE_MAX = 10**9


class ClientCommands(StageBase):
    """
    The script commands that send requests to the servers.

    If the script does not say which server to ask for a membership change, the request goes to the
    first cluster member that is running.
    """

    def propose(self, rest: str) -> None:
        """
        ``propose A x``, ``propose A x as ann/1``: a client asks server A to store the value x.

        The first form sends the request from a new client. The second form sends it as request
        number 1 of the client named "ann". If the script has used that request id before, the
        earlier request is sent again.
        """
        words = rest.split()
        match words:
            case [uid, value]:
                self._submit(uid, ("SET", value), None)
            case [uid, value, "as", request]:
                self._submit(uid, ("SET", value), request)
            case _:
                raise BadCommandError("write: propose SERVER VALUE, or: ... as CLIENT/SEQUENCE")

    def read(self, rest: str) -> None:
        """``read A``: a new client asks server A for the stored value."""
        self._submit(rest, ("GET",), None)

    def ask(self, rest: str) -> None:
        """
        ``ask A INCR n``, ``ask A INCR n as ann/1``: a client sends ``INCR n`` to server A.

        Any command of the state machine can take the place of ``INCR n``. The first form sends it
        from a new client. The second form sends it as request number 1 of the client named "ann".
        """
        request: str | None = None
        match rest.split():
            case [uid, name, *arguments, "as", request]:
                command = (name.upper(), *arguments)
            case [uid, name, *arguments]:
                command = (name.upper(), *arguments)
            case _:
                raise BadCommandError("write: ask SERVER COMMAND, or: ... as CLIENT/SEQUENCE")
        self._submit(uid, command, request)

    def add(self, rest: str) -> None:
        """``add D``: add server D to the cluster; ``add D at B``: ask server B to do so."""
        self._change_membership("ADD", rest, count=1, usage="add D, or: add D at B")

    def remove(self, rest: str) -> None:
        """``remove B``: take B out of the cluster; ``remove B at A``: ask server A to do so."""
        self._change_membership("REMOVE", rest, count=1, usage="remove B, or: remove B at A")

    def replace(self, rest: str) -> None:
        """``replace B E``: swap member B for server E; ``replace B E at A``: ask A to do so."""
        self._change_membership("REPLACE", rest, count=2, usage="replace B E, or: replace B E at A")

    def _submit(self, uid: str, command: Command, request: str | None) -> None:
        self._parse_uid(uid)
        syntax_error = self.cluster.machine.refusal(command)
        if syntax_error is not None:
            raise BadCommandError(syntax_error)
        if request is None:
            self.cluster.submit(uid, command)
            return
        client, slash, sequence = request.partition("/")
        if not slash:
            raise BadCommandError(f"{request!r} is not a request id: write CLIENT/SEQUENCE")
        number = self._parse_int(sequence, 0, SEQUENCE_MAX, "the sequence of a request")
        calls = self.cluster.calls.values()
        earlier_call = next((call for call in calls if str(call.request_id) == request), None)
        if earlier_call is None:
            self.cluster.submit(uid, command, client=client, sequence=number)
        else:
            self.cluster.retry(earlier_call, uid)

    def _change_membership(self, verb: str, rest: str, count: int, usage: str) -> None:
        """
        Request a membership change. *verb* is ADD, REMOVE or REPLACE.

        *rest* holds the arguments from the script: *count* server names, optionally followed by
        ``at SERVER``. *usage* shows the correct syntax, for the error message.
        """
        words = rest.split()
        uids = words[:count]
        at_clause = words[count:]
        is_clause_valid = not at_clause or at_clause[:-1] == ["at"]
        if len(uids) < count or not is_clause_valid:
            raise BadCommandError(f"write: {usage}")
        for uid in (*uids, *at_clause[1:]):
            self._parse_uid(uid)
        server = self.cluster.servers[at_clause[1]] if at_clause else self._first_member()
        membership = server.replica.snapshot.charter if server.up else None
        if membership is None:
            raise BadCommandError(f"{server.uid} knows of no members: it is down, or has no chain")
        # The command requires two addresses for a new member: one for peers and one for clients.
        # The simulation never uses them, so they are made up.
        addresses = () if verb == "REMOVE" else (f"{uids[-1]}:7100", f"{uids[-1]}:7000")
        config_version = str(membership.since)
        command = (MULTIPAXOS, "MEMBERS", verb, config_version, *uids, *addresses)
        self.cluster.submit(server.uid, command)

    def _first_member(self) -> SimulatedServer:
        for server in self.cluster.live():
            if server.replica.chain_id and server.replica.is_member:
                return server
        raise BadCommandError("no member is running")
