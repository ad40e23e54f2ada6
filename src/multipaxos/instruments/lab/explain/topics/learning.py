"""Explain trace events in which a link is chosen or learned, or a client gets its reply."""

from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    APPLIED_ONCE,
    LINEARIZABLE,
    PROGRESS,
    RESOLVED_MEANS_CHOSEN,
)
from multipaxos.instruments.lab.explain.bug_rules import RULE_BROKEN_MARKER
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.instruments.lab.explain.value_choice import request_ids_in
from multipaxos.trace.descriptions.values import (
    brief_state,
    describe_call,
    describe_value,
    format_name,
    format_proposal,
    join_names,
    pluralize,
    request_name,
    safe_text,
)
from multipaxos.units import format_duration

_BASE = "multipaxos.chain.replicated_value:BaseReplicatedValue"

# The UI shows the source of each rule's *function*; *mark* is a substring of the relevant line.
RULES = (
    Rule(
        id="chosen",
        title="A value is chosen when a quorum has accepted one proposal",
        text="The link is decided the instant a quorum's last acceptance is durable, "
        "before anybody knows. From then on no other value can be chosen: every later quorum "
        "shares a server with this one, and that server reports it.",
        invariant=AGREEMENT,
        paper="Paxos Made Simple, 2.2",
        function="composable_paxos.paxos:Quorums.have_accepted",
        mark="self.accept_size",
    ),
    Rule(
        id="count-acceptance",
        title="Acceptances of one proposal add up, once per server",
        text="A learner counts which servers have accepted the same proposal. A duplicate counts "
        "once. At a quorum it knows what is chosen.",
        invariant=RESOLVED_MEANS_CHOSEN,
        paper="Paxos Made Simple, 2.3",
        function="composable_paxos.paxos:Learner.receive_accepted",
        mark="self.quorums.have_accepted",
    ),
    Rule(
        id="resolved-by-counting",
        title="A learner resolves a link when it counts a quorum",
        text="When a quorum's acceptances of one proposal have reached a server, it knows that the "
        "value is chosen. It applies the link and moves on to the next one.",
        invariant=RESOLVED_MEANS_CHOSEN,
        paper="Paxos Made Simple, 2.3",
        function="composable_paxos.paxos:Learner.receive_accepted",
        mark="Resolution(",
    ),
    Rule(
        id="resolved-by-being-told",
        title="An acceptor need only hear that its proposal was chosen",
        text="A number stands for one value. A server that has accepted a proposal and hears that "
        "this very number decided the link knows the link, without counting.",
        invariant=RESOLVED_MEANS_CHOSEN,
        paper="Paxos Made Simple, 2.3: a distinguished learner",
        function="multipaxos.speed.brevity:DistinguishedLearner.take_hint",
        mark="envelope.decided_by == accepted.accepted_id",
    ),
    Rule(
        id="brevity",
        title="What every server already knows is not resent",
        text="Every server was asked to accept, and a number stands for one value: an acceptance "
        "needs no value, and only the proposer needs it. The proposer tells the others which "
        "number decided the link.",
        paper="Paxos Made Simple, 2.3: a distinguished learner",
        function="multipaxos.speed.brevity:DistinguishedLearner.tell_acceptance",
        mark="replace(accepted, value=None)",
    ),
    Rule(
        id="learned",
        title="Servers are sent the decided links they missed",
        text="What another server has learned is decided, however it learned it. A server that "
        "receives the links it missed applies them in order.",
        invariant=APPLIED_ONCE,
        paper="Paxos Made Simple, 2.3",
        function="multipaxos.strategies.sync:Synchronization.receive_decided",
        mark="number == self.instance",
    ),
    Rule(
        id="caught-up",
        title="A server that is far behind installs a snapshot",
        text="A server that missed too many links to replay installs the resulting state, and "
        "drops its own votes on them: they are decided.",
        invariant=APPLIED_ONCE,
        paper="Paxos Made Live, 5.5",
        function=f"{_BASE}.install",
        mark="instance > self.instance",
    ),
    Rule(
        id="help",
        title="A server that is behind gets help",
        text="A request about a closed link, or a greeting from an earlier link, shows that its "
        "sender is behind. It is sent the missed links, or the resulting state.",
        invariant=PROGRESS,
        function="multipaxos.speed.replay:Replaying.help_peer",
        mark="Decided(links=links)",
    ),
    Rule(
        id="sync",
        title="Servers greet each other, so that nobody stays behind",
        text="From time to time a server tells a random peer which link it is at. "
        "Those behind ask for help, and those ahead give it.",
        invariant=PROGRESS,
        function=f"{_BASE}.receive_sync",
        mark="envelope.instance < self.instance",
    ),
    Rule(
        id="request",
        title="A request waits at its server until it is in the chain",
        text="A server queues what its clients ask for, each under the request's own id, and "
        "proposes it when no other link is in flight. A request that loses its link to another "
        "value goes into the next one.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 3",
        function=f"{_BASE}.propose_updates",
        mark="self.propose_next()",
    ),
    Rule(
        id="answer",
        title="A client is answered when its request is decided and applied",
        text="An answer comes from the link that holds the request, after that is decided. A retry "
        "is recognised by its id, applied once, and gets the original answer.",
        invariant=APPLIED_ONCE,
        paper="Viewstamped Replication Revisited, 4.1",
        function="multipaxos.chain.ledger:_apply_updates",
        mark="outcome_so_far",
    ),
    Rule(
        id="unknown",
        title="No answer is not a refusal",
        text="When a client hears nothing, or its server cannot know, the request may be in the "
        "chain or may enter it later. It is told just that: unknown. It may ask again under "
        "the same id.",
        invariant=LINEARIZABLE,
        function="multipaxos.chain.ledger:outcome_so_far",
        mark="Unknown(",
    ),
    Rule(
        id="refused-request",
        title="A refused request was not proposed",
        text="A server says that it refuses a request only if it has not proposed it, and never "
        "will. Elsewhere the same request may still be proposed, if the client asked there too.",
        invariant=LINEARIZABLE,
        function=f"{_BASE}.take_update",
        mark="Refused(",
    ),
)


