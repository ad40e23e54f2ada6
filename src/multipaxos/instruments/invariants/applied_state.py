"""
Checks that a server's decisions, state and answers follow from the chosen links.

What a server resolves (considers decided) must have been chosen: RESOLVED_MEANS_CHOSEN. Each link
and each request must be applied once, in order: APPLIED_ONCE.
"""

from collections.abc import Collection, Mapping, Sequence

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer
from multipaxos.chain.links import Chosen, DecidedLink, Outcome, RequestID, Session, Snapshot
from multipaxos.chain.messages import CatchUp, Decided, Envelope
from multipaxos.chain.proxy_sessions import NO_SESSIONS
from multipaxos.instruments.invariants.formatting import (
    format_command,
    format_differing_links,
    format_differing_states,
    format_link,
    format_result,
)
from multipaxos.instruments.invariants.names import AGREEMENT, APPLIED_ONCE, RESOLVED_MEANS_CHOSEN
from multipaxos.instruments.invariants.quorums import format_names
from multipaxos.instruments.invariants.reference_model import (
    AppliedRequest,
    ReferenceModel,
    contains_request,
)
from multipaxos.instruments.invariants.results import cached_result, may_be_cached_as, results_equal
from multipaxos.instruments.invariants.violation import InvariantViolation, server_violation
from multipaxos.instruments.invariants.votes import VoteTracker
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command, Failure, State, StateMachine
from multipaxos.speed.parts import SnapshotPart

STATE_TRANSFER_MESSAGES = frozenset({Decided, CatchUp, SnapshotPart})
"""The kinds of message that carry links or state."""


