"""Explain trace events in which an acceptor promises, accepts or refuses."""

from multipaxos.instruments.invariants.names import (
    ACCEPTED_WITHIN_PROMISE,
    APPLIED_ONCE,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    PROMISE_KEPT,
    SAVED_BEFORE_SENT,
)
from multipaxos.instruments.lab.explain.ballots import parse_proposal_id, proposer_of
from multipaxos.instruments.lab.explain.bug_rules import RULE_BROKEN_MARKER
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.topics.pipelining import why_promoted
from multipaxos.trace.descriptions.values import (
    NO_PROPOSAL,
    describe_acceptance,
    describe_value,
    format_name,
    format_proposal,
    join_names,
    join_names_with_has_or_have,
)

_ACCEPTOR = "composable_paxos.paxos:Acceptor"
_BASE = "multipaxos.chain.replicated_value:BaseReplicatedValue"

# The UI shows the source of each rule's *function*, and highlights the lines that contain *mark*.
RULES = (
    Rule(
        id="promise",
        title="An acceptor promises the highest number it has seen",
        text="Asked for a number above all its promises, an acceptor promises it, reports what it "
        "accepted last, and from then on refuses everything below the number.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Simple, 2.2, P1a",
        function=f"{_ACCEPTOR}.receive_prepare",
        mark="message.proposal_id < self.state.promised_id",
    ),
    Rule(
        id="accept",
        title="An acceptor accepts unless it has promised higher",
        text="An acceptor accepts a proposal unless it has promised a higher number. To accept a "
        "number is to promise it as well.",
        invariant=ACCEPTED_WITHIN_PROMISE,
        paper="Paxos Made Simple, 2.2, P1a",
        function=f"{_ACCEPTOR}.receive_accept",
        mark="promised_id=message.proposal_id",
    ),
    Rule(
        id="refuse-promised",
        title="A promise is kept: everything lower is refused",
        text="After it has promised a number, an acceptor neither promises nor accepts anything "
        "lower, however late it comes. It says so, to spare the proposer a wait.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Simple, 2.2, P1a",
        function=f"{_ACCEPTOR}.receive_accept",
        mark="self.nack",
    ),
    Rule(
        id="refuse-lease",
        title="While another's lease runs, its rivals get no vote",
        text="For a full lease from when it learned of the master, a server votes for no other "
        "server's proposals. So no quorum makes another master while the old one still trusts its "
        "lease.",
        invariant=ONE_READER,  # At most one server serves reads under a lease.
        paper="Paxos Made Live, 5.2",
        function="multipaxos.strategies.lease:LeaseRespect.vote_refusal",
        mark="self.respects_lease",
    ),
    Rule(
        id="refuse-number-one",
        title="Number 1 of every link belongs to one master",
        text="The earlier links name at most one master, and every server on this link knows them. "
        "Only that master may use number 1, and nothing can have been accepted below it: so it "
        "may ask for acceptance at once. Anybody else's number 1 is refused.",
        invariant=ONE_VALUE_PER_NUMBER,
        paper="Paxos Made Simple, 2.2: different proposals have different numbers",
        function=f"{_BASE}.vote_refusal",
        mark="MASTERS_NUMBER",
    ),
    Rule(
        id="refuse-votes-from",
        title="No vote on a link where an earlier vote may be forgotten",
        text="A server that lost its memory may have voted on links that it cannot name. It sits "
        "out every link it may have voted on, and votes again from the next one.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Live, 5.1",
        function=f"{_BASE}.vote_refusal",
        mark="self.instance < self.votes_from",
    ),
    Rule(
        id="refuse-founders",
        title="Nobody helps to found a chain without everybody",
        text="Link 0 is decided by all servers that found the chain together. A proposer that "
        "settles for fewer, as older versions do, gets no vote: otherwise two chains could begin.",
        invariant=PROMISE_KEPT,
        function=f"{_BASE}._envelope_refusal",
        mark="Reason.FOUNDERS",
    ),
    Rule(
        id="refuse-no-memory",
        title="A server without memory takes part in nothing",
        text="A missing state is not an empty one: the server may have promised and accepted what "
        "it no longer knows. Until it has asked the others it votes on nothing.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Live, 5.1",
        function=f"{_BASE}._envelope_refusal",
        mark="self.memoryless",
    ),
    Rule(
        id="refuse-other-chain",
        title="Messages of another chain are refused",
        text="Every message names its chain, identified by its link 0. A server ignores messages "
        "from another chain, and tells the sender which one it keeps.",
        invariant=APPLIED_ONCE,
        function=f"{_BASE}._envelope_refusal",
        mark="is_same = theirs",
    ),
    Rule(
        id="refuse-no-strategy",
        title="A strategy may have messages of its own",
        text="Such a message goes to the method of its name. A server that lacks the strategy "
        "ignores it, and counts that.",
        function=f"{_BASE}.receive_of_chain",
        mark="message_method",
    ),
    Rule(
        id="strategy-timer",
        title="A strategy may have timers of its own",
        text="When such a timer fires, it calls the method of its name.",
        function=f"{_BASE}.timeout",
        mark="timer_method",
    ),
    Rule(
        id="refuse-other-founding",
        title="A chain that began differently is not adopted",
        text="A server that knows link 0 of its chain accepts no state or links based on another "
        "link 0.",
        invariant=APPLIED_ONCE,
        function="multipaxos.strategies.sync:Synchronization.receive_catch_up",
        mark="self.founding not in",
    ),
    Rule(
        id="refuse-too-far",
        title="A jump must be plausible",
        text="A catch-up that skips more links than any cluster could have decided is a forgery "
        "or an accident, and is refused.",
        function="multipaxos.strategies.sync:Synchronization.receive_catch_up",
        mark="instance_jump_max",
    ),
    Rule(
        id="refuse-behind",
        title="Nobody votes on a closed link",
        text="A server that has learned a link has moved on, and keeps no votes for the old one. "
        "It does not vote there again; a server that asks is behind, and is told what it missed.",
        invariant=APPLIED_ONCE,
        paper="Paxos Made Simple, 3",
        function=f"{_BASE}.receive_from_behind",
        mark="Reason.BEHIND",
    ),
    Rule(
        id="refuse-ahead",
        title="Links are worked on one after the other",
        text="A server that has not learned the previous link casts no vote on a later one: it may "
        "not know who its master is. It keeps the message for a while and asks for what it missed.",
        invariant=APPLIED_ONCE,
        paper="Paxos Made Simple, 3",
        function=f"{_BASE}.receive_from_ahead",
        mark="Reason.AHEAD",
    ),
    Rule(
        id="save-before-send",
        title="Save, then send",
        text="What a server says about its votes must survive a crash. So an event's new state is "
        "made durable before the messages that reveal it leave, and a server that cannot save "
        "stops.",
        invariant=SAVED_BEFORE_SENT,
        paper="Paxos Made Simple, 2.5: stable storage",
        function="multipaxos.chain.position:ChainPosition.take_save",
        mark="self.saved",
    ),
    Rule(
        id="early-send",
        title="A request to accept need not wait for its proposer's own save",
        text="An Accept says what its proposer wants, not what it has accepted. If its number "
        "can stand for no other value in a later life, it may leave while the save is still under "
        "way (group commit). Promises and acceptances never may.",
        invariant=SAVED_BEFORE_SENT,
        function="multipaxos.speed.group_commit:GroupCommit.may_overtake_save",
        mark="isinstance(message, Accept)",
    ),
)


