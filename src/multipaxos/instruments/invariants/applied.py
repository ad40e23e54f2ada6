"""I7 and I9: a server resolves only chosen links, and its state is the result of applying them."""

from collections.abc import Iterator, Sequence

from composable_paxos import PeerID
from multipaxos.chain.links import DecidedLink, Nothing, Session, Snapshot
from multipaxos.instruments.invariants.model import ChainModel, Done
from multipaxos.instruments.invariants.names import AGREEMENT, APPLIED_ONCE, RESOLVED_MEANS_CHOSEN
from multipaxos.instruments.invariants.quorums import in_words
from multipaxos.instruments.invariants.results import is_remembered_as, remembered, same
from multipaxos.instruments.invariants.shown import shown, shown_apart, shown_result, states_apart
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.votes import Votes
from multipaxos.machines.state_machine import State, StateMachine


class Applied:
    """Checks what servers resolve and apply against the chosen links and their *model*."""

    def __init__(self, votes: Votes, machine: StateMachine, *, sessions_max: int) -> None:
        """Apply the links chosen by *votes* to a model of *machine*."""
        self.votes = votes
        self.model = ChainModel(machine, sessions_max)
        self._digests: dict[int, int] = {}

    def extend(self) -> None:
        """Add chosen links to the model, up to the first gap."""
        chosen = self.votes.chosen
        while (next_link := chosen.get(self.model.length)) is not None:
            self.model.add(next_link.value)

    def begin_after_founding(self) -> None:
        """Take link 0 as given: it names the chain, and changes nothing."""
        self.model.add(Nothing())

    def decided(self, uid: PeerID, links: Sequence[DecidedLink], *, since: int, until: int) -> None:
        """Check the *links* that *uid* resolved on its way from instance *since* to *until*."""
        expected = since
        for decided in links:
            self._check_chosen(uid, decided)
            if not expected <= decided.number < until:
                raise InvariantViolation(
                    APPLIED_ONCE,
                    decided.number,
                    f"{uid} applied it where link {expected} was next: each link is applied once, "
                    "in order",
                )
            expected = decided.number + 1

    def _check_chosen(self, uid: PeerID, decided: DecidedLink) -> None:
        chosen = self.votes.chosen.get(decided.number)
        if chosen is None and self.votes.is_chosen_unseen(decided.number, decided.link):
            self.extend()
            return
        if chosen is None:
            raise InvariantViolation(
                RESOLVED_MEANS_CHOSEN,
                decided.number,
                f"{uid} resolved {shown(decided.link)}, but it was not chosen: "
                f"{self._accepted_so_far(decided.number)}",
            )
        if chosen.value is not decided.link and chosen.value != decided.link:
            resolved, right = shown_apart(decided.link, chosen.value)
            raise InvariantViolation(
                AGREEMENT,
                decided.number,
                f"{uid} resolved {resolved}, and {right} was chosen under "
                f"{chosen.proposal_id}, accepted by {in_words(chosen.acceptors)}",
            )

    def _accepted_so_far(self, link: int) -> str:
        ballots = sorted(self.votes.record(link).ballots.items())
        accepted = [(number, ballot) for number, ballot in ballots if ballot.accepted_by]
        return (
            "; ".join(
                f"{shown(ballot.value)} under {number} was accepted by "
                f"{in_words(ballot.acceptors)} only"
                for number, ballot in accepted
            )
            or "nobody has accepted anything there"
        )

    # -- snapshots ---------------------------------------------------------------------------------

    def snapshot(self, uid: PeerID, instance: int, snapshot: Snapshot, *, in_full: bool) -> None:
        """
        Check what *uid* has applied before *instance*.

        *in_full* compares all sessions; otherwise those that the last link changed, and the number
        of all.
        """
        if instance > self.model.length:
            self.position(uid, self.model.length + 1)
        for difference in self._differences(instance, snapshot, in_full=in_full):
            raise InvariantViolation(APPLIED_ONCE, instance - 1, f"{uid} {difference}")

    def _differences(self, instance: int, snapshot: Snapshot, *, in_full: bool) -> Iterator[str]:
        prefix = self.model.prefix(instance)
        if snapshot.charter != prefix.charter:
            yield f"goes by {snapshot.charter}; the chosen links give {prefix.charter}"
        if snapshot.time != prefix.time:
            yield f"has the time {snapshot.time}; the chosen links give {prefix.time}"
        if snapshot.digest != self._digests.setdefault(instance, snapshot.digest):
            yield (
                f"has the digest {snapshot.digest}, and another server "
                f"{self._digests[instance]}: equal links must give equal states"
            )
        if snapshot.value != prefix.value or snapshot.master != prefix.master:
            has, given = states_apart(snapshot.value, prefix.value)
            has, given = _where(has, snapshot.master), _where(given, prefix.master)
            yield f"has {has}; the chosen links give {given}"
        held, right = snapshot.sessions, prefix.sessions
        clients = {*held, *right} if in_full or len(held) != len(right) else prefix.changed
        if wrong := [each for each in clients if not _agree(held.get(each), right.get(each))]:
            yield "has sessions that differ from the chosen links: " + "; ".join(
                f"of {each} {_request(held.get(each))}, and not {_request(right.get(each))}"
                for each in sorted({*wrong})
            )

    def position(self, uid: PeerID, instance: int) -> None:
        """I7: *uid* is at *instance* only if the link before it was chosen."""
        before = instance - 1
        known = before < self.model.length or before in self.votes.chosen
        if not known and not self.votes.is_chosen_unseen(before):
            raise InvariantViolation(
                RESOLVED_MEANS_CHOSEN,
                before,
                f"{uid} treats it as decided, but nothing was chosen: "
                f"{self._accepted_so_far(before)}",
            )

    def value(self, uid: PeerID, instance: int, value: State) -> None:
        """I7, I9: check the *value* that *uid* took over with the links below *instance*."""
        self.position(uid, instance)
        if instance <= self.model.length and self.model.prefix(instance).value != value:
            held, right = states_apart(value, self.model.prefix(instance).value)
            raise InvariantViolation(
                APPLIED_ONCE,
                instance - 1,
                f"{uid} caught up with {held}; the chosen links give {right}",
            )


def _agree(session: Session | None, done: Done | None) -> bool:
    if session is None or done is None:
        return session is None and done is None
    return (
        session.sequence == done.sequence
        and session.link == done.link
        and (same if done.is_kept else is_remembered_as)(done.result, session.result)
    )


def _where(held: str, master: object) -> str:
    return held if master is None else f"{held} where {shown(master)}"


def _request(done: Session | Done | None) -> str:
    if done is None:
        return "none"
    return f"number {done.sequence} in link {done.link}, {shown_result(remembered(done.result))}"
