"""Counts the time since the newest updates were proposed, which the next link will record."""

from collections.abc import Sequence
from math import inf
from typing import Any

from typing_extensions import override

from composable_paxos import Accept, Accepted, Nack, PeerID, Prepare, Promise, ProposalID
from multipaxos.chain.downtime import Sighting, sighting_of
from multipaxos.chain.links import Link, Moment, Snapshot, Updates
from multipaxos.chain.replicated_value import MASTERS_NUMBER, BaseReplicatedValue
from multipaxos.machines.keyspace.entries import SECOND


class ChainClock(BaseReplicatedValue):
    """
    Keeps the chain's time.

    A proposer advances the time by what has elapsed on its own clock since it first saw the
    previous updates proposed. So no second is counted twice, whoever proposes, and the chain's time
    runs no faster than the fastest clock (invariant NothingEndsEarly).

    After a start or a catch-up, a server has not seen the newest updates proposed: it has not
    *timed* them. For that case, each server also keeps sightings, from which
    :mod:`multipaxos.chain.downtime` estimates the time.
    """

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._started_at = 0.0
        """When this server started."""
        self._accepted_at = 0.0
        """When this server first saw the link that it has accepted."""
        self._is_accepted_new = False
        """Whether that link had just been proposed then."""
        self._proposed_at: dict[int, float] = {}
        """When this server made each link that it proposes, by number."""
        # Lua scripts may read the time before start(). Infinity makes the elapsed time 0 till then.
        self._last_updates_at = inf
        """When this server first saw the updates that were decided last."""
        self._newest_updates = self.instance - 1
        """The link of those updates, or a later link."""
        self._is_timed = not any(sighting_of(self.durable, 0.0).times)  # True in a new chain.
        """Whether this server has counted the time since those updates were proposed."""
        self._has_backup = False
        """Whether this server was started with a backup."""
        self.seen_at = self.durable.seen_at
        self._last_sighting_at = inf
        """The instant of ``seen_at``, on the monotonic clock."""
        self._earlier_sightings: tuple[Sighting, ...] = ()
        """What this server knew at its start, or before it saw some updates late."""
        self._peer_sightings: dict[PeerID, tuple[Sighting, ...]] = {}
        """The newest reply of each peer."""

    def _start_clock(self) -> None:
        self._started_at = self._last_updates_at = self._accepted_at = self.now
        self._has_backup = self.backup is not None
        stopped = self._present_moment().microseconds_since(self.seen_at)
        self._last_sighting_at = self.now - stopped / SECOND
        self._earlier_sightings = (sighting_of(self.durable, self._last_sighting_at),)

    def _elapsed_microseconds(self, since: float | None = None) -> int:
        """Return the time elapsed *since*, by default since the last updates."""
        if since is None:
            since = self._last_updates_at
        return int(max(0.0, self.now - since) * SECOND)

    # -- proposing and voting ----------------------------------------------------------------------

    def record_proposal_time(self, *, after: Sequence[Link]) -> int:
        """Note that updates are proposed now, *after* some links; return the time to record."""
        since = self._last_updates_at
        for number, link in enumerate(after, self.instance):
            if isinstance(link, Updates):
                since = self._proposed_at.get(number, self.now)
        elapsed = self._elapsed_microseconds(since)
        # The next link records the fraction of a microsecond that this link leaves out.
        self._proposed_at[self.instance + len(after)] = min(self.now, since + elapsed / SECOND)
        return elapsed

    @override
    def backdate_proposal(self, number: int, microseconds: int) -> None:
        """Let the next link record the time that this one leaves out."""
        super().backdate_proposal(number, microseconds)
        self._proposed_at[number] -= microseconds / SECOND

    @override
    def vote(self, message: Prepare | Accept) -> Promise | Accepted | Nack | None:
        accepted_before = self.paxos.state.accepted_value
        reply = super().vote(message)
        accepted = self.paxos.state.accepted_value
        if isinstance(accepted, Updates) and accepted != accepted_before:
            self.record_vote_time(is_new=self._carries_new_link(message.proposal_id))
        return reply

    def _carries_new_link(self, proposal_id: ProposalID) -> bool:
        """
        Return whether the link that arrives under *proposal_id* was just made.

        A master's number carries only new links. Under another number, its successor proposes what
        phase 1 has found, which may be from before a stop. Without a master the number tells
        nothing, so only a server that has been keeping the time assumes a new link.
        """
        return proposal_id.number == MASTERS_NUMBER or (self._is_timed and self.master is None)

    @override
    def voted_early(self, link: Link) -> None:
        super().voted_early(link)
        if isinstance(link, Updates):
            self._record_sighting()

    def record_vote_time(self, *, is_new: bool) -> None:
        """Note the first vote for some updates, which were just proposed if *is_new*."""
        self._accepted_at = self.now
        self._is_accepted_new = is_new
        self._record_sighting()

    # -- learning ----------------------------------------------------------------------------------

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        # instance_began comes too late: new members may make this server propose before it.
        proposed_at = self._proposed_at.pop(self.instance, None)
        if learned is None:
            self._proposed_at = {}
        # Only updates replace the sessions. A recovery keeps the snapshot, and skips no updates.
        if snapshot.sessions is not self.snapshot.sessions:
            self._time_new_updates(learned, proposed_at)
            self._newest_updates = instance - 1
        if self.early_votes:  # A pipelined vote may become an acceptance now.
            self._accepted_at = max(self._started_at, self._last_sighting_at)
            self._is_accepted_new = self._is_timed and self._accepted_at > self._started_at
        super().advance_instance(instance, snapshot, learned=learned)

    def _time_new_updates(self, learned: Link | None, proposed_at: float | None) -> None:
        """Count time from the updates *learned*; None stands for the updates in a snapshot."""
        has_voted = learned is not None and learned == self.paxos.state.accepted_value
        resolution = self.paxos.resolution if learned is not None else None
        if learned is not None and learned == self.paxos.wish and proposed_at is not None:
            self._count_from(proposed_at)
        elif has_voted and self._is_accepted_new:
            self._count_from(self._accepted_at)
        elif not has_voted and resolution and self._carries_new_link(resolution.proposal_id):
            self._count_from(self.now)  # The votes of others have overtaken the Accept.
        elif self._has_backup and self.instance == 0:
            self._count_from(self._started_at)  # Loading the backup has counted the time before.
        else:
            # The updates may have been proposed long before this server saw them.
            self._earlier_sightings = self._sightings()[:1]
            self._is_timed = False
            self._last_updates_at = self._accepted_at if has_voted else self.now
        if not has_voted:
            self._record_sighting()
        if not has_voted or self.master is None:
            self._peer_sightings = {}  # Only an election is worth keeping older replies for.

    def _count_from(self, instant: float) -> None:
        """Count from the *instant* at which the newest updates were proposed."""
        self._last_updates_at = instant
        if not self._is_timed:
            self._is_timed = True
            self._earlier_sightings = ()
            self._peer_sightings = {}

    # -- sightings ---------------------------------------------------------------------------------

    def _record_sighting(self) -> None:
        self._last_sighting_at = self.now
        self.seen_at = self._present_moment()

    def _present_moment(self) -> Moment:
        return Moment(self.wall_microseconds(), self.boot_id, round(self.now * SECOND))

    def _sightings(self) -> tuple[Sighting, ...]:
        """Return this server's sightings, the oldest first."""
        newest = sighting_of(self.durable, self._last_sighting_at)
        if self._is_timed:
            return Sighting(self.instance, (self.snapshot.time,), self._last_updates_at), newest
        return *self._earlier_sightings, newest