def why_promised(context: EventContext) -> RuleExplanation:
    """Explain a promise: what was promised before, what it binds to, what it reports."""
    proposal_id = context.fields["proposal_id"]
    link = context.fields["instance"]
    is_own_proposal = proposer_of(proposal_id) == context.event.server
    self_note = "As its own acceptor it asks itself first. " if is_own_proposal else ""
    saved_before, _ = context.sibling_events("saved")  # The saves with the same trigger.
    save_note = "It saves the promise before the answer leaves." if saved_before else ""
    return "promise", (
        f"{self_note}{_explain_promise_check(context, link, proposal_id)} That binds it to refuse "
        f"everything below {format_proposal(proposal_id)} in link {link}. "
        f"{_describe_reported_acceptance(context, link)}{save_note}"
    )


def _explain_promise_check(context: EventContext, link: int, proposal_id: str) -> str:
    old_promise = context.server.vote(link).promised
    proposal = format_proposal(proposal_id)
    if old_promise is None:
        return (
            f"This trace does not show what {context.server_name} had promised; it cannot have "
            f"been higher than {proposal}: it promises."
        )
    if old_promise == NO_PROPOSAL:
        return (
            f"{context.server_name} had promised nothing in link {link}; any number is higher than "
            f"that: it promises {proposal}."
        )
    if old_promise == proposal_id:
        return (
            f"{context.server_name} had promised {proposal} already: this is a repetition, and its "
            "first answer may have been lost. It gives the same promise again."
        )
    if parse_proposal_id(old_promise) > parse_proposal_id(proposal_id):
        return (
            f"{context.server_name} had promised {format_proposal(old_promise)}, and {proposal} is "
            f"lower: a correct acceptor refuses here. {RULE_BROKEN_MARKER}"
        )
    return (
        f"{context.server_name} had promised {format_proposal(old_promise)}; {proposal} is higher: "
        "it promises."
    )


