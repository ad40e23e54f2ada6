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
from multipaxos.runtime.codec.notices import COMMANDS_RELEASE, Form, KnownCommands


class PeerCommands:
    """What the peers of *replica* have said of their commands since this server started."""

    def __init__(
        self,
        replica: BaseReplicatedValue,
        tell: Callable[[PeerID, KnownCommands], None],
        peers_gone: Callable[[], set[PeerID]],
    ) -> None:
        self._replica, self._tell, self._peers_gone = replica, tell, peers_gone
        self._own = KnownCommands(forms=tuple(_forms_of(replica.newest_machine)))
        self._told: dict[PeerID, KnownCommands] = {}
        self._waiting: dict[Callable[[], None], None] = {}

    def hear(self, envelope: Envelope) -> None:
        """Note a peer's commands, or answer its greeting with ours."""
        match message := envelope.message:
            case KnownCommands():
                self._told[envelope.sender] = self._own if message == self._own else message
            case WhereAreYou() | IAmAt() if message.release < COMMANDS_RELEASE:
                self._told[envelope.sender] = self._own  # An older release cannot say.
            case WhereAreYou() | IAmAt() if self._replica.lists(envelope.sender):
                self._tell(envelope.sender, self._own)
        while self._waiting and self.are_known():
            resume = next(iter(self._waiting))
            del self._waiting[resume]
            resume()

    def are_known(self) -> bool:
        """Tell whether a quorum has told its commands, or at least every peer that we can reach."""
        replica = self._replica
        heard = {replica.uid, *self._told}
        return (
            replica.is_outsider
            or replica.quorums.can_decide(heard.intersection(replica.voters))
            or bool(self._told and {*replica.peers} <= heard | self._peers_gone())
        )

    def when_known(self, resume: Callable[[], None]) -> Callable[[], None]:
        """Call *resume* once :meth:`are_known` holds; return a function that cancels that."""
        self._waiting[resume] = None
        return partial(self._waiting.pop, resume, None)

    def refusal(self, request: Command) -> Refused | None:
        """Refuse *request* if it has a command that is valid here, but not at some member."""
        version = self._replica.machine.version
        for uid in self._replica.peers:
            told = self._told.get(uid, self._own)
            if _has_version(self._own, request) and not _has_version(told, request):
                return Refused(
                    reason=f"the state machine of server {uid} lacks version {request[-1]}: "
                    f"deploy the same code on all members first, or remove {uid}"
                )
            # A server that lacks the whole version stops, and so applies nothing wrongly.
            if told is self._own or all(form[0] != version for form in told.forms):
                continue
            for command in commands_of(request):
                if _takes(self._own, version, command) and not _takes(told, version, command):
                    return Refused(
                        reason=f"the state machine of server {uid} lacks {command[0]}, or this "
                        f"form of it: deploy the same code on all members first, or remove {uid}"
                    )
        return None


def _forms_of(machine: StateMachine) -> Iterator[Form]:
    with suppress(UnknownVersionError):
        for version in range(machine.version, 0, -1):
            for name, form in machine.of_version(version).forms.items():
                yield version, name, form.arguments_min, form.arguments_max


def _has_version(known: KnownCommands, request: Command) -> bool:
    """Tell whether *request* is a switch to one of the *known* versions."""
    is_switch = request[:3] == (MULTIPAXOS, "RULES", "SET") and request[-2] == "machine_version"
    return is_switch and any(str(form[0]) == request[-1] for form in known.forms)


def _takes(known: KnownCommands, version: int, command: Command) -> bool:
    count = len(command) - 1
    return any(
        (at, name) == (version, command[0]) and least <= count and (most is None or count <= most)
        for at, name, least, most in known.forms
    )
