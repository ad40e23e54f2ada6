"""
Refuses a command of a user-defined state machine until all members support it.

A deployment may add a command without a new version. A server with the old code would treat it as
invalid, and if such servers are the majority, an acknowledged write would be lost. So the servers
exchange their command signatures (``forms``) with each probe (``WhereAreYou``) and reply
(``IAmAt``).
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from composable_paxos import PeerID
from multipaxos.chain.links import Refused
from multipaxos.chain.messages import Envelope, IAmAt, WhereAreYou
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command, StateMachine, UnknownVersionError
from multipaxos.runtime.codec.notices import CommandSignature, KnownCommands


class PeerCommands:
    """The commands that the peers of *replica* have reported since this server started."""

    def __init__(
        self,
        replica: BaseReplicatedValue,
        send: Callable[[PeerID, KnownCommands], None],
        unresponsive_peers: Callable[[], set[PeerID]],
    ) -> None:
        self._replica = replica
        self._send = send
        self._unresponsive_peers = unresponsive_peers
        signatures = tuple(_command_signatures(replica.newest_machine))
        self._local_commands = KnownCommands(forms=signatures)
        self._commands_by_peer: dict[PeerID, KnownCommands] = {}
        self._waiting: dict[Callable[[], None], None] = {}

    def receive(self, envelope: Envelope) -> None:
        """Record a peer's commands, or send ours in response to a member's probe or reply."""
        match message := envelope.message:
            case KnownCommands() if message == self._local_commands:
                # Share the object, so that refusal() can compare by identity.
                self._commands_by_peer[envelope.sender] = self._local_commands
            case KnownCommands():
                self._commands_by_peer[envelope.sender] = message
            case WhereAreYou() | IAmAt() if self._replica.lists(envelope.sender):
                # The sender is a member, or is about to join.
                self._send(envelope.sender, self._local_commands)
        while self._waiting and self.are_known():
            resume = next(iter(self._waiting))
            del self._waiting[resume]
            resume()

    def are_known(self) -> bool:
        """Return whether a quorum, or at least every reachable peer, has reported its commands."""
        replica = self._replica
        reported = {replica.uid, *self._commands_by_peer}
        if replica.is_outsider:  # This server is not a member.
            return True
        if replica.quorums.can_decide(reported.intersection(replica.voters)):
            return True
        if not self._commands_by_peer:
            return False
        return set(replica.peers) <= reported | self._unresponsive_peers()

    def when_known(self, resume: Callable[[], None]) -> Callable[[], None]:
        """Call *resume* once :meth:`are_known` holds; return a function that cancels that."""
        self._waiting[resume] = None
        return partial(self._waiting.pop, resume, None)

    def refusal(self, request: Command) -> Refused | None:
        """Refuse *request* if it has a command that is valid here, but not at some member."""
        version = self._replica.machine.version
        for uid in self._replica.peers:
            peer_commands = self._commands_by_peer.get(uid, self._local_commands)
            is_valid_switch = _switches_to_known_version(self._local_commands, request)
            if is_valid_switch and not _switches_to_known_version(peer_commands, request):
                return Refused(
                    reason=f"the state machine of server {uid} lacks version {request[-1]}: "
                    f"deploy the same code on all members first, or remove {uid}"
                )
            if peer_commands is self._local_commands:
                continue
            # A server that lacks the whole version stops, and so applies nothing wrongly.
            if all(peer_version != version for peer_version, *_ in peer_commands.forms):
                continue
            for command in commands_of(request):
                is_valid_here = _supports(self._local_commands, version, command)
                if is_valid_here and not _supports(peer_commands, version, command):
                    return Refused(
                        reason=f"the state machine of server {uid} lacks {command[0]}, or this "
                        f"form of it: deploy the same code on all members first, or remove {uid}"
                    )
        return None


def _command_signatures(machine: StateMachine) -> Iterator[CommandSignature]:
    with suppress(UnknownVersionError):
        for version in range(machine.version, 0, -1):
            for name, signature in machine.of_version(version).forms.items():
                yield version, name, signature.arguments_min, signature.arguments_max


def _switches_to_known_version(commands: KnownCommands, request: Command) -> bool:
    """Return whether *request* switches the state machine to a version listed in *commands*."""
    # MULTIPAXOS RULES SET changes the cluster's replicated settings.
    is_switch = request[:3] == (MULTIPAXOS, "RULES", "SET") and request[-2] == "machine_version"
    return is_switch and any(str(version) == request[-1] for version, *_ in commands.forms)


def _supports(commands: KnownCommands, version: int, command: Command) -> bool:
    count = len(command) - 1
    return any(
        (machine_version, name) == (version, command[0])
        and arguments_min <= count
        and (arguments_max is None or count <= arguments_max)
        for machine_version, name, arguments_min, arguments_max in commands.forms
    )