def _describe_reported_acceptance(context: EventContext, link: int) -> str:
    vote = context.server.vote(link)
    reported = context.fields["accepted_id"]
    if reported == NO_PROPOSAL and vote.accepted not in (None, NO_PROPOSAL):
        return (
            f"It had accepted {describe_acceptance(vote.accepted, vote.value)} and does not report "
            f"it. {RULE_BROKEN_MARKER} "
        )
    if reported == NO_PROPOSAL:
        return "It reports that it has accepted nothing. "
    if vote.accepted == reported:
        description = describe_acceptance(reported, vote.value)
    else:
        description = format_proposal(reported)
    return (
        f"It reports that it has accepted {description}: the proposer must take that into account. "
    )


def why_accepted(context: EventContext) -> RuleExplanation:
    """Explain an acceptance: what was promised, and how many have accepted now."""
    proposal_id = context.fields["proposal_id"]
    link = context.fields["instance"]
    vote = context.server.vote(link)
    if context.fields.get("was_early"):  # A pipelined vote (AcceptEarly) has become final.
        return why_promoted(context)
    if vote.accepted == proposal_id:
        return "accept", (
            f"{context.server_name} has accepted {format_proposal(proposal_id)} already. It is "
            "asked again, because the request or the answer may have been lost, and gives the same "
            "answer: a repetition changes nothing."
        )
    return "accept", (
        f"{_explain_accept_check(context, link, proposal_id)} "
        f"{_describe_replaced_acceptance(vote.accepted, vote.value)}"
        f"{_describe_vote_count(context, link, proposal_id)}"
    )


def _explain_accept_check(context: EventContext, link: int, proposal_id: str) -> str:
    promised = context.server.vote(link).promised
    proposal = format_proposal(proposal_id)
    if promised is None or parse_proposal_id(promised) < parse_proposal_id(proposal_id):
        if promised in (None, NO_PROPOSAL):
            old_promise = "nothing higher"
        else:
            old_promise = f"{format_proposal(promised)}, a lower one"
        return (
            f"{context.server_name} has promised {old_promise}: it accepts {proposal}. Accepting "
            "is promising, too: nothing lower can be accepted here any more."
        )
    if promised == proposal_id:
        return (
            f"{context.server_name} has promised {proposal} itself and nothing higher: it accepts."
        )
    return (
        f"{context.server_name} has promised {format_proposal(promised)}, which is higher than "
        f"{proposal}: a correct acceptor refuses here. {RULE_BROKEN_MARKER}"
    )


def _describe_replaced_acceptance(accepted: str | None, old_value: object) -> str:
    if accepted in (None, NO_PROPOSAL):
        return ""
    return (
        f"It had accepted {describe_acceptance(accepted, old_value)}; only the newest acceptance "
        "is kept. "
    )


