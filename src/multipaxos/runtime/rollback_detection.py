"""
Detects that a server's disk was replaced by an older copy.

Such a server has forgotten votes (Paxos promises and acceptances), and must not vote as if nothing
had happened.

Every message carries its sender's save count, which has three parts:

- The birth: a random id that changes when the server loses its stored state.
- The run id: a random id that changes whenever the server's process starts.
- The number of times that the server has saved its state to disk.

Peers remember the highest count of each run, and return these counts (``IAmAt.stamps``) in reply to
a probe (``WhereAreYou``). If another run of the same incarnation completed more saves than the disk
shows, the disk was rolled back, and the server begins a new incarnation.

The check never raises a false alarm, because a save is counted only once it is durable, and the
counts of the current run are ignored. But the check can miss a rollback: the peers that received a
higher count may be down, or may have restarted since. If those peers are unreachable, the server
may vote before they answer. It may even save until it passes their count, and a restart then hides
the rollback for good.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace
from math import inf
from typing import TypeAlias

from composable_paxos import PeerID
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import DurableState
from multipaxos.chain.messages import CURRENT_RELEASE, Envelope, IAmAt, WhereAreYou
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.configuration.advice import JOIN_CLUSTER_NAME

PROCESS_RUNS_MAX = 16
"""The number of save counts remembered per peer: one for each of its latest process runs."""

RUN_ID_PREFIX = "v"
"""Begins each run id, and is no hexadecimal digit. From 0.15.0 on, a peer without it is too old."""

SaveCount: TypeAlias = tuple[str, str, int]
"""How often a server has saved its state: (incarnation id, run id, number of saves)."""


class RollbackDetector:
    """
    Finds out whether this server has started from an old copy of its disk, by asking its peers.

    *run_id* is a random id of this process. *saves* is how many times the state has been saved,
    according to the disk.

    The server starts the protocol once all peers have answered, or after *wait_seconds* at the
    latest. If *is_restored* is true, the operator has declared that the disk is old, so no peer is
    asked.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        *,
        run_id: str,
        saves: int,
        wait_seconds: float,
        is_restored: bool = False,
    ) -> None:
        self._replica = replica
        self._run_id = run_id
        self._saves = saves
        self._startup_link = replica.instance
        self.wait_seconds = wait_seconds
        self.save_count = None if replica.memoryless else (replica.birth, run_id, saves)
        """The :data:`SaveCount` to attach to outgoing messages; None if the server has no state."""
        # If the stored state holds no votes (the replica is `memoryless`), `save_count` is None.
        # Check the disk anyway, as if it showed zero saves. A server sends no count while its state
        # is empty, so any count that a peer has received for this incarnation proves a rollback.
        disk_count: SaveCount | None = None
        if replica.saved is not None:
            disk_count = self.save_count or (replica.birth, run_id, 0)
        self.unverified_count = None if is_restored else disk_count
        """
        The :data:`SaveCount` that the disk showed when this process started.

        It is compared with the counts that the peers remember. It is None if the disk needs no
        further checking.
        """
        self.detected_by: PeerID | None = None
        """
        The id of the peer whose answer has shown that the disk is old.

        If the operator has declared the disk old, this is the server's own id. It is None while the
        disk is not known to be old, and :meth:`report` resets it to None.
        """
        if is_restored and disk_count:
            self.detected_by = replica.uid
        self._peer_counts: dict[PeerID, dict[tuple[str, str], SaveCount]] = defaultdict(dict)
        """For each peer, the highest save count received from each run of the peer's process."""
        self._probed_at: dict[PeerID, float] = {}
        """When each peer was last probed; infinite once it has replied."""

    # -- sending and remembering counts ------------------------------------------------------------

    def record_save(self, state: DurableState) -> None:
        """Count the save of *state*, which is durable now."""
        self._saves += 1
        # A server that has neither voted nor joined a cluster sends no count: it has no votes to
        # forget, and its file may be replaced by a fresh one.
        self.save_count = None if state.is_blank else (state.birth, self._run_id, self._saves)

    def attach_save_count(self, envelope: Envelope) -> Envelope:
        """
        Add this server's save count to the outgoing *envelope*.

        An IAmAt message also gets the receiver's save counts that this server has recorded. The
        receiver uses them to check its own disk.
        """
        if type(envelope.message) is IAmAt:
            peer_counts = tuple(self._peer_counts[envelope.receiver].values())
            envelope = replace(envelope, message=replace(envelope.message, stamps=peer_counts))
        # Change the frozen envelope in place, because a copy would cost more than the rest of this
        # method. That is safe: `save_count` is ignored when envelopes are compared.
        envelope.save_count = self.save_count  # type: ignore[misc]
        return envelope

    def record_peer_counts(self, envelopes: Iterable[Envelope]) -> None:
        """Remember the counts on the incoming *envelopes*."""
        for envelope in envelopes:
            if count := envelope.save_count:
                peer_counts = self._peer_counts[envelope.sender]
                run_id = count[:2]
                if run_id not in peer_counts:
                    peer_counts[run_id] = count
                    if len(peer_counts) > PROCESS_RUNS_MAX:
                        del peer_counts[next(iter(peer_counts))]
                elif count > peer_counts[run_id]:
                    peer_counts[run_id] = count

    # -- checking this server's own disk -----------------------------------------------------------

    def check_replies(self, envelopes: Iterable[Envelope]) -> None:
        """Check whether an answer among the incoming *envelopes* shows the disk to be old."""
        for envelope in envelopes:
            if type(envelope.message) is IAmAt:
                self._probed_at[envelope.sender] = inf
                if any(map(self._proves_rollback, envelope.message.stamps)):
                    self.unverified_count = None
                    self.detected_by = envelope.sender

    @property
    def awaits_replies(self) -> bool:
        """Whether the check still waits for some peer's reply."""
        return any(map(self.awaits_reply_from, self._replica.peers))

    def awaits_reply_from(self, uid: PeerID) -> bool:
        """Return whether the disk must still be checked, and the peer *uid* has yet to answer."""
        # `save_count` is None if the server has no state. Such a server need not wait for replies
        # here, because it will query all peers anyway before it joins the cluster.
        return bool(self.unverified_count and self.save_count) and self._probed_at.get(uid) != inf

    def is_probe_due(self, uid: PeerID, now: float) -> bool:
        """Return whether it is time to probe the peer *uid* again."""
        return now >= self._probed_at.get(uid, -inf) + self._replica.settings.rejoin_seconds

    def make_probe(self, uid: PeerID, now: float) -> Envelope:
        """
        Return a probe that asks the peer *uid* which save counts it has received from this server.

        Record *now* as the time at which the peer was last probed.
        """
        self._probed_at[uid] = now
        probe = WhereAreYou(birth=self._replica.birth, release=CURRENT_RELEASE, asked_at=now)
        return self._replica.envelope_to(uid, probe)

    def _proves_rollback(self, count: SaveCount) -> bool:
        if self.unverified_count is None:
            return False
        incarnation, run_id, saves = count
        local_incarnation, local_run_id, disk_saves = self.unverified_count
        return (
            incarnation == local_incarnation == self._replica.birth
            and run_id != local_run_id
            and saves > disk_saves
        )

    def report(self) -> None:
        """Record in the trace that the disk is an old copy, and warn the operator."""
        replica = self._replica
        detected_by = self.detected_by
        self.detected_by = None
        if detected_by == replica.uid:
            cause = "it was started with --restored"
            advice = "Leave that out at the next start"
        else:
            cause = f"{detected_by} has seen a later save"
            # A server that a program embeds with multipaxos.join() has no command-line options.
            has_restored_option = replica.membership.cluster != JOIN_CLUSTER_NAME
            option = "with --restored, or " if has_restored_option else ""
            advice = (
                f"This is not always noticed: start such a server {option}without state. To copy "
                "the data of the cluster, use 'multipaxos backup'"
            )
        text = f"its state is an older copy, of link {self._startup_link}: {cause}"
        replica.note(EventKind.FORGOT, text, witness=detected_by, voted=self._startup_link)
        replica.warn(
            f"an older copy of its state was put back, of link {self._startup_link}: {cause}. "
            "It has forgotten how it voted since, so it takes the state from the others, and votes "
            f"again when they have admitted it. {advice}"
        )
