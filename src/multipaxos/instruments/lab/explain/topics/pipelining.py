"""Explain trace events about early votes: votes on a link whose predecessor is still undecided."""

from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    ONE_VALUE_PER_NUMBER,
    SAVED_BEFORE_SENT,
    VALUE_IS_SAFE,
)
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.trace.descriptions.values import describe_value, format_name, format_proposal

_PIPELINING = "multipaxos.speed.pipelining:Pipelining"

# The UI shows the source of each rule's *function*, and highlights the lines that contain *mark*.
# "Number 1" is the proposal number reserved for the master, and a "renewal" extends its lease.
RULES = (
    Rule(
        id="propose-early",
        title="A distant master does not wait for the link in flight",
        text="It asks for votes on the next link at once, on the condition that the link before is "
        "the one that it proposed. It counts these votes only when that turns out to be true.",
        invariant=AGREEMENT,
        paper="Paxos Made Simple, 3: a leader can get ahead",
        function=f"{_PIPELINING}.is_window_valid",
        mark="snapshot.follows",
    ),
    Rule(
        id="vote-early",
        title="An early vote is saved, and takes effect later",
        text="A server has promised nothing in a link that it has not reached, so it can vote "
        "there. It saves the vote with its condition before it answers.",
        invariant=SAVED_BEFORE_SENT,
        function=f"{_PIPELINING}.receive_accept_early",
        mark="self._vote_early",
    ),
    Rule(
        id="promote",
        title="An early vote becomes an acceptance if its condition holds",
        text="This happens when the server enters the link, before it answers anything there. So "
        "every later proposer hears of the vote. A vote whose condition is false is dropped.",
        invariant=VALUE_IS_SAFE,
        function="multipaxos.chain.replicated_value:BaseReplicatedValue.promote_early_vote",
        mark="initial_acceptor_state",
    ),
    Rule(
        id="refuse-condition",
        title="A request whose condition is false gets no vote",
        text="Another value won the link before it. Number 1 may have another owner now, or stand "
        "for another value.",
        invariant=ONE_VALUE_PER_NUMBER,
        function=f"{_PIPELINING}.early_refusal",
        mark="Reason.CONDITION",
    ),
    Rule(
        id="probe",
        title="The window opens if the other servers are far away",
        text="With each renewal, the master measures the round trip to the servers that can vote "
        "early. If they make a quorum and are distant, it keeps several links in flight.",
        function=f"{_PIPELINING}._adjust_window",
        mark="ROUND_TRIP_SECONDS_MIN",
    ),
)


def why_accept_early_sent(context: EventContext) -> RuleExplanation:
    """Explain an AcceptEarly, the master's request for an early vote."""
    message = context.fields["message"]
    link = message["link"]
    return "propose-early", (
        f"{format_name(context.fields['sender'])} is still at link {context.fields['instance']}, "
        f"and asks for {describe_value(message['value'])} in link {link} already. The request "
        f"holds only if link {link - 1} turns out to be its own proposal."
    )


def why_accepted_early_sent(context: EventContext) -> RuleExplanation:
    """Explain an AcceptedEarly, the reply that carries an early vote."""
    link = context.fields["message"]["link"]
    return "vote-early", (
        f"{format_name(context.fields['sender'])} has its early vote for link {link} on disk. "
        f"{format_name(context.fields['receiver'])} counts it once link {link - 1} is decided as "
        "proposed."
    )


def why_accepted_early(context: EventContext) -> RuleExplanation:
    """Explain an early vote."""
    link = context.fields["instance"]
    return "vote-early", (
        f"{context.server_name} has not reached link {link}, so it has promised nothing there. It "
        f"votes for {describe_value(context.fields['value'])} on the condition that link "
        f"{link - 1} is the master's proposal, and keeps the vote on disk until it knows."
    )


def why_promoted(context: EventContext) -> RuleExplanation:
    """Explain an acceptance that was an early vote."""
    link = context.fields["instance"]
    return "promote", (
        f"Link {link - 1} is what the master proposed, so the early vote of {context.server_name} "
        f"takes effect: it has accepted {describe_value(context.fields['value'])} under "
        f"{format_proposal(context.fields['proposal_id'])}, and reports that to any proposer in "
        f"link {link}."
    )


def why_refused_condition(context: EventContext) -> RuleExplanation:
    """Explain the refusal of a request that assumed another value in the previous link."""
    link = context.fields["instance"]
    return "refuse-condition", (
        f"{format_name(context.fields['sender'])} asked for this vote on the condition that link "
        f"{link - 1} is its own proposal. {context.server_name} knows that another value was "
        "decided there."
    )


def why_probe_sent(_: EventContext) -> RuleExplanation:
    """Explain a Probe, or its answer."""
    return "probe", (
        "A probe and its answer tell the master that this peer can vote early, and how far away "
        "it is."
    )


why_probed_sent = why_probe_sent