def why_chosen(context: EventContext) -> RuleExplanation:
    """Explain that a value is chosen. A second, different value is a safety violation."""
    link = context.fields["instance"]
    proposal_id = context.fields["proposal_id"]
    acceptors = context.fields["acceptors"]
    proposal = format_proposal(proposal_id)
    paragraph = (
        f"{join_names(acceptors)} have {proposal} on their disks now: {len(acceptors)} of "
        f"{context.voter_count} servers. "
    )
    conflicting = [
        choice
        for choice in context.cluster.choices_by_link.get(link, ())
        if choice.value != context.fields["value"]
    ]
    if conflicting:
        earlier_choice = conflicting[0]
        return "chosen", (
            f"{paragraph}But {describe_value(earlier_choice.value)} was chosen for link {link} "
            f"before, under {format_proposal(earlier_choice.proposal_id)} by "
            f"{join_names(earlier_choice.acceptors)}: two values are chosen, and that must never "
            "happen."
        )
    if not context.quorums.have_accepted(acceptors):
        return "chosen", (
            f"{paragraph}The servers count that as a quorum, but a quorum is "
            f"{context.format_accept_quorum()}: {describe_value(context.fields['value'])} passes "
            f"for chosen, and another value may still be. {RULE_BROKEN_MARKER}"
        )
    guarantee = "No other value can be chosen for it any more"
    if context.cluster.bug is not None:  # A bug was injected on purpose.
        guarantee = "If all rules were kept, no other value could be chosen for it any more"
    return "chosen", (
        f"{paragraph}That is a quorum ({context.format_accept_quorum()}), so "
        f"{describe_value(context.fields['value'])} is chosen for link {link}: "
        f"{_describe_choice_time(context)}, whether anybody knows it or not. {guarantee}: every "
        "later round asks a quorum, which includes one of these servers, and that one reports what "
        "it accepted."
    )


