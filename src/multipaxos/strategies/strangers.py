"""
A strategy that discovers members unknown to this server ("strangers").

They are in neither its configuration file nor its charter. Knowing them keeps the server from
bootstrapping a second chain by mistake.
"""

from typing import Any

from typing_extensions import override

from composable_paxos import PeerID, Quorums
from multipaxos.chain.effects import Timer
from multipaxos.chain.messages import Envelope, IAmAt, WhereAreYou
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.chain.successor_chains import is_copy, is_superseded, predecessor_of

GREETINGS_PER_GRACE_PERIOD = 2
"""How often a member asks the others for their log positions within *founding_grace_seconds*."""
GREETING_SECONDS_MIN = 0.1


class MeetingStrangers(BaseReplicatedValue):
    """
    Learns of members that were added since the configuration or the state was written.

    Founding takes all configured servers, but after the cluster has grown, these may be a minority.
    If they lose their disks, only the later members know that there is a chain. So later members
    greet all others regularly, and a server listens for a grace period before it founds a chain. It
    joins an unknown peer's chain like a configured peer's. If it learns of that chain too late, it
    gives up its vote and halts.

    A server that was offline learns the new members from an unknown peer that is ahead in the same
    chain. If no known member replies, it polls the other servers in its configuration. So does a
    former member, which may have been added again after all the members that it knew have moved.

    A forced recovery after quorum loss replaces a chain with a successor. Two recoveries of one
    chain may have no member in common. So the members of a recovered chain keep polling the
    configured non-members, and the earlier chain halts (invariant OneChain).
    """

    strategy = Strategy("strangers", is_explored=False)  # Model-checked only on request.

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.is_in_grace_period = self.founding is None and self.settings.founding_grace_seconds > 0
        self._isolated_at_link: int | None = self.instance
        """The link at which this server started; None once a voter has sent it a message."""

    # -- greeting ----------------------------------------------------------------------------------

    @override
    def start(self) -> None:
        if self.is_in_grace_period:
            self.set_timer(Timer.GRACE, self.settings.founding_grace_seconds)
        super().start()
        self._schedule_next_greeting()

    @override
    def charter_changed(self) -> None:
        super().charter_changed()
        self._schedule_next_greeting()

    def timeout_greeting(self) -> None:
        """Let the others hear of this server, and of its chain."""
        self._schedule_next_greeting()
        for uid in (*self._members_to_greet(), *self._non_voters_to_poll()):
            self.ask_where(uid)

    def _members_to_greet(self) -> list[PeerID]:
        """Return all other members, even pending ones, if this server was added after bootstrap."""
        charter = self.snapshot.charter
        if charter is None or not self.is_member or not self.settings.founding_grace_seconds:
            return []
        own_member = charter.member(self.uid)
        # An added member has its peer address in the charter, and votes from a link after link 0.
        was_added = own_member is not None and bool(own_member.peer) and self.votes_from > 0
        return [member.uid for member in charter.members if member is not own_member and was_added]

    def _non_voters_to_poll(self) -> list[PeerID]:
        """Return the configured servers that may know of newer members, or of a rival chain."""
        is_cut_off = not self.is_member or self._isolated_at_link == self.instance
        may_be_left_behind = self.peers and is_cut_off
        if not (may_be_left_behind or predecessor_of(self.founding)):
            return []
        return [uid for uid in self.membership.servers if uid not in (self.uid, *self.voters)]

    def _schedule_next_greeting(self) -> None:
        if self._members_to_greet() or self._non_voters_to_poll():
            seconds = self.settings.founding_grace_seconds / GREETINGS_PER_GRACE_PERIOD
            self.set_timer(Timer.GREETING, max(seconds, GREETING_SECONDS_MIN))

    # -- listening ---------------------------------------------------------------------------------

    def timeout_founding_grace(self) -> None:
        """Allow founding."""
        self.is_in_grace_period = False

    @override
    def may_found_yet(self) -> bool:
        return super().may_found_yet() and not self.is_in_grace_period

    @override
    def is_steady(self) -> bool:
        # Keep the fast path off until receive() has seen a message from a voter.
        return not self._isolated_at_link and super().is_steady()

    @override
    def receive(self, envelope: Envelope) -> None:
        if envelope.sender in self.voters:
            self._isolated_at_link = None
        elif envelope.chain_id:
            self._handle_unknown_peer(envelope)
        super().receive(envelope)

    def _handle_unknown_peer(self, envelope: Envelope) -> None:
        """Handle any message from a server that has a chain, and is not a voter here."""
        unknown_peer = envelope.sender
        message = envelope.message
        if envelope.chain_id == self.chain_id:
            if envelope.instance > self.instance and isinstance(message, WhereAreYou | IAmAt):
                self.ask_for_help(unknown_peer)
        elif isinstance(message, IAmAt) and message.asked_in == self.birth:
            # It is a reply to this incarnation, so it is not stale.
            if self._founded_by_mistake(envelope, message):
                self._abandon_duplicate_chain(envelope)
        elif self.founding is None or not self._has_answered(envelope):
            self.ask_where(unknown_peer)

    def _abandon_duplicate_chain(self, envelope: Envelope) -> None:
        """Give up the vote and halt, so that the second chain cannot continue after a restart."""
        unknown_peer = envelope.sender
        self.become_stranger()  # A new incarnation, which is not a member.
        self.halt(
            f"Server {unknown_peer} keeps chain {envelope.chain_id}, at link {envelope.instance}, "
            f"and counts {self.uid} as a member. This server has lost that state and founded chain "
            f"{self.chain_id}, because its configuration does not list all members. To let it "
            "rejoin, move its state file to a safe place, keep it for any writes that it "
            f"acknowledged, and start the server again. If instead {unknown_peer} is left over "
            f"from an earlier cluster, stop {unknown_peer} and start this server; if it then lacks "
            "a majority, run 'multipaxos recover'"
        )

    def _has_answered(self, envelope: Envelope) -> bool:
        position = self.whereabouts.get(envelope.sender)
        founding = position.founding if position else None
        return founding is not None and founding.chain_id == envelope.chain_id

    def _founded_by_mistake(self, envelope: Envelope, position: IAmAt) -> bool:
        """Return whether this chain began empty, with a minority of the sender's chain's voters."""
        # A successor chain did not begin empty. A copy, which an operator has restored from a
        # backup as a separate cluster, must never stop this cluster.
        if self.founding is None or self.founding.succeeds or is_copy(envelope.chain_id):
            return False
        if is_superseded(self.chain_id, self.instance, by=position):
            return False  # An operator has recovered this chain elsewhere.
        # A reply names no voters if this server had no chain yet when it asked.
        peer_voters = position.voters or (envelope.sender, self.uid)
        are_both_voters = envelope.sender in peer_voters and self.uid in peer_voters
        # If a majority has started over, the unknown peer halts instead.
        return are_both_voters and not Quorums.majority(peer_voters).can_decide(self.voters)
