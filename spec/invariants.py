"""
Why the rules are safe: what is assumed, what always holds, and what follows.

``proof.py`` shows that the invariants hold at the founding, and that every step keeps them. Each
function is a claim about one state of the world.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import TypeVar, cast

from spec.rules import NONE, ONE, Link, Quorum, Read, Renewal, Server, Vouch, World, lease_end

from composable_paxos import ProposalID
from multipaxos.chain.settings import Settings

T = TypeVar("T")


def every(kind: Callable[..., T]) -> Iterable[T]:
    """Stand for all things of a *kind*."""
    raise NotImplementedError(kind)


# -- what is assumed -------------------------------------------------------------------------------


def numbers_begin_with_one(_: World) -> bool:
    """No number lies below the master's."""
    return NONE < ONE and all(b == NONE or b >= ONE for b in every(ProposalID))


def places_count_links(world: World) -> bool:
    """A link comes one place behind its parent. The founding comes first, and has no other."""
    root = world.founding
    return root.parent == root and all(
        v.place == v.parent.place + 1 and v.parent.place >= root.place
        for v in every(Link)
        if v != root
    )


def charters_are_inherited(world: World) -> bool:
    """A link changes the members, or has those of its parent."""
    root = world.founding
    return root.charter == root and all(v.charter in (v, v.parent.charter) for v in every(Link))


def parents_come_first(_: World) -> bool:
    """A link is proposed no earlier than its parent."""
    return all(v.sent_at >= v.parent.sent_at for v in every(Link))


def children_descend(world: World) -> bool:
    """A link descends from its parent, and from all that its parent descends from."""
    return all(v in v.parent.descendants() for v in every(Link) if v != world.founding) and all(
        v in p.descendants()
        for v in every(Link)
        for p in every(Link)
        if v.parent in p.descendants()
    )


def quorums_overlap(_: World) -> bool:
    """A quorum that promises meets every quorum that accepts. Two of one kind need not meet."""
    return all(
        any(s in accepting for s in promising)
        for p in every(Link)
        for promising in every(Quorum)
        for accepting in every(Quorum)
        if p.is_promise_quorum(promising) and p.is_accept_quorum(accepting)
    )


def quorums_are_not_empty(_: World) -> bool:
    """Nothing happens without a server."""
    return all(
        bool(quorum)
        for p in every(Link)
        for quorum in every(Quorum)
        if p.is_promise_quorum(quorum) or p.is_accept_quorum(quorum)
    )


def is_founded(world: World) -> bool:
    """At first there is one founding, and nothing has happened behind it."""
    root = world.founding
    return (
        all(
            v.is_decided == (v == root)
            and not (v.is_proposed or v.requests or v.early or v.votes or v.promises)
            for v in every(Link)
        )
        and all(
            s.saved == s.known == root
            and s.promised == s.accepted == NONE
            and not (s.early_votes or s.numbers or s.rounds or s.used_one or s.proposed)
            and not (s.asked or s.granted or s.vouches)
            and s.life in s.lives
            and s.run.uid == s.uid
            and s.run.is_named
            and root.office.is_named
            for s in every(Server)
        )
        and not any(r.is_granted for r in every(Renewal))
    )


# -- Paxos -----------------------------------------------------------------------------------------


def resolved_means_chosen(world: World) -> bool:
    """I7: a quorum has voted for each decided link, under one number."""
    return all(
        v.parent.charter.is_accept_quorum(v.decided_by)
        and all((s, v.decided_in) in v.votes for s in v.decided_by)
        for v in every(Link)
        if v.is_decided and v != world.founding
    )


def one_value_per_number(_: World) -> bool:
    """I2: in one instance, a number stands for one link."""
    return all(
        v == w
        for v in every(Link)
        for w in every(Link)
        for b in v.requests
        if b in w.requests and v.parent == w.parent
    )