def _describe_choice_time(context: EventContext) -> str:
    # With real servers, the votes may be older than their first mention in a trace.
    if context.cluster.has_complete_trace:
        return "at this instant"
    return "at this instant at the latest"


def why_resolved(context: EventContext) -> RuleExplanation:
    """Explain how a learner came to know a link."""
    link = context.fields["instance"]
    proposal = format_proposal(context.fields["proposal_id"])
    acceptors = context.fields["acceptors"]
    link_value = describe_value(context.fields["link"])
    chosen = context.cluster.choices_by_link.get(link, [])
    if chosen and all(choice.value != context.fields["link"] for choice in chosen):
        return "resolved-by-being-told", (
            f"{context.server_name} believes that link {link} decided {link_value}. But the chosen "
            f"value is {describe_value(chosen[0].value)}, under "
            f"{format_proposal(chosen[0].proposal_id)}. {RULE_BROKEN_MARKER}"
        )
    if not acceptors:
        return "resolved-by-being-told", (
            f"{context.server_name} has accepted {proposal} itself and hears now that {proposal} "
            f"decided link {link}. A number stands for one value, so the link is what "
            f"{context.server_name} accepted: {link_value}. It need not count votes, and nobody "
            "had to resend the value."
        )
    if not context.quorums.have_accepted(acceptors):
        return "resolved-by-counting", (
            f"{context.server_name} considers {link_value} chosen, because {join_names(acceptors)} "
            f"accepted {proposal}: a quorum is {context.format_accept_quorum()}. "
            f"{RULE_BROKEN_MARKER}"
        )
    return "resolved-by-counting", (
        f"{context.server_name} has the acceptances of {proposal} from {join_names(acceptors)}: "
        f"that is {pluralize(len(acceptors), 'server')} of {context.voter_count}, a quorum. So "
        f"{link_value} is chosen for link {link}; {context.server_name} applies it and moves on to "
        f"link {link + 1}.{_describe_earlier_choice(context, link)}"
    )


def _describe_earlier_choice(context: EventContext, link: int) -> str:
    chosen = context.cluster.choices_by_link.get(link)
    if not chosen:
        return ""
    conflicting = next(
        (choice for choice in chosen if choice.value != context.fields["link"]), None
    )
    if conflicting is not None:
        return (
            f" But {describe_value(conflicting.value)} is chosen for it, too: two servers may "
            "disagree now."
        )
    if not context.cluster.has_times_in_seconds:
        return " It was chosen before."
    chosen_event = context.causes.events[chosen[0].place]
    elapsed_seconds = context.event.seconds - chosen_event.seconds
    if elapsed_seconds > 0:
        return f" It was chosen {format_duration(elapsed_seconds)} earlier."
    return ""


def why_learned(context: EventContext) -> RuleExplanation:
    """Explain a link learned from another server."""
    link = context.fields["instance"]
    sender = format_name(context.fields["told_by"])
    return "learned", (
        f"{sender} has learned link {link} and tells {context.server_name}, which had not. What "
        f"one server has learned is decided, so {context.server_name} applies "
        f"{describe_value(context.fields['link'])} without counting votes itself."
    )


def why_caught_up(context: EventContext) -> RuleExplanation:
    """Explain a jump to a later link."""
    link = context.fields["instance"]
    old_link = context.server.link
    skipped = "" if old_link is None else f" from link {old_link}"
    return "caught-up", (
        f"{context.server_name} jumps{skipped} to link {link}: it missed the earlier ones. All of "
        f"them are decided, and their result is {brief_state(context.fields['value'])}; what "
        f"{context.server_name} promised or accepted in them no longer matters."
    )


# ----------------------------------------------------------------------------------------- clients


