"""
Decides whether a server is healthy: a majority replies to it, and it is not stuck behind its peers.

All code that reports health or acts on it uses :class:`ConnectivityMonitor`. An unhealthy server is
reported as "cut off".

A message from a peer does not prove connectivity, because a partition may be one-way. Silence does
not disprove it, because an idle cluster is silent too.

So in a periodic poll, a server probes its peers with ``WhereAreYou``, which every release
understands, and counts only their replies (``IAmAt``). A reply's age is measured from when its
probe was sent, so a replayed reply proves nothing new.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope, IAmAt
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.front_end.requests.interface import NO_MAJORITY, NOT_A_MEMBER, STALLED
from multipaxos.runtime.node.operator_log import OperatorLog

PROBE_INTERVAL_POLLS = 2
"""
How many polls to wait before probing a peer again, if it has answered the last probe.

A poll is the periodic check that runs every *retransmit_seconds*. Once the wait is over, the peer
is probed at every poll until it answers. We count polls rather than seconds, because a server that
was paused has sent no probes meanwhile, and must not blame its peers for their silence.
"""
UNANSWERED_PROBES_MAX = 3
"""A peer counts as unresponsive once it has left this many probes in a row unanswered."""
TIMEOUT_POLLS = PROBE_INTERVAL_POLLS + UNANSWERED_PROBES_MAX
"""
The number of polls (periodic checks) for which a problem must last to make a server unhealthy.

The problem is either that no majority answers, or that the server is stuck behind its peers.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeReply:
    """A peer's answer to a probe."""

    probed_at: float
    """When the probe was sent."""
    received_at: float
    """When the answer arrived."""
    incarnation_id: str
    """The reply's ``birth`` field. It changes if the peer loses its state."""
    chain_id: str
    instance: int
    """The number of the link that the peer was working on."""


