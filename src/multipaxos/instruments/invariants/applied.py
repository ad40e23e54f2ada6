"""I7 and I9: what a server resolves, holds, sends and answers follows from the chosen links."""

from collections.abc import Iterable, Mapping, Sequence

from immutables import Map

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer
from multipaxos.chain.links import Chosen, DecidedLink, Outcome, RequestID, Session, Snapshot
from multipaxos.chain.messages import CatchUp, Decided, Envelope
from multipaxos.chain.proxy_sessions import NO_SESSIONS
from multipaxos.instruments.invariants.model import ChainModel, Done, holds
from multipaxos.instruments.invariants.names import AGREEMENT, APPLIED_ONCE, RESOLVED_MEANS_CHOSEN
from multipaxos.instruments.invariants.quorums import in_words
from multipaxos.instruments.invariants.results import is_remembered_as, remembered, same
from multipaxos.instruments.invariants.shown import (
    shown,
    shown_apart,
    shown_command,
    shown_result,
    states_apart,
)
from multipaxos.instruments.invariants.violation import InvariantViolation, blame
from multipaxos.instruments.invariants.votes import Votes
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.flat import flat
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command, Failure, Result, State, StateMachine
from multipaxos.machines.versions.conversions import told_by
from multipaxos.speed.parts import SnapshotPart

TRANSFERS = frozenset({Decided, CatchUp, SnapshotPart})
"""The kinds of message that carry links or state."""


