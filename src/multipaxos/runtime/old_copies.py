"""
The alarm for an old copy of a disk. It compares counts of saves, and knows nothing of Paxos.

1. What a server sends carries a *save count*: its life, its run, and its completed saves.
2. Its peers remember the highest count of each run, and repeat these whenever it asks.
3. If another run of this life got further than the disk, the disk is old: a new life begins.

The alarm is never false, because a count is sent only once it is durable, and this run's own counts
are left out. It is no guarantee: those who know may be down, or have restarted since.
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

RUNS_KEPT = 16
"""For how many of each peer's last runs the highest count is remembered."""


SaveCount: TypeAlias = tuple[str, str, int]
"""A server's life, a run of its process, and how many saves that life has completed."""


class OldCopyAlarm:
    """
    Watches the *run* of *replica* that starts from a disk with so many *saves*.

    The driver starts the protocol once all peers have answered, or after *wait_seconds*. A state
    that *is_restored* is known to be old, so nobody is asked.

    State: the *count* of the last save; the counts that were *heard* from each peer; the *suspect*
    count that this run began with, None if there is nothing to find out; when each peer was last
    asked about it; and the *witness* that has exposed it, until the new life begins.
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
        # Even a blank state names a life, and any count of that life shows that it got further.
        found = None if replica.saved is None else self.count or (replica.birth, run, 0)
        self.suspect = None if is_restored else found
        self.witness = replica.uid if is_restored and found else None
        self._heard: dict[PeerID, dict[tuple[str, str], SaveCount]] = defaultdict(dict)
        self._asked_at: dict[PeerID, float] = {}

    # -- for others --------------------------------------------------------------------------------

    def saved(self, state: DurableState) -> None:
        """Count the save of *state*, which is durable now."""
        self._saves += 1
        # A blank state has nothing to forget, and its file may be begun anew.
        self.count = None if state.is_blank else (state.birth, self._run, self._saves)

    def with_count(self, envelope: Envelope) -> Envelope:
        """Return the outgoing *envelope* with its save count; an answer also repeats the peer's."""
        if type(envelope.message) is IAmAt:
            heard = tuple(self._heard[envelope.receiver].values())
            envelope = replace(envelope, message=replace(envelope.message, stamps=heard))
        # The count is no part of the envelope's value, and a copy costs more than all the rest.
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

    # -- for this server ---------------------------------------------------------------------------

    def judge(self, envelopes: Iterable[Envelope]) -> None:
        """Judge the disk by the answers among the incoming *envelopes*."""
        for envelope in envelopes:
            if type(envelope.message) is IAmAt:
                self._asked_at[envelope.sender] = inf
                if any(map(self._exposes, envelope.message.stamps)):
                    self.suspect, self.witness = None, envelope.sender

    @property
    def awaits_answers(self) -> bool:
        """Whether a voter has yet to say if the disk is old."""
        return any(map(self.awaits, self._replica.peers))

    def awaits(self, uid: PeerID) -> bool:
        """Tell whether the disk is still suspect, and *uid* has yet to answer."""
        # A server without memory asks all peers anyway, before it joins a chain.
        return bool(self.suspect and self.count) and self._asked_at.get(uid) != inf

    def is_due(self, uid: PeerID, now: float) -> bool:
        """Tell whether it is time to ask *uid* again."""
        return now >= self._asked_at.get(uid, -inf) + self._replica.settings.rejoin_seconds

    def question(self, uid: PeerID, now: float) -> Envelope:
        """Return the question for *uid*, and note that it is asked *now*."""
        self._asked_at[uid] = now
        question = WhereAreYou(birth=self._replica.birth, release=RELEASE, asked_at=now)
        return self._replica.envelope_to(uid, question)

    def _exposes(self, count: SaveCount) -> bool:
        if self.suspect is None:
            return False
        (life, run, saves), (own_life, own_run, own_saves) = count, self.suspect
        return life == own_life == self._replica.birth and run != own_run and saves > own_saves

    def report(self) -> None:
        """Tell the trace and the operator of the *witness*, in the event that begins the life."""
        replica, witness, self.witness = self._replica, self.witness, None
        if witness == replica.uid:
            cause, advice = "it was started with --restored", "Leave that out at the next start"
        else:
            cause = f"{witness} has heard of a later save"
            advice = (
                "This is not always noticed: start such a server with --restored, or without "
                "state. To copy the data of the cluster, use 'multipaxos backup'"
            )
        text = f"its state is an older copy, of link {self._link}: {cause}"
        replica.note(EventKind.FORGOT, text, witness=witness, voted=self._link)
        replica.warn(
            f"an older copy of its state was put back, of link {self._link}: {cause}. It has "
            "forgotten how it voted since, so it takes the state from the others, and votes again "
            f"when they have admitted it. {advice}"
        )
