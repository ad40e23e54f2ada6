"""
Explain trace events in which a proposer begins, continues or abandons a round.

The UI shows the source of the rule's *function*, and highlights the line that contains *mark*.
"""

from dataclasses import replace

from multipaxos.chain.settings import Settings
from multipaxos.instruments.invariants.names import (
    ONE_VALUE_PER_NUMBER,
    PROGRESS,
    QUORUMS_INTERSECT,
    VALUE_IS_SAFE,
)
from multipaxos.instruments.lab.explain.ballots import parse_proposal_id
from multipaxos.instruments.lab.explain.bug_rules import RULE_BROKEN_MARKER
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.topics.saving import describe_unsaved_promise
from multipaxos.instruments.lab.explain.value_choice import (
    BOUND_CHOICE,
    FREE_CHOICE,
    PHASE_1_SKIPPED,
    classify_choice,
    explain_choice,
)
from multipaxos.trace.descriptions.values import (
    NO_PROPOSAL,
    describe_acceptance,
    describe_value,
    format_name,
    format_proposal,
    join_names,
    join_names_with_has_or_have,
    pluralize,
)
from multipaxos.units import format_duration

DOUBLINGS_MAX = 64
"""Enough doublings to reach the longest backoff window from any start."""

_PROPOSER = "composable_paxos.paxos:Proposer"
_RESOLVING = "multipaxos.strategies.resolution:Resolving"

RULES = (
    Rule(
        id="prepare",
        title="A round begins above every number seen",
        text="A proposer picks a number above all it has seen, with its own name in it, so "
        "that nobody else can issue the same one. It asks the acceptors to promise it, and to say "
        "what they have accepted.",
        invariant=ONE_VALUE_PER_NUMBER,
        paper="Paxos Made Simple, 2.2, phase 1",
        function=f"{_PROPOSER}.prepare",
        mark="self.highest_seen.number + 1",
    ),
    Rule(
        id="count-promise",
        title="A quorum of promises, counted by name",
        text="A proposer may ask for acceptance once a quorum has promised its number. It counts "
        "servers, not messages: a repeated promise is still one promise.",
        invariant=QUORUMS_INTERSECT,
        paper="Paxos Made Simple, 2.2, phase 2",
        function=f"{_PROPOSER}.receive_promise",
        mark="self.promised_by.add",
    ),
    Rule(
        id="free-choice",
        title="Nothing was reported: the proposer is free",
        text="If no acceptor of the promising quorum has accepted anything, then nothing below the "
        "number is chosen, nor ever will be. The proposer may ask for any value: its own.",
        invariant=VALUE_IS_SAFE,
        paper="Paxos Made Simple, 2.2, P2c",
        function=f"{_PROPOSER}.receive_promise",
        mark="message.accepted_id > self.adopted_id",
    ),
    Rule(
        id="bound-choice",
        title="The highest reported acceptance binds the proposer",
        text="If acceptors report what they have accepted, the value under the highest number may "
        "be chosen already, and no other can be. The proposer must ask for that one, instead of "
        "its own.",
        invariant=VALUE_IS_SAFE,
        paper="Paxos Made Simple, 2.2, P2c",
        function=f"{_PROPOSER}.receive_promise",
        mark="message.accepted_id > self.adopted_id",
    ),
    Rule(
        id="number-one",
        title="The master asks for acceptance at once",
        text="Number 1 is the lowest, and the master alone may use it: nothing can have been "
        "accepted below. Phase 1 could report nothing, so the master skips it and needs one "
        "round trip instead of two.",
        invariant=VALUE_IS_SAFE,
        paper="Paxos Made Simple, 3",
        function="multipaxos.strategies.master:MasterLease.start_round",
        mark="self.paxos.skip_prepare",
    ),
    Rule(
        id="retransmission",
        title="Requests are repeated, because they may be lost",
        text="A request or its answer may be lost. It is repeated, with the same number and value, "
        "until the link is decided: acceptors answer a repetition as they did before, and learners "
        "count each of them once.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 2.1: messages can be lost and duplicated",
        function=f"{_RESOLVING}.timeout_retransmit",
        mark="self.broadcast(request)",
    ),
    Rule(
        id="nack",
        title="A refusal tells the proposer of the higher number",
        text="A refusal is not needed for safety. It tells the proposer which number it must go "
        "above; when those that have not refused are no longer a quorum, the round is lost.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 2.2",
        function=f"{_PROPOSER}.receive_nack",
        mark="self.refused_by.add",
    ),
    Rule(
        id="round-lost",
        title="A round that can no longer get a quorum is abandoned",
        text="Once the acceptors that have not refused are too few for a quorum, the round cannot "
        "succeed. Nothing is lost but time: another one begins, with a higher number.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 2.4",
        function=f"{_PROPOSER}.receive_nack",
        mark="self.quorums.have_accepted(remaining)",
    ),
    Rule(
        id="backoff",
        title="After a lost round: wait, at random, and longer each time",
        text="Two proposers can undo each other's rounds for ever, and no protocol without "
        "randomness or clocks can rule that out. So the wait before the next round is drawn at "
        "random from a window that doubles with each loss: sooner or later one of them has time to "
        "finish.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 2.4",
        function=f"{_RESOLVING}.round_lost",
        mark="self.rng.uniform",
    ),
    Rule(
        id="takeover",
        title="A server that accepted a value and hears no more of it finishes it",
        text="A value that was accepted may be chosen, and its proposer dead. A server that "
        "accepted it and hears nothing for a while begins a round of its own, and finds out.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 2.3",
        function=f"{_RESOLVING}.timeout_takeover",
        mark="EventKind.TAKEOVER",
    ),
    Rule(
        id="forward",
        title="A server that must not propose hands requests to the master",
        text="While another server's lease runs, a server proposes nothing itself. It keeps its "
        "clients' requests, sends them to the master, and repeats that until they are in the "
        "chain: the request's id keeps it from being applied twice.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 3",
        function="multipaxos.strategies.forwarding:Forwarding._send_to_leader",
        mark="self._send_updates(",
    ),
)


