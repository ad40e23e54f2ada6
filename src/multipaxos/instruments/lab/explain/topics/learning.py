"""The rules of learning: how a link is chosen, how servers learn it, and what clients are told."""

from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    APPLIED_ONCE,
    LINEARIZABLE,
    PROGRESS,
    RESOLVED_MEANS_CHOSEN,
)
from multipaxos.instruments.lab.explain.bug_rules import BROKEN
from multipaxos.instruments.lab.explain.choice import requests_in
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.state import ClusterState
from multipaxos.trace.words.values import (
    call,
    counted,
    joined,
    name,
    number,
    request_name,
    state,
    text,
    value,
)

_BASE = "multipaxos.chain.replicated_value:BaseReplicatedValue"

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


def why_chosen(now: EventContext) -> Why:
    """Explain the instant of choice; a second one that differs is a violation."""
    link, proposal_id = now.fields["instance"], now.fields["proposal_id"]
    acceptors, n = now.fields["acceptors"], number(proposal_id)
    said = (
        f"{joined(acceptors)} have {n} on their disks now: {len(acceptors)} of "
        f"{now.voters} servers. "
    )
    others = [c for c in now.past.chosen.get(link, ()) if c.value != now.fields["value"]]
    if others:
        before = others[0]
        return "chosen", (
            f"{said}But {value(before.value)} was chosen for link {link} before, under "
            f"{number(before.proposal_id)} by {joined(before.acceptors)}: two values are chosen, "
            "and that must never happen."
        )
    if not now.quorums.have_accepted(acceptors):
        return "chosen", (
            f"{said}The servers count that as a quorum, but a quorum is {now.accepting_quorum()}: "
            f"{value(now.fields['value'])} passes for chosen, and another value may still be. "
            f"{BROKEN}"
        )
    other = "No other value can be chosen for it any more"
    if now.past.bug is not None:
        other = "If all rules were kept, no other value could be chosen for it any more"
    return "chosen", (
        f"{said}That is a quorum ({now.accepting_quorum()}), so {value(now.fields['value'])} is "
        f"chosen for link {link}: {_when(now)}, whether anybody knows it or not. {other}: every "
        "later round asks a quorum, which includes one of these servers, and that one reports what "
        "it accepted."
    )


def _when(now: EventContext) -> str:
    # With real servers, the votes may be older than their first mention in a trace.
    return "at this instant" if now.past.sees_all else "at this instant at the latest"


def why_resolved(now: EventContext) -> Why:
    """Explain how a learner came to know a link."""
    link, n = now.fields["instance"], number(now.fields["proposal_id"])
    acceptors = now.fields["acceptors"]
    what = value(now.fields["link"])
    chosen = now.past.chosen.get(link, [])
    if chosen and all(choice.value != now.fields["link"] for choice in chosen):
        return "resolved-by-being-told", (
            f"{now.who} believes that link {link} decided {what}. But the chosen value is "
            f"{value(chosen[0].value)}, under {number(chosen[0].proposal_id)}. {BROKEN}"
        )
    if not acceptors:
        return "resolved-by-being-told", (
            f"{now.who} has accepted {n} itself and hears now that {n} decided link {link}. A "
            f"number stands for one value, so the link is what {now.who} accepted: {what}. It need "
            "not count votes, and nobody had to resend the value."
        )
    if not now.quorums.have_accepted(acceptors):
        return "resolved-by-counting", (
            f"{now.who} considers {what} chosen, because {joined(acceptors)} accepted {n}: a "
            f"quorum is {now.accepting_quorum()}. {BROKEN}"
        )
    return "resolved-by-counting", (
        f"{now.who} has the acceptances of {n} from {joined(acceptors)}: that is "
        f"{counted(len(acceptors), 'server')} of {now.voters}, a quorum. So {what} is "
        f"chosen for link {link}; {now.who} applies it and moves on to link "
        f"{link + 1}.{_was_chosen(now, link)}"
    )


def _was_chosen(now: EventContext, link: int) -> str:
    chosen = now.past.chosen.get(link)
    if not chosen:
        return ""
    other = next((choice for choice in chosen if choice.value != now.fields["link"]), None)
    if other is not None:
        return f" But {value(other.value)} is chosen for it, too: two servers may disagree now."
    if not now.past.is_timed:
        return " It was chosen before."
    since = now.event.seconds - now.causes.events[chosen[0].place].seconds
    return f" It was chosen {since * 1000:.1f} ms earlier." if since > 0 else ""


