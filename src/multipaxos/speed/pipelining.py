"""
A strategy that keeps several links in flight (Paxos Made Simple, 3).

A link's voters and master follow from the links below it, which a server may not know yet. So its
vote on a later link is cast *early, on a condition*, and takes effect only when it reaches that
link. The condition is the tag (unique id) of the link that the master proposed just before.

1. An early vote counts only once the link before it is decided as the condition says.
2. On entering the link, by learning or by a catch-up, the voter makes the vote its acceptance if
   the condition holds, and drops it otherwise. Only servers at a link answer a Prepare for it, so
   every later proposer hears of the vote. The base class does this: see ``promote_early_vote``.
3. At a server that has reached the link, the request is an ordinary Accept, if its condition holds.
4. Nothing is pipelined after a change of members or of the master. So a true condition implies the
   same voters, and the same owner of the master's proposal number, 1.

spec/README.md has the safety argument. Only one lease renewal is in flight at a time, because a
successor would have to wait out each renewal in turn. When the master's lease runs out, the other
servers exchange their early votes, and so learn the links in flight without a new round.

The price is more and smaller links, which take more CPU time and more saves. A new master needs
two round trips for each link that only one surviving server has voted for.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import product, takewhile
from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import LOWEST, Accept, Accepted, Message, PeerID, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind, Reason, Refusal
from multipaxos.chain.links import (
    EarlyVote,
    Link,
    NewMaster,
    Snapshot,
    Update,
    Updates,
    has_no_reconfiguration,
    tag_of,
    updates_in,
)
from multipaxos.chain.message_fields import Natural
from multipaxos.chain.messages import ChainMessage, Envelope, Sync
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.charter import MULTIPAXOS, quota_mib_of
from multipaxos.machines.state_machine import Command
from multipaxos.speed.hooks import ChangedKeys, SpeedHooks

ROUND_TRIP_SECONDS_MIN = 0.001
"""A shorter round trip takes no longer than the work for a link, so larger batches pay more."""
LINKS_PER_ROUND_TRIP = 30
"""Links are paced at this rate, so a write waits at most 1/30 of a round trip for its link."""
SLOW_LINKS_MAX = 3
"""
After this many links in a row that took over two round trips, updates wait for the links in flight.

The work for a link then outweighs the distance, so larger batches pay more.
"""
WINDOW_LINKS_MAX = 32
"""The most links in flight."""
WINDOW_CHARACTERS_MAX = 2 * 2**20
"""No updates are added to links in flight of this size: a lease renewal would wait behind them."""
PROBES_KEPT = 16
"""
A peer's round trip is the shortest one measured, until this many probes in a row have taken longer
by at least LOAD_JITTER_SECONDS.
"""
LOAD_JITTER_SECONDS = 0.01
"""A smaller extra delay of a probe is attributed to load, because a busy server replies late."""
FIRST_PROBES = 5
"""How many probes a new master sends in a row if load, such as its election, may delay them."""

PACING_TIMER = Timer("pace")

_TAG = re.compile(r"[A-Za-z0-9_.:-]{1,32}")


@dataclass(frozen=True, slots=True, kw_only=True)
class AcceptEarly:
    """
    Master to acceptors: accept *value* for a later *link*, if the link before has the tag *after*.

    *members_since* is the link of the last change to the charter.
    """

    link: Natural
    after: str
    value: Link
    members_since: Natural

    def __post_init__(self) -> None:
        """Refuse what could not be saved as an early vote."""
        if not (_TAG.fullmatch(self.after) and tag_of(self.value)):
            raise ValueError("an early link and its condition need a tag each")


@dataclass(frozen=True, slots=True, kw_only=True)
class AcceptedEarly:
    """
    Acceptor to the master: I have saved an early vote for the value with *tag* on *link*.

    The master sends its own vote to its learners: the followers whose clients wait for the link.
    When the master's lease has expired, votes go to all peers.
    """

    link: Natural
    tag: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Probe:
    """Master to its peers: do you vote early? The master's clock shows *sent_at*."""

    sent_at: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Probed:
    """Reply to the :class:`Probe` that was *sent at* this time."""

    sent_at: float