def why_prepare_sent(context: EventContext) -> RuleExplanation:
    """Explain a Prepare: its number, or that it is a retransmission."""
    if context.cluster.was_sent(context.fields):
        return _explain_retransmission(context)
    server = context.server
    link = context.fields["instance"]
    proposal_id = context.fields["message"]["proposal_id"]
    proposal = format_proposal(proposal_id)
    highest_seen = NO_PROPOSAL
    for lower_ballot in context.cluster.ballots.below(link, proposal_id):
        if parse_proposal_id(lower_ballot.proposal_id) <= parse_proposal_id(server.highest_seen):
            highest_seen = lower_ballot.proposal_id
            break
    if highest_seen != NO_PROPOSAL:
        number_note = (
            f"The highest number it has seen in this link is {format_proposal(highest_seen)}; "
            f"{proposal} is above that"
        )
    else:
        number_note = (
            f"It has seen no number in this link{_reserved_number_clause(context)}, so it begins "
            f"with {proposal}"
        )
    retry_note = ""
    if server.lost_rounds:
        retry_note = f" It has lost {pluralize(server.lost_rounds, 'round')} here before."
    return "prepare", (
        f"{context.server_name} begins a round for link {link}. {number_note}. The number bears "
        f"its name, so nobody else can issue {proposal}.{retry_note} It asks every server to "
        "promise it, and to report what it has accepted, because a value may be chosen "
        f"already.{describe_unsaved_promise(context)}"
    )


def _reserved_number_clause(context: EventContext) -> str:
    return ", and number 1 belongs to the master" if context.cluster.reserves_master_number else ""


def _explain_retransmission(context: EventContext) -> RuleExplanation:
    message = context.fields["message"]
    kind = message["type"]
    proposal = format_proposal(message["proposal_id"])
    reason = "No quorum has answered it yet"
    if context.trigger is not None and context.trigger.kind == "delivered":
        reason = f"{format_name(context.fields['receiver'])} has shown that it missed something"
    return "retransmission", (
        f"{context.server_name} already sent {kind} {proposal} to "
        f"{format_name(context.fields['receiver'])}. {reason}: the request or the answer may be "
        "lost. It asks again, with the same number and the same value, so a server that already "
        "answered repeats its answer and is counted once."
    )


def why_accept_sent(context: EventContext) -> RuleExplanation:
    """Explain an Accept: the choice of value, or that it is a retransmission."""
    link = context.fields["instance"]
    message = context.fields["message"]
    ballot = context.cluster.ballots.get_or_create(link, message["proposal_id"])
    if ballot.first_accept_index is not None and ballot.value != message["value"]:
        return "prepare", (
            f"{context.server_name} asks for {describe_value(message['value'])} under "
            f"{format_proposal(message['proposal_id'])}, and has asked for "
            f"{describe_value(ballot.value)} under it before: one number stands for two values. "
            f"{RULE_BROKEN_MARKER}"
        )
    if context.cluster.was_sent(context.fields):
        return _explain_retransmission(context)
    if ballot.first_accept_index is None:
        ballot = replace(ballot, value=message["value"])
    rule = _RULE_BY_CHOICE.get(classify_choice(context.cluster, ballot), "bound-choice")
    paragraph = explain_choice(context.cluster, ballot)
    paragraph += _describe_delayed_self_vote(context)
    paragraph += describe_unsaved_promise(context)
    return rule, paragraph