def why_learned(now: EventContext) -> Why:
    """Explain a link learned from another server."""
    link, told_by = now.fields["instance"], name(now.fields["told_by"])
    return "learned", (
        f"{told_by} has learned link {link} and tells {now.who}, which had not. What one server "
        f"has learned is decided, so {now.who} applies {value(now.fields['link'])} without "
        "counting votes itself."
    )


def why_caught_up(now: EventContext) -> Why:
    """Explain a jump to a later link."""
    link, at = now.fields["instance"], now.server.link
    skipped = "" if at is None else f" from link {at}"
    return "caught-up", (
        f"{now.who} jumps{skipped} to link {link}: it missed the earlier ones. All of them are "
        f"decided, and their result is {state(now.fields['value'])}; what {now.who} promised or "
        "accepted in them no longer matters."
    )


# ----------------------------------------------------------------------------------------- clients


def why_called(now: EventContext) -> Why:
    """Explain what becomes of a client's request."""
    request, asked = str(now.fields["request"]), call(now.fields)
    kinds, sent = now.causes.kinds(now.place), now.sent
    queued = f"{now.who} queues it until it is in a link of the chain. "
    if "forwarded" in kinds:
        goes = "It must not propose now, so it forwards the request to the leader"
    elif "answered" in kinds:
        queued, goes = "", f"{now.who} can answer at once"
    elif "Prepare" in sent:
        goes = "Nothing else is in flight here, so it begins a round for it"
    elif "Accept" in sent:
        goes = "It is the master, so it asks for acceptance at once"
    else:
        goes = "It waits until this server may propose it"
    again = " This is a retry with the same id." if request in now.server.requests else ""
    return "request", (
        f"{name(now.fields['client'])} asks {now.who} for {asked}, under the id "
        f"{request_name(request)}.{again} {queued}{goes}."
    )


def why_answered(now: EventContext) -> Why:
    """Explain an answer that a server has for its client."""
    outcome, request = now.fields["outcome"], request_name(now.fields["request"])
    match outcome["type"]:
        case "Chosen":
            return "answer", (
                f"Link {outcome['link']} holds request {request}, or the read is as of that link. "
                f"{now.who} has applied it, so it can answer its client: nothing can undo it."
            )
        case "Refused":
            return "refused-request", (
                f"{now.who} has not proposed request {request} and will not: "
                f"{text(outcome['reason'])}."
            )
        case _:
            return "unknown", (
                f"{now.who} cannot know whether request {request} is, or will be, in the chain: "
                f"{text(outcome['reason'])}. Yes or no would be a guess."
            )


def _done(now: EventContext, client: str, request: str) -> str:
    link, past = now.fields["link"], now.past
    said = f"{client} is told that request {request} is done"
    if past.sees_all and link > 0 and not past.is_decided(link):
        return f"{said}, in link {link}. But no quorum has accepted that link yet. {BROKEN}"
    told = past.called.get(str(now.fields["request"]), 0)
    if past.sees_all and link < told and not _holds(past, link, str(now.fields["request"])):
        return (
            f"{said}, as of link {link}. But a client had already seen link {told} before {client} "
            f"asked: this answer is out of date. {BROKEN}"
        )
    return f"{said}: link {link} is decided and applied. No crash and no later round can undo it."


def _holds(past: ClusterState, link: int, request: str) -> bool:
    """Return whether *link* contains *request*, in which case the answer is not stale."""
    return any(request in requests_in(choice.value) for choice in past.chosen.get(link, ()))


def why_returned(now: EventContext) -> Why:
    """Explain what a client is told."""
    client, request = name(now.fields["client"]), request_name(now.fields["request"])
    match now.fields["status"]:
        case "ok":
            return "answer", _done(now, client, request)
        case "refused":
            return "refused-request", (
                f"{client} is told that {now.who} has not proposed request {request}: "
                f"{text(now.fields['reason'])}. It may ask again, here or elsewhere."
            )
        case _:
            return "unknown", (
                f"{client} does not learn the outcome of request {request}: "
                f"{text(now.fields['reason'])}. It may be chosen already or be chosen later; "
                "unknown is not the same as failed."
            )
