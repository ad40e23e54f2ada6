"""
Detects that a server's disk was replaced by an older copy.

Such a server has forgotten votes (Paxos promises and acceptances), and must not vote as if nothing
had happened. A server's *life* lasts from the creation of its stored state until that state is
lost. A *run* lasts from a start of its process until the process ends. Each life and each run has a
random id.

Every message that a server sends carries a *save count*: the ids of its life and run, and the
number of times that it has saved its state to disk. Its peers remember the highest count of each
run, and send these counts back when the server asks for them. If another run of the same life
completed more saves than the disk shows, the disk is old, and the server begins a new life.

The check never raises a false alarm, because a save is counted only once it is durable, and the
counts of the current run are ignored. But the check can miss an old copy: the peers that heard a
higher count may be down, or may have restarted since.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace
from math import inf
from typing import TypeAlias

from composable_paxos import PeerID
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import RELEASE, Envelope, IAmAt, WhereAreYou
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.configuration.advice import JOINED

RUNS_KEPT = 16
"""
The number of save counts that are remembered per peer: one for each of the peer's latest runs.

A run lasts from a start of the peer's process until that process ends.
"""


SaveCount: TypeAlias = tuple[str, str, int]
"""
How often a server has saved its state, as a tuple: (life id, run id, number of saves).

The life id changes when the server loses its stored state. The run id changes whenever the server's
process starts.
"""


class OldCopyAlarm:
    """
    Finds out whether this server has started from an old copy of its disk, by asking its peers.

    *replica* is the object that runs the Paxos protocol. *run* is a random id of this process.
    *saves* is how many times the state has been saved, according to the disk.

    The server starts the protocol once all peers have answered, or after *wait_seconds* at the
    latest. If *is_restored* is true, the operator has declared that the disk is old, so no peer is
    asked.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        *,
        run: str,
        saves: int,
        wait_seconds: float,
        is_restored: bool = False,
    ) -> None:
        self._replica = replica
        self._run = run
        self._saves = saves
        self._link = replica.instance
        self.wait_seconds = wait_seconds
        self.count = None if replica.memoryless else (replica.birth, run, saves)
        """The :data:`SaveCount` to attach to outgoing messages; None if the server has no state."""
        # If the stored state holds no votes, `self.count` is None. Check the disk anyway, as if it
        # showed zero saves. A server sends no count while its state is that empty, so any count
        # that a peer has heard for this stored state proves that the disk is old.
        found = None if replica.saved is None else self.count or (replica.birth, run, 0)
        self.suspect = None if is_restored else found
        """
        The :data:`SaveCount` that the disk showed when this process started.

        It is compared with the counts that the peers remember. It is None if the disk needs no
        further checking.
        """
        self.witness = replica.uid if is_restored and found else None
        """
        The id of the peer whose answer has shown that the disk is old.

        If the operator has declared the disk old, this is the server's own id. It is None while the
        disk is not known to be old, and :meth:`report` resets it to None.
        """
        self._heard: dict[PeerID, dict[tuple[str, str], SaveCount]] = defaultdict(dict)
        """For each peer, the highest save count received from each run of the peer's process."""
        self._asked_at: dict[PeerID, float] = {}
        """When each peer was last asked; infinite once it has answered."""

    # -- sending and remembering counts ------------------------------------------------------------

    def saved(self, state: DurableState) -> None:
        """Count the save of *state*, which is durable now."""
        self._saves += 1
        # A server that has neither voted nor joined a cluster sends no count: it has no votes to
        # forget, and its file may be replaced by a fresh one.
        self.count = None if state.is_blank else (state.birth, self._run, self._saves)

    def with_count(self, envelope: Envelope) -> Envelope:
        """
        Add this server's save count to the outgoing *envelope*.

        An IAmAt message also gets the save counts that this server has heard from the receiver. The
        receiver uses them to check its own disk.
        """
        if type(envelope.message) is IAmAt:
            heard = tuple(self._heard[envelope.receiver].values())
            envelope = replace(envelope, message=replace(envelope.message, stamps=heard))
        # Change the frozen envelope in place, because a copy would cost more than the rest of this
        # method. That is safe: `save_count` is ignored when envelopes are compared.
        envelope.save_count = self.count  # type: ignore[misc]
        return envelope

    def hear(self, envelopes: Iterable[Envelope]) -> None:
        """Remember the counts on the incoming *envelopes*."""
        for envelope in envelopes:
            if count := envelope.save_count:
                heard, run = self._heard[envelope.sender], count[:2]
                if run not in heard:
                    heard[run] = count
                    if len(heard) > RUNS_KEPT:
                        del heard[next(iter(heard))]
                elif count > heard[run]:
                    heard[run] = count

    # -- checking this server's own disk -----------------------------------------------------------

    def judge(self, envelopes: Iterable[Envelope]) -> None:
        """Check whether an answer among the incoming *envelopes* shows the disk to be old."""
        for envelope in envelopes:
            if type(envelope.message) is IAmAt:
                self._asked_at[envelope.sender] = inf
                if any(map(self._exposes, envelope.message.stamps)):
                    self.suspect, self.witness = None, envelope.sender

    @property
    def awaits_answers(self) -> bool:
        """Whether some peer has yet to say if the disk is old."""
        return any(map(self.awaits, self._replica.peers))

    def awaits(self, uid: PeerID) -> bool:
        """Tell whether the disk must still be checked, and the peer *uid* has yet to answer."""
        # `self.count` is None if the server has no state. Such a server need not wait for answers
        # here, because it will query all peers anyway before it joins the cluster.
        return bool(self.suspect and self.count) and self._asked_at.get(uid) != inf

    def is_due(self, uid: PeerID, now: float) -> bool:
        """Tell whether it is time to ask the peer *uid* again for the save counts it has heard."""
        return now >= self._asked_at.get(uid, -inf) + self._replica.settings.rejoin_seconds

    def question(self, uid: PeerID, now: float) -> Envelope:
        """
        Return a message that asks the peer *uid* which save counts it has heard from this server.

        Record *now* as the time at which the peer was last asked.
        """
        self._asked_at[uid] = now
        question = WhereAreYou(birth=self._replica.birth, release=RELEASE, asked_at=now)
        return self._replica.envelope_to(uid, question)

    def _exposes(self, count: SaveCount) -> bool:
        if self.suspect is None:
            return False
        (life, run, saves), (own_life, own_run, own_saves) = count, self.suspect
        return life == own_life == self._replica.birth and run != own_run and saves > own_saves

    def report(self) -> None:
        """Record in the trace that the disk is an old copy, and warn the operator."""
        replica, witness, self.witness = self._replica, self.witness, None
        if witness == replica.uid:
            cause, advice = "it was started with --restored", "Leave that out at the next start"
        else:
            cause = f"{witness} has heard of a later save"
            option = "" if replica.membership.cluster == JOINED else "with --restored, or "
            advice = (
                f"This is not always noticed: start such a server {option}without state. To copy "
                "the data of the cluster, use 'multipaxos backup'"
            )
        text = f"its state is an older copy, of link {self._link}: {cause}"
        replica.note(EventKind.FORGOT, text, witness=witness, voted=self._link)
        replica.warn(
            f"an older copy of its state was put back, of link {self._link}: {cause}. It has "
            "forgotten how it voted since, so it takes the state from the others, and votes again "
            f"when they have admitted it. {advice}"
        )
