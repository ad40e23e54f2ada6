"""
Decides whether a server is healthy: a majority answers it, and it is not stuck behind its peers.

A server that is not healthy is called *cut off*. All code that reports health or acts on it asks
:class:`Contact`.

Hearing from a peer does not prove contact, because a route may be cut in one direction only.
Silence does not disprove it, because an idle cluster is silent too.

So a server keeps probing its peers with ``WhereAreYou``, which every release understands, and
counts only their answers (``IAmAt``). An answer's age is counted from when its probe was sent, so a
replayed answer proves nothing new.

A *poll* is the periodic check in which the probes are sent.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope, IAmAt
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.front_end.requests.interface import NO_MAJORITY, OUTSIDER, STALLED
from multipaxos.runtime.node.operator_log import OperatorLog

QUIET_POLLS = 2
"""
How many polls to wait before probing a peer again, if it has answered the last probe.

A poll is the periodic check that runs every *retransmit_seconds*. Once the wait is over, the peer
is probed at every poll until it answers. We count polls rather than seconds, because a server that
was paused has sent no probes meanwhile, and must not blame its peers for their silence.
"""
UNANSWERED_PROBES_MAX = 3
"""A peer counts as gone once it has left this many probes in a row unanswered."""
PATIENCE_POLLS = QUIET_POLLS + UNANSWERED_PROBES_MAX
"""
The number of polls (periodic checks) for which a problem must last to make a server unhealthy.

The problem is either that no majority answers, or that the server is stuck behind its peers.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """A peer's answer to a probe."""

    asked_at: float
    """When the probe was sent."""
    at: float
    """When the answer arrived."""
    birth: str
    """Identifies the peer's incarnation. It changes if the peer loses its state."""
    chain_id: str
    instance: int
    """The number of the log entry that the peer was working on."""