def _describe_delayed_self_vote(context: EventContext) -> str:
    """Return a remark if the Accept is sent before the proposer has saved its own vote."""
    # The saves to disk that were caused by the same message or timer as this Accept.
    saved_before, saved_after = context.sibling_events("saved")
    if saved_after and not saved_before:
        return (
            f" The request leaves while {context.server_name} still saves its own vote (group "
            "commit): it says what it wants, not what it has accepted, and its number can stand "
            "for nothing else."
        )
    return ""


_RULE_BY_CHOICE = {
    FREE_CHOICE: "free-choice",
    BOUND_CHOICE: "bound-choice",
    PHASE_1_SKIPPED: "number-one",
}


# --------------------------------------------------------------------------------------- replies


def why_promise_arrived(context: EventContext) -> RuleExplanation | None:
    """Explain what a promise means to the proposer."""
    message = context.fields["message"]
    link = context.fields["instance"]
    server = context.server
    acceptor = format_name(message["acceptor"])
    proposal = format_proposal(message["proposal_id"])
    ballot = context.cluster.ballots.get_or_create(link, message["proposal_id"])
    late_note = _describe_lateness(context, link)
    if late_note:
        return "count-promise", f"The promise of {proposal} comes too late. {late_note}"
    if server.own_proposal_id not in (None, message["proposal_id"]):
        return "count-promise", (
            f"The promise of {proposal} is about a round that {context.server_name} has given up: "
            f"it drives {format_proposal(server.own_proposal_id)} now, and counts promises of that "
            "one only."
        )
    if message["acceptor"] in ballot.promises:
        return "count-promise", (
            f"{acceptor} has promised {proposal} before, and that has been counted. "
            f"{context.server_name} counts servers, not messages: a promise that comes twice is "
            "one promise."
        )
    if ballot.first_accept_index is not None:
        return "count-promise", (
            f"{context.server_name} had its quorum of promises for {proposal} without {acceptor}, "
            "and has asked for acceptance already: this promise changes nothing."
        )
    promised = {*ballot.promises, message["acceptor"]}
    reports = describe_acceptance(message["accepted_id"], message["accepted_value"])
    if context.quorums.have_promised(promised):
        quorum_note = f"that is a quorum, so {context.server_name} may ask for acceptance"
    else:
        quorum_note = (
            f"a quorum is {context.format_promise_quorum()}, so {context.server_name} waits for "
            "more"
        )
    return "count-promise", (
        f"{acceptor} promises {proposal} and reports that it has accepted {reports}. "
        f"{join_names_with_has_or_have(promised)} promised {proposal}: {quorum_note}."
    )


def _describe_lateness(context: EventContext, link: int) -> str:
    current_link = context.server.link
    if current_link is None or link >= current_link:
        return ""
    return (
        f"{context.server_name} knows what link {link} decided and is at link {current_link}: "
        f"messages about link {link} no longer matter."
    )


def why_accepted_arrived(context: EventContext) -> RuleExplanation:
    """Explain what an acceptance means to the learner."""
    message = context.fields["message"]
    link = context.fields["instance"]
    acceptor = format_name(message["acceptor"])
    proposal = format_proposal(message["proposal_id"])
    late_note = _describe_lateness(context, link)
    if late_note:
        return (
            "count-acceptance",
            f"The acceptance of {proposal} by {acceptor} comes too late. {late_note}",
        )
    known_acceptors = context.server.acceptors_seen(link, message["proposal_id"])
    if message["acceptor"] in known_acceptors:
        return "count-acceptance", (
            f"{context.server_name} already knows that {acceptor} has accepted {proposal}. It "
            "counts servers, not messages: a duplicate counts once."
        )
    accepted = {*known_acceptors, message["acceptor"]}
    if context.quorums.have_accepted(accepted):
        quorum_note = (
            f"That is a quorum: {proposal} is chosen for link {link}, and {context.server_name} "
            "knows it now."
        )
    else:
        quorum_note = (
            f"A quorum is {context.format_accept_quorum()}: {context.server_name} cannot know yet "
            f"whether {proposal} is chosen."
        )
    return "count-acceptance", (
        f"As far as {context.server_name} knows, "
        f"{join_names_with_has_or_have(accepted)} accepted {proposal}. {quorum_note}"
    )


