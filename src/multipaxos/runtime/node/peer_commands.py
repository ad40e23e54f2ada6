"""
Keeps a command of a user's state machine out of the chain while a member lacks it.

A deployment may add a command without a new version. A server with the old code would treat it as
invalid, and if such servers are the majority, an acknowledged write would be lost. So the servers
tell each other their commands whenever they probe each other.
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
from multipaxos.runtime.codec.notices import KNOWN_COMMANDS_RELEASE, CommandSignature, KnownCommands


class PeerCommands:
    """What the peers of *replica* have said of their commands since this server started."""

    def __init__(
        self,
        replica: BaseReplicatedValue,
        send: Callable[[PeerID, KnownCommands], None],
        unresponsive_peers: Callable[[], set[PeerID]],
    ) -> None:
        self._replica, self._send, self._unresponsive_peers = replica, send, unresponsive_peers
        self._local_commands = KnownCommands(
            forms=tuple(_command_signatures(replica.newest_machine))
        )
        self._commands_by_peer: dict[PeerID, KnownCommands] = {}
        self._waiting: dict[Callable[[], None], None] = {}

    def receive(self, envelope: Envelope) -> None:
        """Note a peer's commands, or answer its greeting with ours."""
        match message := envelope.message:
            case KnownCommands():
                self._commands_by_peer[envelope.sender] = (
                    self._local_commands if message == self._local_commands else message
                )
            case WhereAreYou() | IAmAt() if message.release < KNOWN_COMMANDS_RELEASE:
                self._commands_by_peer[envelope.sender] = (
                    self._local_commands
                )  # An older release cannot say.
            case WhereAreYou() | IAmAt() if self._replica.lists(envelope.sender):
                self._send(envelope.sender, self._local_commands)
        while self._waiting and self.are_known():
            resume = next(iter(self._waiting))
            del self._waiting[resume]
            resume()

    def are_known(self) -> bool:
        """Tell whether a quorum has told its commands, or at least every peer that we can reach."""
        replica = self._replica
        reported = {replica.uid, *self._commands_by_peer}
        return (
            replica.is_outsider
            or replica.quorums.can_decide(reported.intersection(replica.voters))
            or bool(
                self._commands_by_peer and {*replica.peers} <= reported | self._unresponsive_peers()
            )
        )

    def when_known(self, resume: Callable[[], None]) -> Callable[[], None]:
        """Call *resume* once :meth:`are_known` holds; return a function that cancels that."""
        self._waiting[resume] = None
        return partial(self._waiting.pop, resume, None)

    def refusal(self, request: Command) -> Refused | None:
        """Refuse *request* if it has a command that is valid here, but not at some member."""
        version = self._replica.machine.version
        for uid in self._replica.peers:
            peer_commands = self._commands_by_peer.get(uid, self._local_commands)
            if _switches_to_known_version(
                self._local_commands, request
            ) and not _switches_to_known_version(peer_commands, request):
                return Refused(
                    reason=f"the state machine of server {uid} lacks version {request[-1]}: "
                    f"deploy the same code on all members first, or remove {uid}"
                )
            # A server that lacks the whole version stops, and so applies nothing wrongly.
            if peer_commands is self._local_commands or all(
                signature[0] != version for signature in peer_commands.forms
            ):
                continue
            for command in commands_of(request):
                if _supports(self._local_commands, version, command) and not _supports(
                    peer_commands, version, command
                ):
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
    """Tell whether *request* is a switch to one of the *commands* versions."""
    is_switch = request[:3] == (MULTIPAXOS, "RULES", "SET") and request[-2] == "machine_version"
    return is_switch and any(str(signature[0]) == request[-1] for signature in commands.forms)


def _supports(commands: KnownCommands, version: int, command: Command) -> bool:
    count = len(command) - 1
    return any(
        (machine_version, name) == (version, command[0])
        and arguments_min <= count
        and (arguments_max is None or count <= arguments_max)
        for machine_version, name, arguments_min, arguments_max in commands.forms
    )