def value_is_safe(_: World) -> bool:
    """I4: if *v* is proposed, a server in each quorum blocks its rivals with lower numbers."""
    return all(
        any(
            s in quorum and promised > lower and (s, lower) not in w.votes
            for s, promised, _, _ in v.parent.promises
        )
        for v in every(Link)
        for w in every(Link)
        for b in v.requests
        for lower in every(ProposalID)
        for quorum in every(Quorum)
        if v != w and v.parent == w.parent and NONE < lower < b
        if v.parent.charter.is_accept_quorum(quorum)
    )


def promises_are_true(_: World) -> bool:
    """A promise reports its server's highest vote below it, and that stays so."""
    return all(
        p.is_decided
        and accepted < b
        and (accepted == NONE or ((s, accepted) in value.votes and value.parent == p))
        and all(
            c <= accepted
            for v in every(Link)
            for c in every(ProposalID)
            if (s, c) in v.votes and v.parent == p and c < b
        )
        for p in every(Link)
        for s, b, accepted, value in p.promises
    )


def promise_kept(_: World) -> bool:
    """I3: the life that gave a promise has it on its disk, or has left the instance."""
    return all(
        p.charter.life_of(s) in s.lives
        and (not s.is_member(p) or s.saved.place > p.place or (s.saved == p and s.promised >= b))
        and (not s.is_member(p) or s.promised_in.place >= p.place)
        for p in every(Link)
        for s, b, _, _ in p.promises
    )


def votes_not_forgotten(_: World) -> bool:
    """The life that cast a vote has it on its disk, or a higher one, or has left the instance."""
    return all(
        b in v.requests
        and v.parent.charter.life_of(s) in s.lives
        and (
            not s.is_member(v.parent)
            or (
                (s.saved != v.parent or s.accepted >= b)
                and (s.saved.place >= v.parent.place or (b == ONE and v in s.early_votes))
            )
        )
        for v in every(Link)
        for s, b in v.votes
    )


def disks_are_true(_: World) -> bool:
    """I5, and more: a server has only decided links, and votes that it cast."""
    return all(
        s.saved.is_decided
        and s.known.is_decided
        and s.life in s.lives
        and s.accepted <= s.promised
        and (s.accepted == NONE or ((s, s.accepted) in s.value.votes and s.value.parent == s.saved))
        and all((s, ONE) in v.votes for v in s.early_votes)
        for s in every(Server)
    )


def ordinary_numbers(_: World) -> bool:
    """The life that used a number remembers that, and its round is over."""
    return all(
        b > ONE and b.uid == s.uid and s.is_member(p) and (p, b) in s.numbers
        for s in every(Server)
        for p, b in s.rounds
    ) and all(
        v.parent.charter.life_of(s) in s.lives
        and (v.parent, b) not in s.rounds
        and (not s.is_member(v.parent) or (v.parent, b) in s.numbers)
        for v in every(Link)
        for b in v.requests
        for s in every(Server)
        if b != ONE and b.uid == s.uid
    )


def masters_number(_: World) -> bool:
    """The run that used number 1 remembers that, and no later run takes its name."""
    return all(s.run.is_named and s.run.uid == s.uid for s in every(Server)) and all(
        v.parent in s.used_one
        for v in every(Link)
        for s in every(Server)
        if ONE in v.requests and v.parent.office == s.run
    )


# -- the chain -------------------------------------------------------------------------------------


def requests_are_in_turn(world: World) -> bool:
    """A request is for an instance that was reached, or it is early, and names decided members."""
    return all(
        b != NONE
        and v != world.founding
        and v.is_proposed
        and (v.parent.is_decided or bool(v.early))
        for v in every(Link)
        for b in v.requests
    ) and all(
        ONE in v.requests and charter == v.parent.charter and charter.is_decided
        for v in every(Link)
        for charter in v.early
    )


def no_gaps(world: World) -> bool:
    """The links before a decided one are decided."""
    return world.founding.is_decided and all(
        v.parent.is_decided and v.charter.is_decided for v in every(Link) if v.is_decided
    )


