"""Deliberate bugs in the vouches with which a master confirms its reads, one for each condition."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import LocalRead
from multipaxos.chain.links import Update
from multipaxos.chain.messages import Vouch
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import LINEARIZABLE
from multipaxos.strategies.reads import LocalReads

_PLAN = {
    "focus": "vouches",
    "founded": True,  # Start with a bootstrapped cluster.
    "seconds": 2.0,
    "rate": 60.0,  # Requests per second.
    "clients": 5,
}
_vouch_bug = partial(
    bug,
    breaks=(LINEARIZABLE,),
    master=True,
    plan=_PLAN,
    not_explored="it takes three servers, a rival, a write and a read, which is too many states. "
    "multipaxos simulate finds it.",
)


@_vouch_bug("vouch-despite-promise")
class VouchesDespitePromise(LocalReads):
    """
    Vouches after promising a rival.

    Mistake: this server knows of no newer link, so the master seems up to date. But the rival may
    have a quorum with this promise, and its value may be chosen without this server's vote.

    Rule: a promise cannot be taken back (Paxos Made Simple, 2.2), so only a server that has given
    none can vouch.

    Met: where a follower confirms the leader that it knows, although an election is under way.
    """

    @override
    def vouch(self, *, round_id: str = "", reads: tuple[Update, ...] = ()) -> Vouch:
        """Leave out a promise in the instance in progress."""
        honest = super().vouch(round_id=round_id, reads=reads)
        return replace(honest, no_promise_since=self._no_promise_since)


@_vouch_bug("vouch-for-later-link")
class CountsVouchForLaterLink(LocalReads):
    """
    Counts a vouch that begins at a later link.

    Mistake: any reply seems to show that the master is still in touch with a quorum. But this peer
    has promised a rival at the master's link, and has moved on since.

    Rule: a quorum must confirm that no newer leader exists (Ongaro, Consensus, 2014, section 6.4).

    Met: where the replies to a heartbeat are counted, and their terms are not compared.
    """

    @override
    def _does_vouch_cover(self, vouch: Vouch, instance: int) -> bool:
        return True


@_vouch_bug("vouch-asked-too-early")
class JoinsAnOpenRound(LocalReads):
    """
    Adds a new read to an open round.

    Mistake: one round can confirm many reads, so a further read seems free. But the peers may have
    replied long ago, and have elected another master since.

    Rule: the confirmation must begin after the read has arrived (Ongaro, Consensus, 2014, section
    6.4).

    Met: where reads are batched behind a heartbeat that is in flight.
    """

    @override
    def _ask_for_vouches(self, reads: Sequence[LocalRead]) -> None:
        if self.read_rounds:
            newest = next(reversed(self.read_rounds.values()))
            newest.reads = (*newest.reads, *reads)
        else:
            super()._ask_for_vouches(reads)


@_vouch_bug("vouch-before-restart")
class NumbersItsRounds(LocalReads):
    """
    Numbers its rounds from 1 at each start.

    Mistake: a counter seems enough to match a reply to its round. But after a restart, a delayed
    reply to the earlier process has the number of a new round.

    Rule: messages may be duplicated, and take arbitrarily long (Paxos Made Simple, 2.1).

    Met: where request numbers are kept in memory only.
    """

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._round_count = 0

    @override
    def _new_round_id(self) -> str:
        self._round_count += 1
        return str(self._round_count)


@_vouch_bug("vouch-after-lost-disk")
class CountsAnyIncarnation(LocalReads):
    """
    Counts the vouch of a wiped server.

    Mistake: the name is a member's, and the server truly remembers no promise. But it may have
    given one before the loss.

    Rule: a server that has lost its state must not take part as if it had it (Paxos Made Live,
    Chandra et al., 2007, 5.1).

    Met: where only votes check the incarnation, because a read changes nothing.
    """

    @override
    def _is_vouch_of_member(self, uid: PeerID, vouch: Vouch) -> bool:
        return uid in self.voters


@_vouch_bug("one-vouch-is-enough", plan=_PLAN | {"servers": 5})
class CountsOneVouch(LocalReads):
    """
    Takes one peer's vouch for a quorum.

    Mistake: with three servers, a follower and the master are a quorum. With five they are not, and
    the other three can elect a rival.

    Rule: the vouches must meet every quorum of promises (Paxos Made Simple, 2.2).

    Met: where a shortcut for three servers is kept in a larger cluster.
    """

    @override
    def _are_enough_vouchers(self, vouchers: Sequence[PeerID]) -> bool:
        return len(vouchers) > 1 or super()._are_enough_vouchers(vouchers)


@_vouch_bug("vouch-of-old-members", plan=_PLAN | {"spares": 2, "seconds": 6.0, "faults": "calm"})
class CountsOldMembers(LocalReads):
    """
    Counts vouches by the first members' quorum.

    Mistake: a majority of the servers in the configuration file seems enough, as it was at the
    start. But servers have been added since, and a quorum of today's members may miss all of these.

    Rule: the quorums of two sets of members need not intersect (Paxos Made Simple, 3).

    Met: where reads and reconfiguration were each proved alone.
    """

    @override
    def _are_enough_vouchers(self, vouchers: Sequence[PeerID]) -> bool:
        return 2 * len(vouchers) > len(self.membership.servers)

    @override
    def _has_same_members(self, instance: int) -> bool:
        return True


@_vouch_bug("lease-after-no-vouch")
class FallsBackToItsLease(LocalReads):
    """
    Trusts its lease if a round fails.

    Mistake: the lease still runs, so the read need not wait for a link. But a round fails just when
    the lease may be wrong: this server's clock has stopped, and the others have moved on.

    Rule: a read that relies on a lease relies on bounded clock drift (Ongaro, Consensus, 2014,
    section 6.4.1).

    Met: where a safe path falls back to a fast one, to keep reads available.
    """

    @override
    def _give_up_read_round(self, round_id: str) -> None:
        if self.lease is None:
            super()._give_up_read_round(round_id)
            return
        for read in self.read_rounds.pop(round_id).reads:
            self.release_read(read)