class Contact:
    """
    Probes the peers, and decides whether this server is cut off from the cluster.

    Either of two things proves contact with a majority: answers to the probes, or a renewal of the
    master's lease. A renewal is proof because the master needs a majority to renew its lease, and
    sends the renewal only to servers that it has just heard from.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        seconds: Callable[[], float],
        *,
        ask: Callable[[PeerID], None],
        ask_for_help: Callable[[PeerID], None],
        log: OperatorLog,
        advise: Callable[[PeerID], str] = lambda _: "",
    ) -> None:
        """
        Monitor *replica*. *seconds* returns the current time.

        *ask* sends a probe to a peer. *ask_for_help* asks a peer for the links that we have missed.
        *advise* returns what the log should append about a silent peer.
        """
        self.why_cut_off: str | None = None
        """Why the server is unhealthy: NO_MAJORITY, STALLED or OUTSIDER. None if it is healthy."""
        self._replica, self._seconds, self._ask, self._log = replica, seconds, ask, log
        self._ask_for_help = ask_for_help
        self._advise = advise
        self._in_touch_at = seconds()
        """When the server last counted as healthy."""
        self._answers: dict[PeerID, Answer] = {}
        """The newest answer of each peer."""
        self._started_at = seconds()
        self._polled_at: deque[float] = deque(maxlen=PATIENCE_POLLS)
        """The times of the last polls."""
        self._gone: set[PeerID] = set()
        """The peers that were last logged as gone."""
        self._has_had_majority = False
        """Whether a majority has answered at any time since the start."""
        self._silent_polls: Counter[PeerID] = Counter()
        """For each peer, the number of polls since the probe that it last answered."""
        self._unrenewed_polls = 0
        """The number of polls since the master's lease was last renewed."""
        self._same_master_polls = 0
        """
        The number of polls since the last log entry that names a master.

        Unlike ``_unrenewed_polls``, it is not reset by a renewal that needs no log entry.
        """
        self._stalled_polls = 0
        """The number of polls in a row at which this server was behind and had not advanced."""
        self._named = replica.snapshot.master
        self._renewed_at, self._instance = replica.renewed_at, replica.instance

    # -- events ------------------------------------------------------------------------------------

    def hear(self, envelope: Envelope) -> None:
        """If *envelope* holds a peer's answer to a probe, record it. Ignore outdated answers."""
        message, last = envelope.message, self._answers.get(envelope.sender)
        if not isinstance(message, IAmAt) or (asked_at := message.asked_at) is None:
            return
        if asked_at > last.asked_at if last else asked_at >= self._started_at:
            self._answers[envelope.sender] = Answer(
                asked_at=asked_at,
                at=self._seconds(),
                birth=message.birth,
                chain_id=envelope.chain_id,
                instance=envelope.instance,
            )
            self._silent_polls[envelope.sender] = sum(at > asked_at for at in self._polled_at)
            self._judge()

    def charter_changed(self) -> None:
        """
        React to a change of the cluster's membership.

        Restart the wait for a majority, so that new members have time to answer. A server that has
        already found that it lacks a majority does not get this extra time.
        """
        if self.why_cut_off != NO_MAJORITY:
            self._unrenewed_polls = 0
        self._judge()

    def poll(self) -> None:
        """
        Decide anew whether this server is cut off, and probe the peers that are due.

        A server that is stuck behind its peers also asks for the links that it has missed. The
        server calls this every *retransmit_seconds*.
        """
        replica = self._replica
        self._polled_at.append(self._seconds())
        self._silent_polls = Counter({uid: self._silent_polls[uid] + 1 for uid in replica.peers})
        is_renewed = replica.renewed_at != self._renewed_at
        self._unrenewed_polls = 1 if is_renewed else self._unrenewed_polls + 1
        self._has_had_majority |= is_renewed
        named, self._named = self._named, replica.snapshot.master
        self._same_master_polls = self._same_master_polls + 1 if named == self._named else 0
        self._stalled_polls = self._stalled_polls + 1 if self._stands_behind() else 0
        self._renewed_at, self._instance = replica.renewed_at, replica.instance
        self._judge()
        if replica.chain_id:
            self._log_peers()
            self._catch_up()
        for uid, polls in tuple(self._silent_polls.items()):
            if polls >= QUIET_POLLS or uid not in self._answers:
                self._ask(uid)

    # -- findings ----------------------------------------------------------------------------------

    @property
    def cut_off_seconds(self) -> float:
        """For how long this server has known that it is cut off."""
        return self._seconds() - self._in_touch_at if self.why_cut_off else 0.0

    def why_not_in_touch(self) -> str | None:
        """
        Return the reason why this server is unhealthy, or None if it is healthy.

        A server that has just started is reported as lacking a majority until one has answered.
        """
        replica, present = self._replica, self.present_voters()
        is_proved = self._has_had_majority or replica.quorums.can_decide(present)
        reason = self.why_cut_off or (None if is_proved else NO_MAJORITY)
        if reason != NO_MAJORITY:
            return reason
        absent = ", ".join(uid for uid in replica.voters if uid not in present)
        return f"{reason}: it needs {replica.quorums.size - len(present)} more of {absent}"

    def present_voters(self) -> list[PeerID]:
        """
        Return the voting members that answer, including this server if it is one.

        A peer that has lost its state since it became a voting member does not count.
        """
        replica, charter = self._replica, self._replica.snapshot.charter
        present = [
            uid
            for uid, answer in self._current_answers().items()
            if uid in replica.voters and (charter is None or charter.names(uid, answer.birth))
        ]
        return [*present, replica.uid] if replica.is_member else present

    def lost_votes(self) -> list[PeerID]:
        """
        Return the voters that have lost their state, if the other voters are no quorum.

        Only a quorum can give them a new vote, so nothing will ever be decided again.
        """
        replica, charter = self._replica, self._replica.snapshot.charter
        answers = self._current_answers()
        # A peer that is ahead may know that these servers have their votes again.
        if charter is None or any(each.instance > replica.instance for each in answers.values()):
            return []
        births = {uid: answer.birth for uid, answer in answers.items()}
        births[replica.uid] = replica.birth
        lost = [u for u in replica.voters if u in births and not charter.names(u, births[u])]
        return [] if replica.quorums.can_decide({*replica.voters} - {*lost}) else lost

    def peers_gone(self) -> set[PeerID]:
        """Return the peers that have left the last probes unanswered."""
        return {uid for uid, polls in self._silent_polls.items() if polls >= PATIENCE_POLLS}

    def has_master_beyond_a_cut(self) -> bool:
        """Tell whether the master does not answer us, but peers still relay its lease renewals."""
        is_gone = self._silent_polls[self._replica.master or ""] >= PATIENCE_POLLS
        return is_gone and self._same_master_polls < QUIET_POLLS

    def answered_at(self) -> dict[PeerID, float]:
        """Return the time of each peer's newest answer."""
        return {uid: answer.at for uid, answer in self._answers.items()}

    # -- internals ---------------------------------------------------------------------------------

    def _judge(self) -> None:
        if self.why_cut_off is None:
            self._in_touch_at = self._seconds()
        has_majority = self._replica.quorums.can_decide(self.present_voters())
        self._has_had_majority |= has_majority
        if self._replica.is_outsider:
            self.why_cut_off = OUTSIDER
        elif not has_majority and self._unrenewed_polls >= PATIENCE_POLLS:
            self.why_cut_off = NO_MAJORITY
        elif self._stalled_polls >= PATIENCE_POLLS and self._stands_behind():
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
            answers = self._current_answers()
            self._ask_for_help(max(answers, key=lambda uid: answers[uid].instance))

    def _stands_behind(self) -> bool:
        """Tell whether a peer is ahead, and this server has not advanced since the last poll."""
        instance = self._replica.instance
        is_behind = any(each.instance > instance for each in self._current_answers().values())
        return is_behind and instance == self._instance and not self._replica.is_applying

    def _current_answers(self) -> dict[PeerID, Answer]:
        """
        Return the newest answer of each peer that still responds.

        Omit any peer whose replicated log has a different id from this server's.
        """
        replica = self._replica
        return {
            uid: answer
            for uid in replica.peers
            if (answer := self._answers.get(uid)) is not None
            and self._silent_polls[uid] < PATIENCE_POLLS
            and (answer.chain_id in ("", replica.chain_id) or not replica.chain_id)
        }

    def _log_peers(self) -> None:
        gone = self.peers_gone()
        for uid in sorted(gone - self._gone):
            answer = self._answers.get(uid)
            last = f"last did {self._seconds() - answer.at:.0f} s ago" if answer else "never has"
            text = f"{uid} does not answer, and {last}{self._advise(uid)}"
            self._log.alert("peer gone", text, peer=uid)
        for uid in sorted(self._gone.intersection(self._silent_polls) - gone):
            self._log.note("peer back", f"{uid} answers again", peer=uid)
        self._gone = gone