def chosen_was_asked_for(world: World) -> bool:
    """A decided link was proposed under the number that decided it."""
    return all(
        v.decided_in in v.requests and v.decided_in != NONE and v.is_proposed
        for v in every(Link)
        if v.is_decided and v != world.founding
    )


def one_child(world: World) -> bool:
    """An instance decides one link."""
    return all(
        v == w
        for v in every(Link)
        for w in every(Link)
        if v.is_decided and w.is_decided and v.parent == w.parent
        if world.founding not in (v, w)
    )


def agreement(_: World) -> bool:
    """I1: one link is decided for each place."""
    return all(
        v == w
        for v in every(Link)
        for w in every(Link)
        if v.is_decided and w.is_decided and v.place == w.place
    )


def one_path(world: World) -> bool:
    """A decided link descends from each earlier one, which has a decided child."""
    return all(
        v in p.descendants()
        and any(w.is_decided and w.parent == p for w in every(Link) if w != world.founding)
        for p in every(Link)
        for v in every(Link)
        if p.is_decided and v.is_decided and p.place < v.place
    )


# -- leases ----------------------------------------------------------------------------------------


def offices_are_named(world: World) -> bool:
    """No run that is yet to begin holds an office."""
    return world.founding.office.is_named and all(
        v.office.is_named and v.parent.office.is_named for v in every(Link) if v.is_proposed
    )


def only_the_master_proposes(_: World) -> bool:
    """Behind a link whose lease runs, only its master has proposed."""
    return all(
        v in s.proposed
        for v in every(Link)
        for s in every(Server)
        if v.is_proposed and v.parent.office == s.run and v.sent_at < v.parent.expires
    )


def tenure(_: World) -> bool:
    """A link decided during a lease is the master's and keeps it, unless it was given up."""
    return all(
        (v in s.proposed and v.office == p.office and v.expires >= p.expires)
        or any(
            w in p.descendants() and not w.keeps_lease() and w.sent_at <= v.sent_at
            for w in s.proposed
        )
        for p in every(Link)
        for v in every(Link)
        for s in every(Server)
        if p.is_decided and v.is_decided and p.place < v.place
        if p.office == s.run and v.sent_at < p.expires
    )


def grants_are_kept(_: World) -> bool:
    """In its term, a renewal's master has promised no rival, and its granters none in time."""
    return all(
        (r not in s.asked or b.uid == s.uid)
        and (r not in s.granted or b.uid == p.office.uid or p.promised_at(s, b) >= r.expires)
        for r in every(Renewal)
        for p in every(Link)
        for s, b, _, _ in p.promises
        if p.is_in_term_of(r.link) and b > ONE
    )


def renewals_have_quorums(_: World) -> bool:
    """A quorum backs each granted renewal."""
    return all(
        r.link.charter.is_accept_quorum(r.granted_by)
        and all(s.uid == r.link.office.uid or r in s.granted for s in r.granted_by)
        for r in every(Renewal)
        if r.is_granted
    )


def rivals_need_promises(_: World) -> bool:
    """Before a rival of the master proposes a link, a server in each quorum has promised it."""
    return all(
        any(
            t in quorum and b > ONE and b.uid != s.uid and v.parent.promised_at(t, b) <= v.sent_at
            for t, b, _, _ in v.parent.promises
        )
        for v in every(Link)
        for s in every(Server)
        for quorum in every(Quorum)
        if v.is_proposed and v.parent.office == s.run and v not in s.proposed
        if v.parent.charter.is_accept_quorum(quorum)
    )


def renewals_keep_rivals_out(_: World) -> bool:
    """In the term of a granted renewal, only its master has proposed before it expires."""
    return all(
        v in s.proposed
        for s in every(Server)
        for r in s.asked
        for v in every(Link)
        if r.is_granted and r.link.office == s.run
        if v.is_proposed and v.parent.is_in_term_of(r.link) and v.sent_at < r.expires
    )


