"""The hooks with which a server founds, joins or leaves a chain, and tells chains apart."""

from typing import Any

from composable_paxos import Accept, PeerID, Prepare, ProposalID
from multipaxos.chain.events import Reason, Refusal
from multipaxos.chain.links import Backup, Founders, Founding, Link
from multipaxos.chain.messages import (
    CHARTER_RELEASE,
    CLOCK_RELEASE,
    QUOTA_RELEASE,
    RELEASE,
    Envelope,
    IAmAt,
    OtherChain,
    WhereAreYou,
)
from multipaxos.chain.request_queue import RequestQueue
from multipaxos.machines.charter import QUOTA_MIB_DEFAULT, Rules, version_of_machine
from multipaxos.machines.state_machine import THIRD_VERSION


class JoiningHooks(RequestQueue):
    """
    What the strategies ``rejoin``, ``strangers``, ``recovery`` and ``upgrade`` share.

    *whereabouts*: the position that each peer has reported since this server's birth. The runtime
    sets *backup*, the state to found a chain with, and *wall_microseconds*, the time of a recovery.
    It also sets *holds_version* if the operator wants to be able to go back to an earlier release.
    """

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.whereabouts: dict[PeerID, IAmAt] = {}
        self.backup: Backup | None = None
        self.wall_microseconds = 0
        self.holds_version = False

    # -- where the others are ----------------------------------------------------------------------

    def ask_around(self) -> None:
        """Ask every other server where it is."""
        for uid in self.peers:
            self.ask_where(uid)

    def ask_where(self, uid: PeerID) -> None:
        """Ask *uid* where it is."""
        self.send(uid, WhereAreYou(birth=self.birth, release=RELEASE, asked_at=self.now))

    def receive_where_are_you(self, envelope: Envelope, message: WhereAreYou) -> None:
        """Handle the question of a server that may know no chain."""

    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        """Record a peer's position, unless it answers an earlier life of this server."""
        if message.asked_in == self.birth:
            self.whereabouts[envelope.sender] = message

    def release_for(self, chain_id: str) -> int:
        """
        Return the release whose links this server agrees to in the chain *chain_id*, if any.

        A server that holds the version poses as the oldest release that can run the chain. An
        upgrade waits for the oldest member, so one such server is enough to hold it back.
        """
        if not (self.holds_version and chain_id and self.newest_machine.is_built_in):
            return RELEASE
        return max(CLOCK_RELEASE, version_of_machine(self.snapshot.charter))

    def waits_for(self) -> tuple[PeerID, ...]:
        """Return the peers that have not replied while this server knows no chain."""
        if self.founding is not None:
            return ()
        return tuple(uid for uid in self.peers if uid not in self.whereabouts)

    def newest_vote_of(self, uid: PeerID) -> tuple[int, ProposalID] | None:  # noqa: ARG002
        """Return None. Nothing calls this any more; strategies may still override it."""
        return None

    # -- founding and joining ----------------------------------------------------------------------

    def newborn(self) -> Founders:
        """Return the voters that answered, and this one, each with its present life."""
        born = {uid: at.birth for uid, at in self.whereabouts.items() if uid in self.voters}
        return tuple(sorted({**born, self.uid: self.birth}.items()))

    def may_found_yet(self) -> bool:
        """Tell whether to found a chain once no configured server knows one. True by default."""
        return True

    def first_rules(self) -> Rules:
        """Return the initial rules of a new or upgraded chain: the newest that all servers know."""
        machine, sessions_max = self.newest_machine, self.settings.sessions_max
        releases = [at.release for at in self.whereabouts.values()]
        release = min(releases, default=RELEASE) if self.founding is None else CHARTER_RELEASE
        if machine.is_built_in:
            version = self.version_known_in(release)
        else:
            # Some servers of an old chain may lack the newest version of a custom machine.
            version = machine.version if self.founding is None else 1
        quota_mib = QUOTA_MIB_DEFAULT if release >= QUOTA_RELEASE else 0
        return Rules(sessions_max=sessions_max, machine_version=version, quota_mib=quota_mib)

    def version_known_in(self, release: int) -> int:
        """Return the newest version of a built-in machine that servers of *release* have."""
        return min(self.newest_machine.version, max(release, THIRD_VERSION - 1))

    def begin_life(self) -> None:
        """Stop being memoryless: this server votes, or knows the chain."""
        if self.memoryless:
            self.memoryless = False
            self.joined()

    def joined(self) -> None:
        """Begin to work, now that this server has memory: propose what waits, by default."""
        self.propose_next()

    # -- other chains ------------------------------------------------------------------------------

    def _envelope_refusal(self, envelope: Envelope) -> Refusal | None:
        message, theirs = envelope.message, envelope.chain_id
        if self.founding is not None and theirs == self.founding.chain_id:
            return None
        if isinstance(message, WhereAreYou | IAmAt):
            return None
        if self.memoryless and not _is_for_newcomers(envelope):
            return Refusal(Reason.NO_MEMORY, "this server has no memory yet")
        if isinstance(message, Accept) and envelope.instance == self.instance == 0:
            why_not = self._objection_to(message.value)
            if why_not:
                words = f"{envelope.sender} founds a chain {why_not}"
                return Refusal(Reason.FOUNDERS, words)
        is_same = theirs in ("", self.chain_id) or not self.chain_id
        if is_same or isinstance(message, OtherChain):
            return None
        self.send(envelope.sender, OtherChain())
        words = f"it speaks of chain {theirs}, this is chain {self.chain_id}"
        return Refusal(Reason.OTHER_CHAIN, words, {"chain": theirs})

    def _objection_to(self, link: Link) -> str:
        """Return what is wrong with *link* as link 0; empty if nothing is."""
        if not isinstance(link, Founding) or link.rules is None:
            return "as older versions do"
        # A future member may be running already, and list itself as a founder.
        uids = {uid for uid, _ in link.founders}
        return "" if uids == {*self.voters} else "with other servers than are configured here"

    def receive_other_chain(self, envelope: Envelope) -> None:
        """Handle the news that a server keeps another chain."""

    def go_on_alone(self) -> None:
        """Begin another chain with this server's state, alone. It must know a chain."""


def _is_for_newcomers(envelope: Envelope) -> bool:
    """Tell whether *envelope* founds a chain, or carries its whole state."""
    if isinstance(envelope.message, Prepare | Accept):
        return envelope.instance == 0
    return getattr(envelope.message, "is_for_newcomers", False)
