"""Asks the peers how much time has passed, after a start or a catch-up."""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.downtime import Estimator, Sighting, estimate_link, newest_mark
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link, Update, Updates
from multipaxos.chain.message_fields import Natural
from multipaxos.chain.messages import CURRENT_RELEASE, Envelope, IAmAt, WhereAreYou
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.state_machine import Command
from multipaxos.strategies.expiry.removal import KeyRemoval

UNMARKED_SECONDS_MAX = 0.05
"""A server that saw the newest updates up to this late counts from then, as after a slow Accept."""
REQUEST_PREFIX = "time-"
"""
A WhereAreYou asks for sightings if its *birth* begins with this.

A peer that does not know such requests replies with its position, and so delays no quorum.
"""

SIGHTINGS = Timer("sightings")


@dataclass(frozen=True, slots=True, kw_only=True)
class Sighted:
    """
    Voter to the proposer whose request was named *asked_in*: my *sightings*.

    Each has its age in microseconds in place of its instant. If *is_timed*, the sender was running
    when the updates of its first sighting were proposed, and has counted from then.
    """

    asked_in: str
    sightings: tuple[tuple[Natural, tuple[Natural, ...], Natural], ...] = ()
    is_timed: bool = False


class TimeEstimation(KeyRemoval):
    """
    Finds out the time if this server has not timed the newest updates.

    Before such a server proposes updates or serves reads, it asks its peers. It counts on from a
    peer that has timed them. Otherwise it waits for a quorum, and proposes their estimate; see
    :mod:`multipaxos.chain.downtime`.
    """

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._request_name = ""
        """The random name of this process's requests for sightings."""
        self._asked_in_instance: int | None = None
        """The instance of the newest request; None once that is due again."""

    @property
    def _must_estimate(self) -> bool:
        """Whether the chain keeps a time, and this server does not know how much has elapsed."""
        return not self._is_timed and self.snapshot.time > 0 and self.machine.keeps_time

    @override
    def estimated_time(self) -> int:
        """Return the current time by this server's clocks alone, even beyond an expiry."""
        since = self._last_updates_at
        if self._must_estimate:
            since = min(since, self._estimator().first_seen_at(self._sightings()))
        return super().estimated_time() + self._elapsed_microseconds(since)

    @override
    def is_steady(self) -> bool:
        """Keep the fast path from proposing before the time is known, or learning old updates."""
        is_old = isinstance(self.paxos.state.accepted_value, Updates) and not self._is_accepted_new
        is_waiting = self._must_estimate and self.master == self.uid
        return not (is_old or is_waiting) and super().is_steady()

    @override
    def takes_link(self, read: Command) -> bool:
        """Put every read behind the estimate, until the time is known."""
        return self._must_estimate or super().takes_link(read)

    @override
    def waiting_updates(self) -> Iterable[Update]:
        """Hold all updates back until the time is known, and call super() only then."""
        return () if self._must_estimate else super().waiting_updates()

    def _estimate_before(self, link: Link | None) -> Link | None:
        """Ask for sightings. Return *link* if there is one, or else the estimate of a quorum."""
        if link is None and not self.queue and self.lease is None:
            return None
        if self._asked_in_instance != self.instance:
            self._ask_for_sightings()
        has_quorum = self.quorums.can_decide([self.uid, *self._replying_peers()])
        if link is not None or self.links_in_flight() or not has_quorum:
            return link
        voters = [self._sightings(), *map(self._peer_sightings.__getitem__, self._replying_peers())]
        estimator = self._estimator()
        instant = estimator.agreed_instant(voters, is_alone=not self.peers)
        self._last_updates_at = min(self._last_updates_at, instant)
        return estimate_link(self.instance, has_mark=estimator.may_lose_time(voters, instant))

    def _estimator(self) -> Estimator:
        return Estimator(
            time=self.snapshot.time,
            newest_updates=self._newest_updates,
            newest_mark=newest_mark(self.snapshot),
            rate_error=self.settings.clock_rate_error,
        )

    def _replying_peers(self) -> list[PeerID]:
        return [uid for uid in self.peers if uid in self._peer_sightings]

    # -- asking the peers --------------------------------------------------------------------------

    def _ask_for_sightings(self) -> None:
        self._asked_in_instance = self.instance
        if not self._request_name:
            # A longer name than a birth would not fit the wire.
            self._request_name = REQUEST_PREFIX + self.draw_name()[len(REQUEST_PREFIX) :]
        request = WhereAreYou(birth=self._request_name, release=CURRENT_RELEASE, asked_at=self.now)
        for uid in self.peers:
            self.send(uid, request)
        self.set_timer(SIGHTINGS, self.settings.rejoin_seconds)

    def timeout_sightings(self) -> None:
        """Ask the peers again how long ago they saw the newest updates, if that is still needed."""
        self._asked_in_instance = None
        self.propose_next()

    @override
    def receive_where_are_you(self, envelope: Envelope, message: WhereAreYou) -> None:
        """Answer a member's request for sightings, and leave any other request to super()."""
        is_from_member = envelope.chain_id == self.chain_id and envelope.sender in self.peers
        if not (message.birth.startswith(REQUEST_PREFIX) and is_from_member):
            super().receive_where_are_you(envelope, message)
            return
        sightings = tuple(
            (instance, times, self._elapsed_microseconds(at))
            for instance, times, at in self._sightings()
        )
        reply = Sighted(asked_in=message.birth, sightings=sightings, is_timed=self._is_timed)
        self.send(envelope.sender, reply)

    @override
    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        """Count a peer that has answered the request for sightings without any."""
        super().receive_i_am_at(envelope, message)
        if envelope.chain_id == self.chain_id:
            self.receive_sighted(envelope, Sighted(asked_in=message.asked_in))

    def receive_sighted(self, envelope: Envelope, message: Sighted) -> None:
        """Keep a peer's sightings. If it has timed the newest updates, no estimate is needed."""
        if message.asked_in != self._request_name or not self._must_estimate:
            return
        sightings = tuple(
            Sighting(instance, times, self.now - age / SECOND)
            for instance, times, age in message.sightings
        )
        self._peer_sightings[envelope.sender] = sightings
        if message.is_timed and sightings:
            self._count_on_from(sightings[0])
        self.propose_next()

    def _count_on_from(self, timed: Sighting) -> None:
        """Count from a peer's *timed* sighting, or trust the own count if that agrees with it."""
        proposed_at = self._estimator().first_seen_at([timed])
        # In a busy chain, this server has learned further updates by the time that a reply arrives.
        missed_seconds = (self.snapshot.time - max(timed.times, default=0)) / SECOND
        lag_seconds = self._last_updates_at - (timed.at + missed_seconds)
        if proposed_at < inf or (missed_seconds > 0 and lag_seconds < UNMARKED_SECONDS_MAX):
            self._count_from(min(self._last_updates_at, proposed_at))
            self._schedule_next_expiry()