class Pipelining(SpeedHooks):
    """
    Keeps several links in flight if the other servers are far away.

    With each lease renewal the master probes its peers. Its ``window`` of early proposals opens if
    the peers that reply make a quorum, and are distant. Any other peer gets an ordinary Accept when
    the master reaches a link.
    """

    strategy = Strategy(
        "pipelining",
        needs=("master", "brevity"),  # "brevity" makes the proposer the distinguished learner.
        for_masters=True,  # Only for clusters that elect a master.
        is_plain=False,  # Not part of textbook multi-Paxos.
        is_explored=False,  # The model checker includes it only on request.
    )

    sends_probes: ClassVar = True
    """If false, the window is always open. The model checker has no clock to time a probe with."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.has_open_window = not self.sends_probes
        self._early_voters: dict[str, dict[PeerID, bool]] = {}
        """
        By tag, the peers that were sent the early request, and whether they have voted.

        A follower also collects votes here: the master's as a learner, its peers' in a failover.
        """
        self._round_trips: dict[PeerID, tuple[float, ...]] = {}
        """Each peer's recent round-trip times."""
        self._probed_at: dict[PeerID, float] = {}
        """When each peer last replied to a probe."""
        self._sent_at_by_tag: dict[str, float] = {}
        self._consecutive_slow_links = 0
        self._is_pausing = False
        """True while updates wait for the pacing timer or an empty window."""
        self._keys_by_link: dict[int, ChangedKeys] = {}
        """The keys that each link in flight may change."""

    # -- proposing early ---------------------------------------------------------------------------

    @override
    def propose_next(self) -> None:
        # An early proposal becomes this server's own value (``wish``) when its instance begins.
        if self.window and self.paxos.wish is None and not self.is_replaying:
            self.paxos.propose_value(self.window[0].value)
        super().propose_next()
        while self.may_propose_early():
            # evaluated() runs any Lua scripts in the link.
            link = self.evaluated(self.next_link(), after=self.links_in_flight())
            if link is None or not tag_of(link):
                break
            self._propose_early(link)

    def may_propose_early(self) -> bool:
        """Return whether the window has space, and the last link in flight has a tag."""
        if not self.has_open_window or self.is_handing_over or not self._is_in_masters_round():
            return False
        links = self.links_in_flight()
        return len(links) < WINDOW_LINKS_MAX and bool(tag_of(links[-1])) and not self.is_applying

    @override
    def links_in_flight(self) -> Sequence[Link]:
        early = [vote.value for vote in self.window]
        return early if self._is_early_link() else [*super().links_in_flight(), *early]

    @override
    def waiting_updates(self) -> Iterable[Update]:
        """Leave out the updates in flight. A change of members waits until the window is empty."""
        waiting = super().waiting_updates()
        links = self.links_in_flight()
        if not links:
            return waiting
        if self._is_pausing:
            return ()
        in_flight = [update for link in links for update in updates_in(link)]
        proposed = {update.request_id for update in in_flight}
        unproposed = [update for update in waiting if update.request_id not in proposed]
        if unproposed and sum(update.characters for update in in_flight) >= WINDOW_CHARACTERS_MAX:
            return ()
        return takewhile(lambda update: update.command[0] != MULTIPAXOS, unproposed)

    @override
    def next_link(self) -> Link | None:
        """Tag a link of ordinary updates, so that another can follow it."""
        link = super().next_link()
        if not (self.has_open_window and isinstance(link, Updates)):
            return link
        return replace(link, tag=self.draw_tag()) if has_no_reconfiguration(link.updates) else link

    @override
    def draw_tag(self) -> str:
        """Return a new tag, and start the pause before the next link."""
        tag = super().draw_tag()
        if self.sends_probes:
            self._sent_at_by_tag[tag] = self.now
            self._is_pausing = True
            if self._consecutive_slow_links < SLOW_LINKS_MAX:
                pause_seconds = self.round_trip_seconds / LINKS_PER_ROUND_TRIP
                self.set_timer(PACING_TIMER, max(pause_seconds, ROUND_TRIP_SECONDS_MIN))
        return tag

    @override
    def tag_decided(self, tag: str) -> None:
        super().tag_decided(tag)
        if tag in self._sent_at_by_tag:
            is_slow = self.now - self._sent_at_by_tag.pop(tag) > 2 * self.round_trip_seconds
            self._consecutive_slow_links = self._consecutive_slow_links + 1 if is_slow else 0

    def timeout_pace(self) -> None:
        """Propose the updates that have gathered since the last link."""
        self._is_pausing = False
        self.propose_next()

    @override
    def timeout(self, timer: Timer) -> None:
        super().timeout(timer)
        if timer is Timer.RETRANSMIT:
            for vote in self.window:
                if vote.link > self.instance:
                    self._send_accept_early(vote)

    @override
    def may_overtake_save(self, message: Message | ChainMessage) -> bool:
        """
        Return whether *message* may be sent before this server's disk write has finished.

        An early request, and the Sync (position report) that announces a decision, are treated like
        an Accept. They then leave in order. A follower would refuse an Accept that overtook the
        announcement.
        """
        own_id = ProposalID(MASTERS_NUMBER, self.uid)
        is_announcement = type(message) is Sync and self.decided_by == own_id
        if isinstance(message, AcceptEarly) or is_announcement:
            message = Accept(proposal_id=own_id, value=None)
        return super().may_overtake_save(message)

    def _propose_early(self, link: Link) -> None:
        links = self.links_in_flight()
        vote = EarlyVote(
            link=self.instance + len(links),
            after=tag_of(links[-1]),
            proposal_id=self.paxos.proposal_id,
            value=link,
        )
        self.window.append(vote)
        recipients = self._probed_at if self.sends_probes else self.peers
        self._early_voters[tag_of(link)] = dict.fromkeys(recipients, False)
        self._vote_early(vote)
        self._send_accept_early(vote)
        self._send_early_votes_to_learners(vote)

    def _send_early_votes_to_learners(self, newest: EarlyVote) -> None:
        """Send each learner of the *newest* link all votes that it lacks: it learns in order."""
        old_learners = dict(self.learners)
        self.add_learners(newest.link, newest.value)
        for uid in self._early_voters[tag_of(newest.value)]:
            sent_until = old_learners.get(uid, self.instance - 1)
            if self.learners.get(uid, sent_until) == sent_until:
                continue
            # A vote that this event has yet to cast goes to the learners when it is cast.
            if sent_until < self.instance and self.paxos.state.accepted_id == newest.proposal_id:
                accepted = Accepted(acceptor=self.uid, proposal_id=newest.proposal_id, value=None)
                self.send(uid, accepted)
            for vote in self.window:
                if vote.link > max(sent_until, self.instance):
                    self.send(uid, AcceptedEarly(link=vote.link, tag=tag_of(vote.value)))

    def _send_accept_early(self, vote: EarlyVote) -> None:
        request = AcceptEarly(
            link=vote.link, after=vote.after, value=vote.value, members_since=self._members_since()
        )
        for uid, has_voted in self._early_voters[tag_of(vote.value)].items():
            if not has_voted:
                self.send(uid, request)

    def _is_in_masters_round(self) -> bool:
        """Return whether this server proposes as the master, and has promised nothing higher."""
        own_id = (MASTERS_NUMBER, self.uid)
        return self.paxos.proposal_id == own_id and self.paxos.state.promised_id <= own_id

    def _is_early_link(self) -> bool:
        """Return whether this server proposed the link in progress early."""
        return bool(self.window) and self.window[0].link == self.instance

    # -- voting early ------------------------------------------------------------------------------

    def receive_accept_early(self, envelope: Envelope, message: AcceptEarly) -> None:
        """Vote early, as acceptor; or as usual, if this server has reached the link."""
        proposal_id = ProposalID(MASTERS_NUMBER, envelope.sender)
        refusal = self.early_refusal(proposal_id, message)
        if refusal is not None:
            self.note_refusal(message, refusal, sender=envelope.sender)
            if envelope.instance > self.instance:
                self._postpone(envelope, message.link, message.value)
        elif message.link == self.instance:
            self.receive_late(Accept(proposal_id=proposal_id, value=message.value))
        else:
            vote = EarlyVote(
                link=message.link, after=message.after, proposal_id=proposal_id, value=message.value
            )
            self._vote_early(vote)
            self.send(envelope.sender, AcceptedEarly(link=vote.link, tag=tag_of(vote.value)))
        if envelope.instance > self.instance:
            self.ask_for_help(envelope.sender)  # Request a catch-up.

    def early_refusal(self, proposal_id: ProposalID, message: AcceptEarly) -> Refusal | None:
        """Return why this server does not vote on *message*; None if it votes."""
        link = message.link
        if link < self.instance:
            return Refusal(Reason.BEHIND, f"link {link} is already decided", {"asked": link})
        if link == self.instance and not self.snapshot.follows(message.after):
            return Refusal(Reason.CONDITION, f"link {link - 1} does not match the vote's condition")
        # A server that has missed a membership change cannot know whether it is still a member.
        is_far = link > self.instance + 2 * WINDOW_LINKS_MAX
        if is_far or message.members_since != self._members_since():
            return Refusal(Reason.AHEAD, f"link {link} is too far ahead here", {"asked": link})
        return self.vote_refusal(proposal_id)

    def receive_late(self, message: Accept) -> None:
        """Handle an early request that came late like any Accept: a higher promise forbids it."""
        self.receive_accept(message)

    def _vote_early(self, vote: EarlyVote) -> None:
        if vote not in self.early_votes:
            self._add_early_vote(vote)
            self.note(
                EventKind.ACCEPTED_EARLY,
                "accepted {proposal_id} early, for link {instance}",
                instance=vote.link,
                proposal_id=vote.proposal_id,
                after=vote.after,
                value=vote.value,
            )
            self.voted_early(vote.value)

    # -- counting early votes ----------------------------------------------------------------------

    def receive_accepted_early(self, envelope: Envelope, message: AcceptedEarly) -> None:
        """Count an early vote that matches this server's own, or keep it until its link begins."""
        if message.link == self.instance:
            self._count_early_votes([envelope.sender], message.tag)
        elif any(tag_of(vote.value) == message.tag for vote in self.early_votes):
            self._early_voters.setdefault(message.tag, {})[envelope.sender] = True

    @override
    def foreign_lease_ended(self) -> None:
        """Broadcast the early votes in a failover, so that peers need no round for each link."""
        number = self.paxos.state.accepted_id
        if self.early_votes and number != LOWEST:
            self.broadcast(Accepted(acceptor=self.uid, proposal_id=number, value=None))
        for vote, uid in product(self.early_votes, self.peers):
            self.send(uid, AcceptedEarly(link=vote.link, tag=tag_of(vote.value)))
        super().foreign_lease_ended()

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        self.tag_decided(snapshot.tag)
        # The updates of an invalidated window are still queued, and are proposed again.
        window = [vote for vote in self.window if vote.link >= instance]
        self.window = window if window and self.is_window_valid(window[0], snapshot) else []
        tags = {tag_of(vote.value) for vote in self.early_votes if vote.link >= instance}
        self._early_voters = {
            tag: votes for tag, votes in self._early_voters.items() if tag in tags
        }
        cached_keys = self._keys_by_link
        self._keys_by_link = {
            vote.link: cached_keys[vote.link] for vote in self.window if vote.link in cached_keys
        }
        super().advance_instance(instance, snapshot, learned=learned)
        if self._early_voters and not self.window and self.paxos.state.accepted_id != LOWEST:
            tag = tag_of(self.paxos.state.accepted_value)
            voters = self._early_voters.pop(tag, {})
            self._count_early_votes([uid for uid in voters if voters[uid]], tag)

    def is_window_valid(self, first: EarlyVote, snapshot: Snapshot) -> bool:
        """Return whether the *first* proposal's condition holds. All later proposals rely on it."""
        return snapshot.follows(first.after)

    @override
    def start_round(self) -> None:
        """Continue the round that began early, if there is one; otherwise call super()."""
        if not self._is_early_link() or self.paxos.proposal_id != LOWEST:
            super().start_round()
            return
        vote = self.window[0]
        voters = self._early_voters[tag_of(vote.value)]
        accept = self.paxos.skip_prepare(vote.proposal_id, vote.value)
        for uid in self.peers:
            # Peers that have the value need only learn that the previous link is decided. A learner
            # gets the vote below instead: it is usually ahead, and a Sync would request a catch-up.
            if uid not in voters:
                self.send(uid, accept)
            elif uid not in self.learners:
                # votes_from is the first link on which this server may vote.
                self.send(uid, Sync(votes_from=self.votes_from))
        own_vote = Accepted(acceptor=self.uid, proposal_id=vote.proposal_id, value=vote.value)
        self.tell_acceptance(own_vote)
        for uid, has_voted in voters.items():
            if has_voted:
                self.take_later(replace(own_vote, acceptor=uid))  # Deliver it to this server.

    def _count_early_votes(self, voters: Sequence[PeerID], tag: str) -> None:
        """Count early votes for *tag* if this server has accepted it, so their condition holds."""
        number = self.paxos.state.accepted_id
        value = self.paxos.state.accepted_value
        if voters and number.number == MASTERS_NUMBER and tag_of(value) == tag:
            for uid in (self.uid, *voters):
                self.take_later(Accepted(acceptor=uid, proposal_id=number, value=value))

    # -- reading -----------------------------------------------------------------------------------

    @override
    def last_link_ahead_of(self, read: Command) -> int:
        """
        Return the last link in flight, unless none of them can change the result of *read*.

        A follower may have learned any of them already. A link changes the keys that it names, and
        also all keys with a TTL, because it advances the replicated clock.
        """
        links = self.links_in_flight()
        last = self.instance + len(links) - 1
        if not self._is_in_masters_round():
            return max(last, super().last_link_ahead_of(read))
        is_unaffected = all(
            self.is_read_unaffected(read, self._keys_changed_in_link(number, link))
            for number, link in enumerate(links, self.instance)
            if isinstance(link, Updates)
        )
        if is_unaffected and not self.is_read_time_stale(read, links):
            return self.instance - 1
        return last

    def is_read_time_stale(self, read: Command, links: Sequence[Link]) -> bool:
        """Return whether *read* would see expiring keys at an earlier time than *links* record."""
        # That happens because the time of a read stops short of an expiry until a link applies it.
        # `passed` is the time since the previous link, and ends() lists the keys' expiry times.
        time = self.snapshot.time + sum(link.passed for link in links if isinstance(link, Updates))
        return self.time_to_read_at() < time and bool(
            self.machine.ends(self.snapshot.value, self.machine.keys(read))
        )

    def _keys_changed_in_link(self, number: int, link: Updates) -> ChangedKeys:
        if number not in self._keys_by_link:
            self._keys_by_link[number] = self.keys_changed_by(link.updates)
        return self._keys_by_link[number]

    # -- opening the window ------------------------------------------------------------------------

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        if learned is None or isinstance(learned, NewMaster):
            self._probe_peers()
        super().instance_began(learned=learned)

    @override
    def lease_renewed(self) -> None:
        super().lease_renewed()
        self._probe_peers()

    def _probe_peers(self) -> None:
        if self.sends_probes:
            self._forget_silent_peers()
            # A storage quota shows that all servers run a release that understands early votes.
            is_supported = quota_mib_of(self.snapshot.charter) > 0
            if self.master == self.uid and is_supported:
                for uid in self.peers:
                    self.send(uid, Probe(sent_at=self.now))

    def receive_probe(self, envelope: Envelope, message: Probe) -> None:
        """Echo the probe's timestamp."""
        self.send(envelope.sender, Probed(sent_at=message.sent_at))

    def receive_probed(self, envelope: Envelope, message: Probed) -> None:
        """Note the peer's round trip, unless the probe is from before a reboot."""
        uid = envelope.sender
        seconds = self.now - message.sent_at
        if seconds >= 0 and uid in self.peers and self.master == self.uid:
            recent = self._round_trips.get(uid, (seconds,))
            if seconds < min(recent) + LOAD_JITTER_SECONDS:
                seconds = min(seconds, *recent)
            self._round_trips[uid] = (*recent, seconds)[-PROBES_KEPT:]
            self._probed_at[uid] = self.now
            self._adjust_window()
            may_be_load = ROUND_TRIP_SECONDS_MIN <= seconds < LOAD_JITTER_SECONDS
            if len(recent) < FIRST_PROBES and may_be_load:
                self.send(uid, Probe(sent_at=self.now))

    def _forget_silent_peers(self) -> None:
        since = self.now - 2 * self.settings.lease_seconds
        peers = self.peers if self.master == self.uid else ()
        responsive = {
            uid: time for uid, time in self._probed_at.items() if time >= since and uid in peers
        }
        tags = set(map(tag_of, self.links_in_flight()))
        self._sent_at_by_tag = {
            tag: time for tag, time in self._sent_at_by_tag.items() if tag in tags
        }
        if len(responsive) < len(self._probed_at):
            self._probed_at = responsive
            self._round_trips = {uid: self._round_trips[uid] for uid in responsive}
            self._adjust_window()

    def _adjust_window(self) -> None:
        """Open or close the window, by the round trip to the nearest quorum that votes early."""
        round_trips = sorted([0.0, *map(min, self._round_trips.values())])
        needed = self.quorums.accept_size
        self.round_trip_seconds = round_trips[needed - 1] if needed <= len(round_trips) else 0.0
        self.has_open_window = self.round_trip_seconds >= ROUND_TRIP_SECONDS_MIN