def _describe_vote_count(context: EventContext, link: int, proposal_id: str) -> str:
    ballot = context.cluster.ballots.in_link(link).get(proposal_id)
    accepted = {context.event.server}
    if ballot is not None:
        accepted = {*ballot.accepted_by, context.event.server}
    if ballot is not None and ballot.value not in (None, context.fields["value"]):
        return (
            f"{format_proposal(proposal_id)} has stood for {describe_value(ballot.value)}, and "
            f"stands for {describe_value(context.fields['value'])} here: one number, two values. "
            f"{RULE_BROKEN_MARKER}"
        )
    if (
        context.cluster.quorums.has_membership
        and context.event.server not in context.quorums.acceptors
    ):
        return (
            f"But it has no vote on link {link}: {_describe_voters(context)} there. "
            f"{RULE_BROKEN_MARKER}"
        )
    count_clause = f"{join_names_with_has_or_have(accepted)} accepted it now"
    if not context.quorums.have_accepted(accepted):
        return (
            f"{count_clause}; a quorum is {context.format_accept_quorum()}, so it is not chosen "
            "yet."
        )
    if len(accepted) == context.quorums.accept_size:
        return (
            f"{count_clause}. That is a quorum: {describe_value(context.fields['value'])} is "
            f"chosen for link {link}, though nobody may know it yet."
        )
    return f"{count_clause}, more than a quorum: the link was decided before."


def _describe_voters(context: EventContext) -> str:
    voters = sorted(context.quorums.acceptors)
    verb = "votes" if len(voters) == 1 else "vote"
    return f"{join_names(voters)} {verb}"


# --------------------------------------------------------------------------------------- refusals


def _describe_request(context: EventContext) -> str:
    message = context.fields["message"]
    verb = "accept" if message["type"] in ("Accept", "AcceptEarly") else "promise"
    number_clause = ""
    if "proposal_id" in message:
        number_clause = f" {format_proposal(message['proposal_id'])}"
    return (
        f"{format_name(context.fields['sender'])} asks {context.server_name} to "
        f"{verb}{number_clause}"
    )


def why_refused_promised(context: EventContext) -> RuleExplanation:
    """Explain why a promise rules out a lower number."""
    promised = context.fields["promised_id"]
    requested = context.fields["message"]["proposal_id"]
    owner_clause = "" if proposer_of(promised) != context.event.server else ", its own number"
    return "refuse-promised", (
        f"{_describe_request(context)} in link {context.fields['instance']}. {context.server_name} "
        f"has promised {format_proposal(promised)}{owner_clause}, and {format_proposal(promised)} "
        f"> {format_proposal(requested)}. Promising {format_proposal(promised)} means refusing "
        f"everything below it, however late it comes: otherwise {format_proposal(requested)} could "
        f"still be chosen after {format_name(proposer_of(promised))} was told that it was not. The "
        f"answer names {format_proposal(promised)}, so that {format_name(proposer_of(requested))} "
        "knows what it must go above."
    )


def why_refused_lease(context: EventContext) -> RuleExplanation:
    """Explain why other proposers get no vote during a master's lease."""
    respected_lease = context.server.respected_lease
    remaining_clause = ""
    if respected_lease is not None and context.cluster.has_times_in_seconds:
        remaining_clause = (
            f", for another {max(0.0, respected_lease['until'] - context.event.seconds):.2f} s"
        )
    master = format_name(context.fields["master"])
    return "refuse-lease", (
        f"{_describe_request(context)}, and the lease of {master} still runs "
        f"here{remaining_clause}. {context.server_name} votes for nobody but {master} until it "
        "ends, and gives no answer: with its vote another master could be elected, and decide "
        f"links, while {master} still answers reads alone."
    )


def why_refused_number_one(context: EventContext) -> RuleExplanation:
    """Explain why only the master may use number 1."""
    master = context.fields["master"]
    if master is None:
        owner = "the chain names no master yet"
    else:
        owner = f"it belongs to {format_name(master)}"
    return "refuse-number-one", (
        f"{_describe_request(context)}. Number 1 of link {context.fields['instance']} is the "
        f"master's alone, and {owner}. {format_name(context.fields['sender'])} may believe it is "
        "master, or may not know of another yet; its requests under number 1 get no vote, so no "
        "two values can travel under that number."
    )


def why_refused_votes_from(context: EventContext) -> RuleExplanation:
    """Explain why a server that lost its disk abstains from a link."""
    first_link = context.fields["votes_from"]
    return "refuse-votes-from", (
        f"{_describe_request(context)} in link {context.fields['instance']}. {context.server_name} "
        f"has lost its memory and may have voted on links below {first_link} without knowing: a "
        f"new vote there could take an old one back. It votes from link {first_link} on."
    )


