"""The acceptor's rules, and why an acceptor voted as it did."""

from multipaxos.instruments.invariants.names import (
    ACCEPTED_WITHIN_PROMISE,
    APPLIED_ONCE,
    ONE_READER,
    ONE_VALUE_PER_NUMBER,
    PROMISE_KEPT,
    SAVED_BEFORE_SENT,
)
from multipaxos.instruments.lab.explain.ballots import proposer_of, rank
from multipaxos.instruments.lab.explain.bug_rules import BROKEN
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.topics.pipelining import why_promoted
from multipaxos.trace.words.values import NOTHING, acceptance, joined, name, number, value, who_has

_ACCEPTOR = "composable_paxos.paxos:Acceptor"
_BASE = "multipaxos.chain.replicated_value:BaseReplicatedValue"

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
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function="multipaxos.strategies.lease:LeaseRespect.vote_refusal",
        mark="self.respected",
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


def why_promised(now: EventContext) -> Why:
    """Explain a promise: what was promised before, what it binds to, what it reports."""
    proposal_id, link = now.fields["proposal_id"], now.fields["instance"]
    own = proposer_of(proposal_id) == now.event.server
    asks = "As its own acceptor it asks itself first. " if own else ""
    saved_before, _ = now.siblings("saved")
    saves = "It saves the promise before the answer leaves." if saved_before else ""
    return "promise", (
        f"{asks}{_before_promise(now, link, proposal_id)} That binds it to refuse "
        f"everything below {number(proposal_id)} in link {link}. "
        f"{_report(now, link)}{saves}"
    )


def _before_promise(now: EventContext, link: int, proposal_id: str) -> str:
    before, p = now.server.vote(link).promised, number(proposal_id)
    if before is None:
        return (
            f"This trace does not show what {now.who} had promised; it cannot have been higher "
            f"than {p}: it promises."
        )
    if before == NOTHING:
        return (
            f"{now.who} had promised nothing in link {link}; any number is higher than that: it "
            f"promises {p}."
        )
    if before == proposal_id:
        return (
            f"{now.who} had promised {p} already: this is a repetition, and its first answer may "
            "have been lost. It gives the same promise again."
        )
    if rank(before) > rank(proposal_id):
        return (
            f"{now.who} had promised {number(before)}, and {p} is lower: a correct acceptor "
            f"refuses here. {BROKEN}"
        )
    return f"{now.who} had promised {number(before)}; {p} is higher: it promises."


def _report(now: EventContext, link: int) -> str:
    vote, reported = now.server.vote(link), now.fields["accepted_id"]
    if reported == NOTHING and vote.accepted not in (None, NOTHING):
        return (
            f"It had accepted {acceptance(vote.accepted, vote.value)} and does not report it. "
            f"{BROKEN} "
        )
    if reported == NOTHING:
        return "It reports that it has accepted nothing. "
    what = acceptance(reported, vote.value) if vote.accepted == reported else f"{number(reported)}"
    return f"It reports that it has accepted {what}: the proposer must take that into account. "


def why_accepted(now: EventContext) -> Why:
    """Explain an acceptance: what was promised, and how many have accepted now."""
    proposal_id, link = now.fields["proposal_id"], now.fields["instance"]
    vote = now.server.vote(link)
    if now.fields.get("was_early"):
        return why_promoted(now)
    if vote.accepted == proposal_id:
        return "accept", (
            f"{now.who} has accepted {number(proposal_id)} already. It is asked again, because the "
            "request or the answer may have been lost, and gives the same answer: a repetition "
            "changes nothing."
        )
    return "accept", (
        f"{_before_acceptance(now, link, proposal_id)} "
        f"{_overwritten(vote.accepted, vote.value)}{_count(now, link, proposal_id)}"
    )


def _before_acceptance(now: EventContext, link: int, proposal_id: str) -> str:
    promised, p = now.server.vote(link).promised, number(proposal_id)
    if promised is None or rank(promised) < rank(proposal_id):
        had = (
            "nothing higher" if promised in (None, NOTHING) else f"{number(promised)}, a lower one"
        )
        return (
            f"{now.who} has promised {had}: it accepts {p}. Accepting is promising, too: "
            "nothing lower can be accepted here any more."
        )
    if promised == proposal_id:
        return f"{now.who} has promised {p} itself and nothing higher: it accepts."
    return (
        f"{now.who} has promised {number(promised)}, which is higher than {p}: a correct acceptor "
        f"refuses here. {BROKEN}"
    )