class AppliedStateChecker:
    """Compares the servers with a reference *model* that applies the chosen links."""

    def __init__(self, votes: VoteTracker, machine: StateMachine, *, sessions_max: int) -> None:
        self.votes = votes
        self.model = ReferenceModel(machine, sessions_max)
        self._digests: dict[int, int] = {}
        self._equal_charters: dict[int, object] = {}

    def extend_model(self) -> None:
        """Add chosen links to the model, up to the first gap."""
        chosen = self.votes.chosen
        while (next_link := chosen.get(self.model.length)) is not None:
            self.model.add(next_link.value)

    def check_decided(
        self, uid: PeerID, links: Sequence[DecidedLink], *, since: int, until: int
    ) -> None:
        """Check the *links* that *uid* resolved on its way from instance *since* to *until*."""
        expected = since
        for decided in links:
            self._check_chosen(uid, decided)
            if not expected <= decided.number < until:
                action = f"applied it where link {expected} was next"
                why = ": each link is applied once, in order"
                raise server_violation(APPLIED_ONCE, decided.number, uid, action, why)
            expected = decided.number + 1

    def _check_chosen(self, uid: PeerID, decided: DecidedLink) -> None:
        chosen = self.votes.chosen.get(decided.number)
        # A partial trace may lack the votes that chose the link.
        if chosen is None and self.votes.may_be_chosen_unobserved(decided.number, decided.link):
            self.extend_model()
            return
        if chosen is None:
            action = f"resolved {format_link(decided.link)}"
            why = f", but it was not chosen: {self._describe_acceptances(decided.number)}"
            raise server_violation(RESOLVED_MEANS_CHOSEN, decided.number, uid, action, why)
        if chosen.value is not decided.link and chosen.value != decided.link:
            resolved_text, chosen_text = format_differing_links(decided.link, chosen.value)
            action = f"resolved {resolved_text}"
            why = (
                f", and {chosen_text} was chosen under {chosen.proposal_id}, accepted by "
                f"{format_names(chosen.acceptors)}"
            )
            raise server_violation(AGREEMENT, decided.number, uid, action, why)

    def _describe_acceptances(self, link: int) -> str:
        ballots = sorted(self.votes.link_record(link).ballots.items())
        accepted = [(number, ballot) for number, ballot in ballots if ballot.accepted_by]
        if not accepted:
            return "nobody has accepted anything there"
        return "; ".join(
            f"{format_link(ballot.value)} under {number} was accepted by "
            f"{format_names(ballot.acceptors)} only"
            for number, ballot in accepted
        )

    # -- snapshots ---------------------------------------------------------------------------------

    def check_snapshot(
        self, uid: PeerID, instance: int, snapshot: Snapshot, *, in_full: bool
    ) -> None:
        """
        Check what *uid* has applied before *instance*.

        With *in_full*, compare all client sessions. Otherwise compare only their count, and the
        sessions that the last link changed.
        """
        if instance > self.model.length:
            self.check_position(uid, self.model.length + 1)
        if difference := self._describe_difference(instance, snapshot, in_full=in_full):
            raise server_violation(APPLIED_ONCE, instance - 1, uid, difference)

    def _describe_difference(self, instance: int, snapshot: Snapshot, *, in_full: bool) -> str:
        prefix = self.model.state_before(instance)
        # Charters (members and shared settings) are slow to compare, and rarely change. A tuple
        # compares identities first.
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
            actual, expected = format_differing_states(snapshot.value, prefix.value)
            actual = _format_state_with_master(actual, snapshot.master)
            expected = _format_state_with_master(expected, prefix.master)
            return f"has {actual}; the chosen links give {expected}"
        proxies = snapshot.proxies or NO_SESSIONS  # The sessions of our Redis proxies.
        if proxies is not prefix.proxies and proxies != prefix.proxies:
            return "has sessions of proxies that differ from the chosen links"
        clients: Collection[str] = prefix.changed_clients
        if in_full or len(snapshot.sessions) != len(prefix.sessions):
            clients = {*snapshot.sessions, *prefix.sessions}
        return _describe_session_differences(snapshot.sessions, prefix.sessions, clients)

    def check_position(self, uid: PeerID, instance: int) -> None:
        """Check that *uid* is at *instance* only if the link before it was chosen."""
        previous_link = instance - 1
        is_chosen = previous_link < self.model.length or previous_link in self.votes.chosen
        if not is_chosen and not self.votes.may_be_chosen_unobserved(previous_link):
            action = "treats it as decided"
            why = f", but nothing was chosen: {self._describe_acceptances(previous_link)}"
            raise server_violation(RESOLVED_MEANS_CHOSEN, previous_link, uid, action, why)

    def check_caught_up_value(self, uid: PeerID, instance: int, value: State) -> None:
        """Check the state *value* with which *uid* caught up to link *instance*."""
        self.check_position(uid, instance)
        if instance > self.model.length:
            return
        expected_value = self.model.state_before(instance).value
        if expected_value != value:
            actual, expected = format_differing_states(value, expected_value)
            action = f"caught up with {actual}"
            why = f"; the chosen links give {expected}"
            raise server_violation(APPLIED_ONCE, instance - 1, uid, action, why)

    def check_transfer(self, envelope: Envelope) -> None:
        """Check any links or state in *envelope*, whether or not its receiver will use them."""
        uid = envelope.sender
        message = envelope.message
        match message:
            case Decided():
                self.check_decided(uid, message.links, since=0, until=envelope.instance)
            case CatchUp():
                self.check_snapshot(uid, envelope.instance, message.snapshot, in_full=True)
            case SnapshotPart():
                self._check_chunk(uid, message)

    def _check_chunk(self, uid: PeerID, chunk: SnapshotPart) -> None:
        """Check one *chunk* of a snapshot of the state before link ``chunk.at``."""
        self.check_position(uid, min(chunk.at, self.model.length + 1))
        entries = chunk.snapshot.value
        full_state = self.model.state_before(chunk.at).value
        expected = full_state
        if isinstance(full_state, Map):
            full_state = flatten_databases(full_state)
            expected = Map({key: full_state[key] for key in entries if key in full_state})
        if entries != expected:
            sent_text, expected_text = format_differing_states(entries, expected)
            action = f"sends {sent_text} in part {chunk.number} of the state after this link"
            why = f"; that state has {expected_text}"
            raise server_violation(APPLIED_ONCE, chunk.at - 1, uid, action, why)

    # -- answers to clients ------------------------------------------------------------------------

    def check_answer(
        self, uid: PeerID, command: Command, answer: Answer, *, earlier: Outcome | None
    ) -> None:
        """
        Check what *uid* answers to a *command* against the chosen links.

        A link is chosen once it is on a quorum's disks, and an answer reveals no more than that.
        The server need not have saved the link, because its crash cannot undo what the others hold.

        *earlier* is the previous answer to the same request, if any. A read must return what the
        chain held at the link it names; the linearizability check decides whether that is recent
        enough.
        """
        request_id = answer.request_id
        outcome = answer.outcome
        if not isinstance(outcome, Chosen):
            return
        machine = self.model.machine
        # A server may reject a command locally if the chain's state machine version lacks it.
        # The machine's "forms" are its command declarations, by name.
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
        if chosen is None and self.votes.may_be_chosen_unobserved(outcome.link):
            return
        also_chosen = self.votes.also_chosen.get(outcome.link, ())
        if any(contains_request(value, request_id) for value in also_chosen):
            return  # The answer rests on a chosen value. What broke is Agreement.
        if chosen is None or not contains_request(chosen.value, request_id):
            if chosen is None:
                link_content = "nothing is chosen there"
            else:
                link_content = f"it holds {format_link(chosen.value)}"
            action = f"says that request {request_id} is in it"
            why = f", and {link_content}"
            raise server_violation(RESOLVED_MEANS_CHOSEN, outcome.link, uid, action, why)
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
        """Check that every retry gets the result of the first application."""
        if outcome.link >= self.model.length:
            return  # The trace begins in the middle of the chain, so the state is unknown.
        applied_request = self.model.applied_requests.get(request_id)
        if applied_request is None or applied_request.link != outcome.link:
            if applied_request is None:
                actual_outcome = "skipped in every link"
            else:
                actual_outcome = f"applied in link {applied_request.link}"
            action = f"answers {request_id} with this link"
            why = f", but the request was {actual_outcome}"
            raise server_violation(APPLIED_ONCE, outcome.link, uid, action, why)
        answered = outcome.result
        result = applied_request.result
        if not (results_equal(answered, result) or may_be_cached_as(result, answered)):
            action = f"answers {request_id} with {format_result(answered)}"
            why = f"; by the chosen links it comes to {format_result(applied_request.result)}"
            raise server_violation(APPLIED_ONCE, outcome.link, uid, action, why)

    def _check_read(
        self, uid: PeerID, request_id: RequestID, read: Command, outcome: Chosen
    ) -> None:
        model = self.model
        self.check_position(uid, outcome.link + 1)
        if outcome.link >= model.length:
            return  # The trace begins in the middle of the chain, so the state is unknown.
        forms = (model.machine.forms.get(command[0]) for command in commands_of(read))
        if any(form is not None and form.tells_time for form in forms):
            return  # The result depends on the time of the read.
        acceptable = list(model.possible_read_results(outcome.link, read))
        if not any(results_equal(outcome.result, result) for result in acceptable):
            action = (
                f"answers the read {request_id} ({format_command(read)}) with "
                f"{format_result(outcome.result)} as of it"
            )
            why = f"; by the chosen links it comes to {format_result(acceptable[0])}"
            raise server_violation(APPLIED_ONCE, outcome.link, uid, action, why)