def why_nack_arrived(context: EventContext) -> RuleExplanation:
    """Explain what a refusal means to the proposer that it reaches."""
    message = context.fields["message"]
    link = context.fields["instance"]
    acceptor = format_name(message["acceptor"])
    proposal = format_proposal(message["proposal_id"])
    promised = format_proposal(message["promised_id"])
    late_note = _describe_lateness(context, link)
    if late_note or context.server.own_proposal_id not in (None, message["proposal_id"]):
        current_round_note = late_note or (
            f"{context.server_name} drives {format_proposal(context.server.own_proposal_id)} now."
        )
        return "nack", (
            f"{acceptor} refuses {proposal}, because it has promised {promised}. That round is "
            f"over. {current_round_note}"
        )
    ballot = context.cluster.ballots.get_or_create(link, message["proposal_id"])
    refused = {*ballot.refused_by, message["acceptor"]}
    remaining_voters = context.voter_count - len(refused)
    quorums = context.quorums
    needed = quorums.promise_size if ballot.first_accept_index is None else quorums.accept_size
    if remaining_voters >= needed:
        consequence = (
            f"{pluralize(remaining_voters, 'server')} may still grant it, a quorum: the round goes "
            "on"
        )
    else:
        consequence = (
            f"only {remaining_voters} could still grant it, which is no quorum: the round is lost"
        )
    verb = "has" if len(refused) == 1 else "have"
    return "nack", (
        f"{acceptor} refuses {proposal}, because it has promised {promised}. Of "
        f"{context.voter_count} servers {len(refused)} {verb} refused; {consequence}. The next "
        f"round of {context.server_name} will be above {promised}."
    )


# ----------------------------------------------------------------------------------- lost rounds


def why_round_lost(context: EventContext) -> RuleExplanation:
    """Explain why a round is given up."""
    link = context.fields["instance"]
    proposal_id = context.fields["proposal_id"]
    proposal = format_proposal(proposal_id)
    promised = format_proposal(context.fields["promised_id"])
    ballot = context.cluster.ballots.get_or_create(link, proposal_id)
    if ballot.refused_by:
        refusal_clause = f"{join_names(sorted(ballot.refused_by))} refused {proposal}"
    else:
        refusal_clause = f"{proposal} was refused"
    accepted = sorted(ballot.accepted_by)
    acceptance_note = ""
    if accepted and not context.quorums.have_accepted(accepted):
        acceptance_note = (
            f" {join_names(accepted)} accepted it; that is no quorum, and a later proposer that "
            "hears of it adopts its value."
        )
    return "round-lost", (
        f"{refusal_clause}, having promised up to {promised}. The rest are not a quorum of "
        f"{context.voter_count}, so {proposal} cannot succeed in link {link}.{acceptance_note} "
        f"{context.server_name} will begin another round above {promised}, after a wait."
    )


def why_backoff_set(context: EventContext) -> RuleExplanation:
    """Explain the random backoff after a lost round."""
    server = context.server
    losses = max(1, context.server.lost_rounds)
    delay_seconds = context.fields["after"]
    window = _backoff_window_seconds(context, losses)
    if delay_seconds <= window:
        window_clause = f"one of {format_duration(window)}"
    else:
        window_clause = "one that begins small"
    return "backoff", (
        f"{context.server_name} has lost {pluralize(losses, 'round')} in link {server.link}. Its "
        f"next one begins in {format_duration(delay_seconds)}: drawn at random from a window, "
        f"{window_clause}, which doubles with each loss. Duelling proposers draw different waits, "
        "and the larger the window, the likelier it is that one of them has the time to finish."
    )


def _backoff_window_seconds(context: EventContext, losses: int) -> float:
    defaults = Settings()
    settings = context.cluster.settings
    initial_seconds = settings.get("backoff_seconds_min", defaults.backoff_seconds_min)
    seconds_max = settings.get("backoff_seconds_max", defaults.backoff_seconds_max)
    doublings = min(losses - 1, DOUBLINGS_MAX)
    return float(min(initial_seconds * 2**doublings, seconds_max))


def why_takeover(context: EventContext) -> RuleExplanation:
    """Explain why a server takes over another proposer's unfinished link."""
    accepted = context.fields["accepted_id"]
    vote = context.server.vote(context.fields["instance"])
    if vote.accepted == accepted:
        description = describe_acceptance(accepted, vote.value)
    else:
        description = format_proposal(accepted)
    return "takeover", (
        f"{context.server_name} has accepted {description} in link {context.fields['instance']} "
        "and heard nothing about it for a while. It may be chosen, and its proposer may be down. A "
        "round of its own finds out: if it is chosen, the promises will report it."
    )