class Applied:
    """Checks the servers against the chosen links and their *model*."""

    def __init__(self, votes: Votes, machine: StateMachine, *, sessions_max: int) -> None:
        """Apply the links chosen by *votes* to a model of *machine*."""
        self.votes = votes
        self.model = ChainModel(machine, sessions_max)
        self._digests: dict[int, int] = {}
        self._equal_charters: dict[int, object] = {}

    def extend(self) -> None:
        """Add chosen links to the model, up to the first gap."""
        chosen = self.votes.chosen
        while (next_link := chosen.get(self.model.length)) is not None:
            self.model.add(next_link.value)

    def decided(self, uid: PeerID, links: Sequence[DecidedLink], *, since: int, until: int) -> None:
        """Check the *links* that *uid* resolved on its way from instance *since* to *until*."""
        expected = since
        for decided in links:
            self._check_chosen(uid, decided)
            if not expected <= decided.number < until:
                deed = f"applied it where link {expected} was next"
                why = ": each link is applied once, in order"
                raise blame(APPLIED_ONCE, decided.number, uid, deed, why)
            expected = decided.number + 1

    def _check_chosen(self, uid: PeerID, decided: DecidedLink) -> None:
        chosen = self.votes.chosen.get(decided.number)
        if chosen is None and self.votes.is_chosen_unseen(decided.number, decided.link):
            self.extend()
            return
        if chosen is None:
            deed = f"resolved {shown(decided.link)}"
            why = f", but it was not chosen: {self._accepted_so_far(decided.number)}"
            raise blame(RESOLVED_MEANS_CHOSEN, decided.number, uid, deed, why)
        if chosen.value is not decided.link and chosen.value != decided.link:
            resolved, right = shown_apart(decided.link, chosen.value)
            deed = f"resolved {resolved}"
            why = (
                f", and {right} was chosen under {chosen.proposal_id}, accepted by "
                f"{in_words(chosen.acceptors)}"
            )
            raise blame(AGREEMENT, decided.number, uid, deed, why)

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
        if difference := self._difference(instance, snapshot, in_full=in_full):
            raise blame(APPLIED_ONCE, instance - 1, uid, difference)

    def _difference(self, instance: int, snapshot: Snapshot, *, in_full: bool) -> str:
        prefix = self.model.prefix(instance)
        # Charters are slow to compare, and rarely change. A tuple compares identities first.
        if (snapshot.charter, prefix.charter) != self._equal_charters.get(id(snapshot.charter)):
            if snapshot.charter != prefix.charter:
                return f"goes by {snapshot.charter}; the chosen links give {prefix.charter}"
            self._equal_charters[id(snapshot.charter)] = snapshot.charter, prefix.charter
        if snapshot.time != prefix.time:
            return f"has the time {snapshot.time}; the chosen links give {prefix.time}"
        if snapshot.digest != self._digests.setdefault(instance, snapshot.digest):
            return (
                f"has the digest {snapshot.digest}, and another server "
                f"{self._digests[instance]}: equal links must give equal states"
            )
        if snapshot.value != prefix.value or snapshot.master != prefix.master:
            has, given = states_apart(snapshot.value, prefix.value)
            has, given = _where(has, snapshot.master), _where(given, prefix.master)
            return f"has {has}; the chosen links give {given}"
        proxies = snapshot.proxies or NO_SESSIONS
        if proxies is not prefix.proxies and proxies != prefix.proxies:
            return "has sessions of proxies that differ from the chosen links"
        held, right = snapshot.sessions, prefix.sessions
        clients = {*held, *right} if in_full or len(held) != len(right) else prefix.changed
        return _sessions_apart(held, right, clients) if clients else ""

    def position(self, uid: PeerID, instance: int) -> None:
        """I7: *uid* is at *instance* only if the link before it was chosen."""
        before = instance - 1
        known = before < self.model.length or before in self.votes.chosen
        if not known and not self.votes.is_chosen_unseen(before):
            deed = "treats it as decided"
            why = f", but nothing was chosen: {self._accepted_so_far(before)}"
            raise blame(RESOLVED_MEANS_CHOSEN, before, uid, deed, why)

    def value(self, uid: PeerID, instance: int, value: State) -> None:
        """I7, I9: check the *value* that *uid* took over with the links below *instance*."""
        self.position(uid, instance)
        if instance <= self.model.length and self.model.prefix(instance).value != value:
            held, right = states_apart(value, self.model.prefix(instance).value)
            deed = f"caught up with {held}"
            why = f"; the chosen links give {right}"
            raise blame(APPLIED_ONCE, instance - 1, uid, deed, why)

    def transfer(self, envelope: Envelope) -> None:
        """Check any links or state in *envelope*, whether or not its receiver will use them."""
        uid, message = envelope.sender, envelope.message
        match message:
            case Decided():
                self.decided(uid, message.links, since=0, until=envelope.instance)
            case CatchUp():
                self.snapshot(uid, envelope.instance, message.snapshot, in_full=True)
            case SnapshotPart():
                self._check_part(uid, message)

    def _check_part(self, uid: PeerID, part: SnapshotPart) -> None:
        self.position(uid, min(part.at, self.model.length + 1))
        entries, whole = part.snapshot.value, self.model.prefix(part.at).value
        expected = whole
        if isinstance(whole, Map):
            whole = flat(whole)
            expected = Map({key: whole[key] for key in entries if key in whole})
        if entries != expected:
            sent, right = states_apart(entries, expected)
            deed = f"sends {sent} in part {part.number} of the state after this link"
            why = f"; that state has {right}"
            raise blame(APPLIED_ONCE, part.at - 1, uid, deed, why)

    # -- answers to clients ------------------------------------------------------------------------

    def answer(
        self, uid: PeerID, command: Command, answer: Answer, *, earlier: Outcome | None
    ) -> None:
        """
        Check what *uid* answers to a *command* against the chosen links (I7, I9).

        A link is chosen once it is on a quorum's disks, and an answer reveals no more than that
        (I8). The server need not have saved it, because its crash cannot undo what the others hold.

        *earlier* is the previous answer to the same request, if any. A read must return what the
        chain held at the link it names; the linearizability check decides whether that is recent
        enough.
        """
        request_id, outcome = answer.request_id, answer.outcome
        if not isinstance(outcome, Chosen):
            return
        machine = self.model.machine
        # A server may answer by itself that the chain's version lacks a command.
        is_unknown = (
            machine.is_built_in and command[0] in COMMANDS and command[0] not in machine.forms
        )
        if machine.is_read(command) or (is_unknown and isinstance(outcome.result, Failure)):
            self._check_read(uid, request_id, command, outcome)
            return
        self._check_write(uid, request_id, outcome, earlier)

    def _check_write(
        self, uid: PeerID, request_id: RequestID, outcome: Chosen, earlier: Outcome | None
    ) -> None:
        chosen = self.votes.chosen.get(outcome.link)
        if chosen is None and self.votes.is_chosen_unseen(outcome.link):
            return
        if chosen is None or not holds(chosen.value, request_id):
            held = (
                "nothing is chosen there" if chosen is None else f"it holds {shown(chosen.value)}"
            )
            deed = f"says that request {request_id} is in it"
            why = f", and {held}"
            raise blame(RESOLVED_MEANS_CHOSEN, outcome.link, uid, deed, why)
        if isinstance(earlier, Chosen) and earlier.link != outcome.link:
            raise InvariantViolation(
                APPLIED_ONCE,
                outcome.link,
                f"request {request_id} was answered with link {earlier.link} before, and by {uid} "
                f"with link {outcome.link} now: it was applied twice",
                first_link=min(earlier.link, outcome.link),
            )
        self._check_result(uid, request_id, outcome)

    def _check_result(self, uid: PeerID, request_id: RequestID, outcome: Chosen) -> None:
        """I9: every retry gets the result of the first application."""
        if outcome.link >= self.model.length:
            return  # The trace begins in the middle of the chain, so the state is unknown.
        done = self.model.done.get(request_id)
        if done is None or done.link != outcome.link:
            there = "skipped in every link" if done is None else f"applied in link {done.link}"
            deed = f"answers {request_id} with this link"
            why = f", but the request was {there}"
            raise blame(APPLIED_ONCE, outcome.link, uid, deed, why)
        told, explained = outcome.result, self._explained(outcome.link, done.result)
        if not any(same(told, one) or is_remembered_as(one, told) for one in explained):
            deed = f"answers {request_id} with {shown_result(told)}"
            why = f"; by the chosen links it comes to {shown_result(done.result)}"
            raise blame(APPLIED_ONCE, outcome.link, uid, deed, why)

    def _explained(self, link: int, result: Result) -> tuple[Result, ...]:
        """Return *result*, and what a server makes of it while the upgrade is not finished."""
        return result, told_by(self.model.machine_in(link), result)

    def _check_read(
        self, uid: PeerID, request_id: RequestID, read: Command, outcome: Chosen
    ) -> None:
        model = self.model
        self.position(uid, outcome.link + 1)
        if outcome.link >= model.length:
            return  # The trace begins in the middle of the chain, so the state is unknown.
        forms = (model.machine.forms.get(command[0]) for command in commands_of(read))
        if any(form is not None and form.tells_time for form in forms):
            return
        results = model.results_in(outcome.link, read)
        right = [one for result in results for one in self._explained(outcome.link, result)]
        if not any(same(outcome.result, result) for result in right):
            deed = (
                f"answers the read {request_id} ({shown_command(read)}) with "
                f"{shown_result(outcome.result)} as of it"
            )
            why = f"; by the chosen links it comes to {shown_result(right[0])}"
            raise blame(APPLIED_ONCE, outcome.link, uid, deed, why)


def _sessions_apart(
    held: Mapping[str, Session], right: Mapping[str, Done], clients: Iterable[str]
) -> str:
    wrong = {each for each in clients if not _agree(held.get(each), right.get(each))}
    if not wrong:
        return ""
    return "has sessions that differ from the chosen links: " + "; ".join(
        f"of {each} {_request(held.get(each))}, and not {_request(right.get(each))}"
        for each in sorted(wrong)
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