def why_called(context: EventContext) -> RuleExplanation:
    """Explain what becomes of a client's request."""
    request = str(context.fields["request"])
    command = describe_call(context.fields)
    effect_kinds = context.causes.effect_kinds(context.event_index)
    sent_types = context.sent_message_types
    queue_note = f"{context.server_name} queues it until it is in a link of the chain. "
    if "forwarded" in effect_kinds:
        next_step = "It must not propose now, so it forwards the request to the leader"
    elif "answered" in effect_kinds:
        queue_note = ""
        next_step = f"{context.server_name} can answer at once"
    elif "Prepare" in sent_types:
        next_step = "Nothing else is in flight here, so it begins a round for it"
    elif "Accept" in sent_types:
        is_master = context.cluster.master_in(context.server.link or 0) == context.event.server
        reason = "It is the master, so it" if is_master else "It"
        next_step = f"{reason} asks for acceptance at once"
    else:
        next_step = "It waits until this server may propose it"
    retry_note = ""
    if request in context.server.pending_requests:
        retry_note = " This is a retry with the same id."
    return "request", (
        f"{format_name(context.fields['client'])} asks {context.server_name} for {command}, under "
        f"the id {request_name(request)}.{retry_note} {queue_note}{next_step}."
    )


def why_answered(context: EventContext) -> RuleExplanation:
    """Explain an answer that a server has for its client."""
    outcome = context.fields["outcome"]
    request = request_name(context.fields["request"])
    match outcome["type"]:
        case "Chosen":
            return "answer", (
                f"Link {outcome['link']} holds request {request}, or the read is as of that link. "
                f"{context.server_name} has applied it, so it answers its client. "
                f"{_describe_finality(context)}"
            )
        case "Refused":
            return "refused-request", (
                f"{context.server_name} has not proposed request {request} and will not: "
                f"{safe_text(outcome['reason'])}."
            )
        case _:
            return "unknown", (
                f"{context.server_name} cannot know whether request {request} is, or will be, in "
                f"the chain: {safe_text(outcome['reason'])}. Yes or no would be a guess."
            )


def _explain_success(context: EventContext, client: str, request: str) -> str:
    link = context.fields["link"]
    cluster = context.cluster
    paragraph = f"{client} is told that request {request} is done"
    if cluster.has_complete_trace and link > 0 and not cluster.is_decided(link):
        return (
            f"{paragraph}, in link {link}. But no quorum has accepted that link yet. "
            f"{RULE_BROKEN_MARKER}"
        )
    request_id = str(context.fields["request"])
    acknowledged_link = cluster.acknowledged_link_at_call.get(request_id, 0)
    is_older = cluster.has_complete_trace and link < acknowledged_link
    if is_older and not _link_contains_request(cluster, link, request_id):
        return (
            f"{paragraph}, as of link {link}. But a client had already seen link "
            f"{acknowledged_link} before {client} asked: this answer is out of date. "
            f"{RULE_BROKEN_MARKER}"
        )
    return f"{paragraph}: link {link} is decided and applied. {_describe_finality(context)}"


def _describe_finality(context: EventContext) -> str:
    if context.cluster.bug is None:
        return "No crash and no later round can undo it."
    return "If all rules were kept, no crash and no later round could undo it."


def _link_contains_request(cluster: ClusterState, link: int, request: str) -> bool:
    """Return whether *link* contains *request*, in which case the answer is not stale."""
    return any(
        request in request_ids_in(choice.value) for choice in cluster.choices_by_link.get(link, ())
    )


def why_returned(context: EventContext) -> RuleExplanation:
    """Explain the reply that a client receives."""
    client = format_name(context.fields["client"])
    request = request_name(context.fields["request"])
    match context.fields["status"]:
        case "ok":
            return "answer", _explain_success(context, client, request)
        case "refused":
            return "refused-request", (
                f"{client} is told that {context.server_name} has not proposed request {request}: "
                f"{safe_text(context.fields['reason'])}. It may ask again, here or elsewhere."
            )
        case _:
            return "unknown", (
                f"{client} does not learn the outcome of request {request}: "
                f"{safe_text(context.fields['reason'])}. It may be chosen already or be chosen "
                "later; unknown is not the same as failed."
            )