def _overwritten(accepted: str | None, before: object) -> str:
    if accepted in (None, NOTHING):
        return ""
    return f"It had accepted {acceptance(accepted, before)}; only the newest acceptance is kept. "


def _count(now: EventContext, link: int, proposal_id: str) -> str:
    ballot = now.past.ballots.in_link(link).get(proposal_id)
    accepted = {*(() if ballot is None else ballot.accepted), now.event.server}
    if ballot is not None and ballot.value not in (None, now.fields["value"]):
        return (
            f"{number(proposal_id)} has stood for {value(ballot.value)}, and stands for "
            f"{value(now.fields['value'])} here: one number, two values. {BROKEN}"
        )
    if now.past.quorums.tells_members and now.event.server not in now.quorums.acceptors:
        return f"But it has no vote on link {link}: {_voters(now)} there. {BROKEN}"
    have = f"{who_has(accepted)} accepted it now"
    if not now.quorums.have_accepted(accepted):
        return f"{have}; a quorum is {now.accepting_quorum()}, so it is not chosen yet."
    if len(accepted) == now.quorums.accept_size:
        return (
            f"{have}. That is a quorum: {value(now.fields['value'])} is chosen for link {link}, "
            "though nobody may know it yet."
        )
    return f"{have}, more than a quorum: the link was decided before."


def _voters(now: EventContext) -> str:
    voters = sorted(now.quorums.acceptors)
    return f"{joined(voters)} {'votes' if len(voters) == 1 else 'vote'}"


# --------------------------------------------------------------------------------------- refusals


def _asked(now: EventContext) -> str:
    message = now.fields["message"]
    what = "accept" if message["type"] in ("Accept", "AcceptEarly") else "promise"
    under = f" {number(message['proposal_id'])}" if "proposal_id" in message else ""
    return f"{name(now.fields['sender'])} asks {now.who} to {what}{under}"


def why_refused_promised(now: EventContext) -> Why:
    """Explain why a promise rules out a lower number."""
    promised, asked = now.fields["promised_id"], now.fields["message"]["proposal_id"]
    since = "" if proposer_of(promised) != now.event.server else ", its own number"
    return "refuse-promised", (
        f"{_asked(now)} in link {now.fields['instance']}. {now.who} has promised "
        f"{number(promised)}{since}, and {number(promised)} > {number(asked)}. Promising "
        f"{number(promised)} means refusing everything below it, however late it comes: otherwise "
        f"{number(asked)} could still be chosen after {name(proposer_of(promised))} was told that "
        f"it was not. The answer names {number(promised)}, so that {name(proposer_of(asked))} "
        "knows what it must go above."
    )


def why_refused_lease(now: EventContext) -> Why:
    """Explain why a master's rival gets no vote."""
    foreign, until = now.server.foreign, ""
    if foreign is not None and now.past.is_timed:
        until = f", for another {max(0.0, foreign['until'] - now.event.seconds):.2f} s"
    master = name(now.fields["master"])
    return "refuse-lease", (
        f"{_asked(now)}, and the lease of {master} still runs here{until}. {now.who} votes for "
        f"nobody but {master} until it ends, and gives no answer: with its vote another master "
        f"could be elected, and decide links, while {master} still answers reads alone."
    )


def why_refused_number_one(now: EventContext) -> Why:
    """Explain why only the master may use number 1."""
    master = now.fields["master"]
    owner = "the chain names no master yet" if master is None else f"it belongs to {name(master)}"
    return "refuse-number-one", (
        f"{_asked(now)}. Number 1 of link {now.fields['instance']} is the master's alone, and "
        f"{owner}. {name(now.fields['sender'])} may believe it is master, or may not know of "
        "another yet; its requests under number 1 get no vote, so no two values can travel under "
        "that number."
    )