def why_refused_founders(context: EventContext) -> RuleExplanation:
    """Explain why a server refuses to bootstrap ("found") a chain."""
    if context.cluster.quorums.has_membership:
        return "refuse-founders", (
            f"{_describe_request(context)} for the first link of a chain, and "
            f"{format_name(context.fields['sender'])} founds it by a majority, as older versions "
            "did. That majority could forget it, so founding needs every server."
        )
    return "refuse-founders", (
        f"{_describe_request(context)} for the first link of a chain that "
        f"{format_name(context.fields['sender'])} founds without {context.server_name}. "
        f"{context.server_name} votes only for founders that name its current life, so that a "
        "chain begins with the quorum that its first link names."
    )


def why_refused_no_memory(context: EventContext) -> RuleExplanation:
    """Explain why a server without saved state ignores a message."""
    kind = format_name(context.fields["message"]["type"])
    return "refuse-no-memory", (
        f"{context.server_name} has no memory yet, so it ignores the {kind}. It may have forgotten "
        "promises and acceptances, so it takes part in nothing until it has heard where the others "
        "are."
    )


def why_refused_no_member(context: EventContext) -> RuleExplanation:
    """Explain why a server that is not a member casts no vote."""
    members = context.server.members
    member_names = "others" if members is None else join_names(members)
    return "refuse-no-member", (
        f"{_describe_request(context)} in link {context.fields['instance']}. The chain names "
        f"{member_names} there, not the current life of {context.server_name}. Its vote would not "
        "count, and it may have voted before and forgotten it; so it casts none, and learns what "
        "the members decide."
    )


def why_refused_unsure(context: EventContext) -> RuleExplanation:
    """Explain why a server that has just started casts no vote."""
    return "forgot", (
        f"{_describe_request(context)}. {context.server_name} has just started, and its disk may "
        "be an older copy. Until enough others have said that they know of no later vote, it casts "
        "none."
    )


def why_refused_other_chain(context: EventContext) -> RuleExplanation:
    """Explain why a message of another chain is ignored."""
    return "refuse-other-chain", (
        f"The message of {format_name(context.fields['sender'])} is about chain "
        f"{format_name(context.fields['chain'])}, and {context.server_name} keeps another one. "
        f"Links of two chains have nothing to do with each other; {context.server_name} says so "
        "and ignores the message."
    )


def why_refused_no_strategy(context: EventContext) -> RuleExplanation:
    """Explain why a server ignores the messages of a strategy (protocol mixin) that it lacks."""
    return "refuse-no-strategy", (
        f"{format_name(context.fields['sender'])} runs a strategy that {context.server_name} "
        f"lacks, so {context.server_name} ignores its message. To the sender, that is no different "
        "from a lost message."
    )


def why_refused_other_founding(context: EventContext) -> RuleExplanation:
    """Explain why a history with another link 0 is refused."""
    return "refuse-other-founding", (
        f"What {format_name(context.fields['sender'])} sends is based on another link 0, that of "
        f"chain {format_name(context.fields['chain'])}. {context.server_name} knows its own "
        "chain's link 0, and accepts no history that began differently."
    )


def why_refused_too_far(context: EventContext) -> RuleExplanation:
    """Explain why an implausible jump is refused."""
    return "refuse-too-far", (
        f"{format_name(context.fields['sender'])} offers a jump over {context.fields['links']} "
        f"links. No cluster decides that many while {context.server_name} is away: it must be a "
        "forgery or an accident."
    )


def why_refused_behind(context: EventContext) -> RuleExplanation:
    """Explain why a decided link gets no vote."""
    requested_link = context.fields["asked"]
    return "refuse-behind", (
        f"{_describe_request(context)} in link {requested_link}. {context.server_name} knows what "
        f"that link decided and is at link {context.fields['instance']}; its votes on link "
        f"{requested_link} are gone, and it must not vote there again. "
        f"{format_name(context.fields['sender'])} is behind, and {context.server_name} tells it "
        "what it missed."
    )


def why_refused_ahead(context: EventContext) -> RuleExplanation:
    """Explain why a later link gets no vote yet."""
    requested_link = context.fields["asked"]
    return "refuse-ahead", (
        f"{_describe_request(context)} in link {requested_link}. {context.server_name} is at link "
        f"{context.fields['instance']} and does not know the earlier links yet, or even who the "
        "master is there. It casts no vote now, and asks for what it missed."
    )