class ConnectivityMonitor:
    """
    Probes the peers, and decides whether this server is cut off from the cluster.

    Either of two things proves contact with a majority: answers to the probes, or a renewal of the
    master's lease. A renewal is proof because the master needs a majority to renew its lease, and
    sends the renewal only to servers that it has just heard from.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        now: Callable[[], float],
        *,
        send_probe: Callable[[PeerID], None],
        request_catch_up: Callable[[PeerID], None],
        log: OperatorLog,
        advice_for: Callable[[PeerID], str] = lambda _: "",
    ) -> None:
        """
        Monitor *replica*. *now* returns the current time.

        *send_probe* sends a probe to a peer. *request_catch_up* asks a peer for the links that we
        have missed. *advice_for* returns a hint to append to the log line about an unresponsive
        peer.
        """
        self.why_cut_off: str | None = None
        """Why the server is unhealthy: NO_MAJORITY, STALLED or NOT_A_MEMBER. None if healthy."""
        self._replica = replica
        self._now = now
        self._send_probe = send_probe
        self._log = log
        self._request_catch_up = request_catch_up
        self._advice_for = advice_for
        self._last_healthy_at = now()
        """When the server last counted as healthy."""
        self._replies: dict[PeerID, ProbeReply] = {}
        """The newest answer of each peer."""
        self._started_at = now()
        self._polled_at: deque[float] = deque(maxlen=TIMEOUT_POLLS)
        """The times of the last polls."""
        self._logged_unresponsive: set[PeerID] = set()
        """The peers that were last logged as unresponsive."""
        self._has_had_majority = False
        """Whether a majority has answered at any time since the start."""
        self._silent_polls: Counter[PeerID] = Counter()
        """For each peer, the number of polls since the probe that it last answered."""
        self._polls_since_renewal = 0
        """The number of polls since the master's lease was last renewed."""
        self._polls_since_master_link = 0
        """
        The number of polls since the last link that names a master.

        Unlike ``_polls_since_renewal``, it is not reset by a renewal that needs no link.
        """
        self._stalled_polls = 0
        """The number of polls in a row at which this server was behind and had not advanced."""
        self._last_master_link = replica.snapshot.master
        self._renewed_at = replica.renewed_at
        self._instance = replica.instance

    # -- events ------------------------------------------------------------------------------------

    def record_reply(self, envelope: Envelope) -> None:
        """If *envelope* holds a peer's answer to a probe, record it. Ignore outdated answers."""
        message = envelope.message
        previous = self._replies.get(envelope.sender)
        if not isinstance(message, IAmAt) or message.asked_at is None:
            return
        probed_at = message.asked_at
        is_new = probed_at > previous.probed_at if previous else probed_at >= self._started_at
        if not is_new:
            return
        self._replies[envelope.sender] = ProbeReply(
            probed_at=probed_at,
            received_at=self._now(),
            incarnation_id=message.birth,
            chain_id=envelope.chain_id,
            instance=envelope.instance,
        )
        polls_since_probe = sum(polled_at > probed_at for polled_at in self._polled_at)
        self._silent_polls[envelope.sender] = polls_since_probe
        self._update_health()

    def membership_changed(self) -> None:
        """
        React to a change of the cluster's membership.

        Restart the wait for a majority, so that new members have time to answer. A server that has
        already found that it lacks a majority does not get this extra time.
        """
        if self.why_cut_off != NO_MAJORITY:
            self._polls_since_renewal = 0
        self._update_health()

    def poll(self) -> None:
        """
        Reevaluate whether this server is cut off, and probe the peers that are due.

        A server that is stuck behind its peers also asks for the links that it has missed. The
        server calls this every *retransmit_seconds*.
        """
        replica = self._replica
        self._polled_at.append(self._now())
        self._silent_polls = Counter({uid: self._silent_polls[uid] + 1 for uid in replica.peers})
        is_renewed = replica.renewed_at != self._renewed_at
        self._polls_since_renewal = 1 if is_renewed else self._polls_since_renewal + 1
        self._has_had_majority |= is_renewed
        if replica.snapshot.master == self._last_master_link:
            self._polls_since_master_link += 1
        else:
            self._polls_since_master_link = 0
        self._last_master_link = replica.snapshot.master
        self._stalled_polls = self._stalled_polls + 1 if self._is_stuck_behind() else 0
        self._renewed_at = replica.renewed_at
        self._instance = replica.instance
        self._update_health()
        if replica.chain_id:
            self._log_peers()
            self._catch_up()
        for uid, polls in tuple(self._silent_polls.items()):
            if polls >= PROBE_INTERVAL_POLLS or uid not in self._replies:
                self._send_probe(uid)

    # -- queries -----------------------------------------------------------------------------------

    @property
    def cut_off_seconds(self) -> float:
        """For how long this server has known that it is cut off."""
        return self._now() - self._last_healthy_at if self.why_cut_off else 0.0

    def why_unhealthy(self) -> str | None:
        """
        Return the reason why this server is unhealthy, or None if it is healthy.

        A server that has just started is reported as lacking a majority until one has answered.
        """
        replica = self._replica
        responsive = self.responsive_voters()
        has_seen_majority = self._has_had_majority or replica.quorums.can_decide(responsive)
        reason = self.why_cut_off
        if not reason and not has_seen_majority:
            reason = NO_MAJORITY
        if reason != NO_MAJORITY:
            return reason
        absent = ", ".join(uid for uid in replica.voters if uid not in responsive)
        return f"{reason}: it needs {replica.quorums.size - len(responsive)} more of {absent}"

    def responsive_voters(self) -> list[PeerID]:
        """
        Return the voting members that answer, including this server if it is one.

        A peer that has lost its state since it became a voting member does not count.
        """
        replica = self._replica
        charter = replica.snapshot.charter  # The replicated membership.
        responsive = [
            uid
            for uid, reply in self._current_replies().items()
            if uid in replica.voters
            and (charter is None or charter.has_voter(uid, reply.incarnation_id))
        ]
        return [*responsive, replica.uid] if replica.is_member else responsive

    def voters_without_state(self) -> list[PeerID]:
        """
        Return the voters that have lost their state, if the other voters do not form a quorum.

        Only a quorum can readmit them, so nothing will ever be decided again.
        """
        replica = self._replica
        charter = replica.snapshot.charter
        replies = self._current_replies()
        # A peer that is ahead may know that these servers have been readmitted.
        if charter is None or any(reply.instance > replica.instance for reply in replies.values()):
            return []
        incarnations = {uid: reply.incarnation_id for uid, reply in replies.items()}
        incarnations[replica.uid] = replica.birth
        lost = [
            voter
            for voter in replica.voters
            if voter in incarnations and not charter.has_voter(voter, incarnations[voter])
        ]
        intact_voters = set(replica.voters) - set(lost)
        return [] if replica.quorums.can_decide(intact_voters) else lost

    def unresponsive_peers(self) -> set[PeerID]:
        """Return the peers that have left the last probes unanswered."""
        return {uid for uid, polls in self._silent_polls.items() if polls >= TIMEOUT_POLLS}

    def is_behind(self) -> bool:
        """Return whether this server has yet to reach a link that a peer has reported."""
        instance = self._replica.instance
        return any(reply.instance > instance for reply in self._current_replies().values())

    def has_master_behind_partition(self) -> bool:
        """Return whether the master is unresponsive, but peers still relay its lease renewals."""
        is_unresponsive = self._silent_polls[self._replica.master or ""] >= TIMEOUT_POLLS
        return is_unresponsive and self._polls_since_master_link < PROBE_INTERVAL_POLLS

    def last_reply_times(self) -> dict[PeerID, float]:
        """Return the time of each peer's newest answer."""
        return {uid: reply.received_at for uid, reply in self._replies.items()}

    # -- internals ---------------------------------------------------------------------------------

    def _update_health(self) -> None:
        if self.why_cut_off is None:
            self._last_healthy_at = self._now()
        has_majority = self._replica.quorums.can_decide(self.responsive_voters())
        self._has_had_majority |= has_majority
        if self._replica.is_outsider:
            self.why_cut_off = NOT_A_MEMBER
        elif not has_majority and self._polls_since_renewal >= TIMEOUT_POLLS:
            self.why_cut_off = NO_MAJORITY
        elif self._stalled_polls >= TIMEOUT_POLLS and self._is_stuck_behind():
            self.why_cut_off = STALLED
        else:
            self.why_cut_off = None

    def _catch_up(self) -> None:
        """
        If this server is stuck behind its peers, ask the most advanced one for the missing links.

        Other messages would start that too, but an idle cluster sends few. This server could
        count as unhealthy before the next one arrives.
        """
        if self._stalled_polls:
            replies = self._current_replies()
            self._request_catch_up(max(replies, key=lambda uid: replies[uid].instance))

    def _is_stuck_behind(self) -> bool:
        """
        Return whether a peer is ahead, and this server has not advanced since the last poll.

        A server that is applying a slow link in the background is not stuck.
        """
        replica = self._replica
        return self.is_behind() and replica.instance == self._instance and not replica.is_applying

    def _current_replies(self) -> dict[PeerID, ProbeReply]:
        """
        Return the newest answer of each peer that still responds.

        Omit any peer whose chain has a different id from this server's.
        """
        replica = self._replica
        return {
            uid: reply
            for uid in replica.peers
            if (reply := self._replies.get(uid)) is not None
            and self._silent_polls[uid] < TIMEOUT_POLLS
            and (reply.chain_id in ("", replica.chain_id) or not replica.chain_id)
        }

    def _log_peers(self) -> None:
        unresponsive = self.unresponsive_peers()
        for uid in sorted(unresponsive - self._logged_unresponsive):
            reply = self._replies.get(uid)
            if reply:
                last_seen = f"last did {self._now() - reply.received_at:.0f} s ago"
            else:
                last_seen = "never has"
            text = f"{uid} does not answer, and {last_seen}{self._advice_for(uid)}"
            self._log.warning_event("peer gone", text, peer=uid)
        recovered = self._logged_unresponsive.intersection(self._silent_polls) - unresponsive
        for uid in sorted(recovered):
            self._log.info_event("peer back", f"{uid} answers again", peer=uid)
        self._logged_unresponsive = unresponsive