def terms_end_with_a_link(_: World) -> bool:
    """A later link was proposed in the term of *p*, or after a link that has ended that term."""
    return all(
        any(
            w.is_proposed
            and w.parent.is_in_term_of(p)
            and (w == v or not w.is_in_term_of(p))
            and w.sent_at <= v.sent_at
            for w in p.descendants()
        )
        for p in every(Link)
        for v in every(Link)
        if p.is_decided and v.is_decided and p.place < v.place
    )


def renewed_tenure(_: World) -> bool:
    """A link decided during a renewal is the master's and in its term, unless it was given up."""
    return all(
        (v in s.proposed and v.is_in_term_of(r.link))
        or any(
            w in p.descendants() and not w.is_in_term_of(r.link) and w.sent_at <= v.sent_at
            for w in s.proposed
        )
        for s in every(Server)
        for r in s.asked
        for p in every(Link)
        for v in every(Link)
        if p.is_decided and v.is_decided and p.place < v.place
        if r.is_granted and p.office == s.run and p.is_in_term_of(r.link) and v.sent_at < r.expires
    )


def one_reader(
    world: World, s: Server, t: Server, now: float, until: float, r: Renewal, other: Renewal
) -> bool:
    """I10: two servers never trust a lease at one instant."""
    assert s.known.sent_at <= now < until
    assert t.known.sent_at <= now
    world.trust(s, until, r)
    world.trust(t, until, other)
    return s == t


def reads_are_fresh(
    world: World, s: Server, p: Link, read: Read, called_at: float, r: Renewal
) -> bool:
    """A local read misses no decided link that matters to it and was proposed before the call."""
    world.read(s, p, read, called_at, r)
    return not any(
        v.is_decided and v.place > p.place and v.sent_at < called_at and v.changes(read)
        for v in every(Link)
    )


# -- reads without a clock -------------------------------------------------------------------------


def vouches_are_true(_: World) -> bool:
    """In the instances that a vouch covers, its life has promised only afterwards."""
    return all(
        p.promised_at(s, b) >= w.at
        for p in every(Link)
        for s, b, _, _ in p.promises
        for w in s.vouches
        if w.life == p.charter.life_of(s) and w.since <= p.place
    )


def vouched_reads_are_fresh(
    world: World,
    s: Server,
    p: Link,
    read: Read,
    called_at: float,
    quorum: Quorum,
    vouch: dict[Server, Vouch],
) -> bool:
    """A read with vouches misses no such link either, whenever any lease ends."""
    world.read_vouched(s, p, read, called_at, quorum, vouch)
    return not any(
        v.is_decided and v.place > p.place and v.sent_at < called_at and v.changes(read)
        for v in every(Link)
    )


# -- clocks ----------------------------------------------------------------------------------------


def held_seconds(lease_seconds: float, rate_error: float) -> float:
    """Return for how long a master trusts its lease: by the service's own code, not by a copy."""
    settings = SimpleNamespace(lease_seconds=lease_seconds, clock_rate_error=rate_error)
    return cast("float", vars(Settings)["held_lease_seconds"].fget(settings))


def master_stops_in_time(
    _: World, lease: float, r: float, began: float, sent_at: float, now: float, counted: float
) -> bool:
    """A master's timer ends before its lease, even on the slowest clock."""
    assert lease > 0
    assert 0 <= r < 1
    assert began <= sent_at  # It starts the timer before the bid leaves.
    assert (1 - r) * (now - began) <= counted < held_seconds(lease, r)
    return now < lease_end(sent_at, lease, r)


def rival_waits_long_enough(
    _: World, lease: float, r: float, began: float, sent_at: float, now: float, counted: float
) -> bool:
    """Another server's timer ends after the lease, even on the fastest clock."""
    assert lease > 0
    assert 0 <= r < 1
    assert began >= sent_at  # It cannot hear of a bid before that has left.
    assert (1 + r) * (now - began) >= counted >= lease
    return now >= lease_end(sent_at, lease, r)