def why_refused_votes_from(now: EventContext) -> Why:
    """Explain why a server sits out a link."""
    first = now.fields["votes_from"]
    return "refuse-votes-from", (
        f"{_asked(now)} in link {now.fields['instance']}. {now.who} has lost its memory and may "
        f"have voted on links below {first} without knowing: a new vote there could take an old "
        f"one back. It votes from link {first} on."
    )


def why_refused_founders(now: EventContext) -> Why:
    """Explain why a server does not help to found a chain."""
    if now.past.quorums.tells_members:
        return "refuse-founders", (
            f"{_asked(now)} for the first link of a chain, and {name(now.fields['sender'])} founds "
            "it by a majority, as older versions did. That majority could forget it, so founding "
            "needs every server."
        )
    return "refuse-founders", (
        f"{_asked(now)} for the first link of a chain that {name(now.fields['sender'])} founds "
        f"without {now.who}. {now.who} votes only for founders that name its current life, "
        "so that a chain begins with the quorum that its first link names."
    )


def why_refused_no_memory(now: EventContext) -> Why:
    """Explain why a server without memory ignores a message."""
    kind = name(now.fields["message"]["type"])
    return "refuse-no-memory", (
        f"{now.who} has no memory yet, so it ignores the {kind}. It may have forgotten promises "
        "and acceptances, so it takes part in nothing until it has heard where the others are."
    )


def why_refused_no_member(now: EventContext) -> Why:
    """Explain why a server that is not a member casts no vote."""
    members = now.server.members
    who = "others" if members is None else joined(members)
    return "refuse-no-member", (
        f"{_asked(now)} in link {now.fields['instance']}. The chain names {who} there, not the "
        f"current life of {now.who}. Its vote would not count, and it may have voted before and "
        "forgotten it; so it casts none, and learns what the members decide."
    )


def why_refused_unsure(now: EventContext) -> Why:
    """Explain why a server that has just started casts no vote."""
    return "forgot", (
        f"{_asked(now)}. {now.who} has just started, and its disk may be an older copy. Until "
        "enough others have said that they know of no later vote, it casts none."
    )


def why_refused_other_chain(now: EventContext) -> Why:
    """Explain why a message of another chain is ignored."""
    return "refuse-other-chain", (
        f"The message of {name(now.fields['sender'])} is about chain {name(now.fields['chain'])}, "
        f"and {now.who} keeps another one. Links of two chains have nothing to do with each other; "
        f"{now.who} says so and ignores the message."
    )


def why_refused_no_strategy(now: EventContext) -> Why:
    """Explain why a message of a missing strategy is ignored."""
    return "refuse-no-strategy", (
        f"{name(now.fields['sender'])} runs a strategy that {now.who} lacks, so {now.who} ignores "
        "its message. To the sender, that is no different from a lost message."
    )


def why_refused_other_founding(now: EventContext) -> Why:
    """Explain why a history with another link 0 is refused."""
    return "refuse-other-founding", (
        f"What {name(now.fields['sender'])} sends is based on another link 0, that of chain "
        f"{name(now.fields['chain'])}. {now.who} knows its own chain's link 0, and accepts no "
        "history that began differently."
    )


def why_refused_too_far(now: EventContext) -> Why:
    """Explain why an implausible jump is refused."""
    return "refuse-too-far", (
        f"{name(now.fields['sender'])} offers a jump over {now.fields['links']} links. No cluster "
        f"decides that many while {now.who} is away: it must be a forgery or an accident."
    )


def why_refused_behind(now: EventContext) -> Why:
    """Explain why a closed link gets no vote."""
    asked = now.fields["asked"]
    return "refuse-behind", (
        f"{_asked(now)} in link {asked}. {now.who} knows what that link decided and is at link "
        f"{now.fields['instance']}; its votes on link {asked} are gone, and it must not vote there "
        f"again. {name(now.fields['sender'])} is behind, and {now.who} tells it what it missed."
    )


def why_refused_ahead(now: EventContext) -> Why:
    """Explain why a later link gets no vote yet."""
    asked = now.fields["asked"]
    return "refuse-ahead", (
        f"{_asked(now)} in link {asked}. {now.who} is at link {now.fields['instance']} and does "
        "not know the earlier links yet, or even who the master is there. It casts no vote now, "
        "and asks for what it missed."
    )