def _describe_session_differences(
    actual: Mapping[str, Session], expected: Mapping[str, AppliedRequest], clients: Collection[str]
) -> str:
    if not clients:
        return ""
    mismatched = {
        client
        for client in clients
        if not _session_matches(actual.get(client), expected.get(client))
    }
    if not mismatched:
        return ""
    return "has sessions that differ from the chosen links: " + "; ".join(
        f"of {client} {_format_last_request(actual.get(client))}, "
        f"and not {_format_last_request(expected.get(client))}"
        for client in sorted(mismatched)
    )


def _session_matches(session: Session | None, applied_request: AppliedRequest | None) -> bool:
    if session is None or applied_request is None:
        return session is None and applied_request is None
    if session.sequence != applied_request.sequence or session.link != applied_request.link:
        return False
    if applied_request.keeps_full_result:
        return results_equal(applied_request.result, session.result)
    return may_be_cached_as(applied_request.result, session.result)


def _format_state_with_master(state_text: str, master: object) -> str:
    return state_text if master is None else f"{state_text} where {format_link(master)}"


def _format_last_request(applied_request: Session | AppliedRequest | None) -> str:
    if applied_request is None:
        return "none"
    result = format_result(cached_result(applied_request.result))
    return f"number {applied_request.sequence} in link {applied_request.link}, {result}"
