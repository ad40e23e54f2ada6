"""The proposer's rules, and why a round began, went on or was given up."""

from dataclasses import replace

from multipaxos.chain.settings import Settings
from multipaxos.instruments.invariants.names import (
    ONE_VALUE_PER_NUMBER,
    PROGRESS,
    QUORUMS_INTERSECT,
    VALUE_IS_SAFE,
)
from multipaxos.instruments.lab.explain.ballots import rank
from multipaxos.instruments.lab.explain.bug_rules import BROKEN
from multipaxos.instruments.lab.explain.choice import (
    BOUND,
    FREE,
    NUMBER_ONE,
    choice_in_words,
    choice_of,
)
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.instruments.lab.explain.topics.saving import unsaved_promise
from multipaxos.trace.words.values import (
    NOTHING,
    acceptance,
    counted,
    duration,
    joined,
    name,
    number,
    value,
    who_has,
)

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


def why_prepare_sent(now: EventContext) -> Why:
    """Explain a Prepare: its number, or that it is a retransmission."""
    if now.past.was_sent(now.fields):
        return _repeated(now)
    server, link = now.server, now.fields["instance"]
    proposal_id = now.fields["message"]["proposal_id"]
    n = number(proposal_id)
    lower = (other.proposal_id for other in now.past.ballots.below(link, proposal_id))
    seen = next((other for other in lower if rank(other) <= rank(server.highest)), NOTHING)
    above = (
        f"The highest number it has seen in this link is {number(seen)}; {n} is above that"
        if seen != NOTHING
        else f"It has seen no number in this link{_lowest(now)}, so it begins with {n}"
    )
    again = f" It has lost {counted(server.lost, 'round')} here before." if server.lost else ""
    return "prepare", (
        f"{now.who} begins a round for link {link}. {above}. The number bears its name, so "
        f"nobody else can issue {n}.{again} It asks every server to promise it, and to report what "
        f"it has accepted, because a value may be chosen already.{unsaved_promise(now)}"
    )


def _lowest(now: EventContext) -> str:
    return ", and number 1 belongs to the master" if now.past.has_masters else ""


def _repeated(now: EventContext) -> Why:
    message = now.fields["message"]
    kind, n = message["type"], number(message["proposal_id"])
    why = "No quorum has answered it yet"
    if now.cause is not None and now.cause.kind == "delivered":
        why = f"{name(now.fields['receiver'])} has shown that it missed something"
    return "retransmission", (
        f"{now.who} already sent {kind} {n} to {name(now.fields['receiver'])}. {why}: the request "
        "or the answer may be lost. It asks again, with the same number and the same value, so a "
        "server that already answered repeats its answer and is counted once."
    )


def why_accept_sent(now: EventContext) -> Why:
    """Explain an Accept: the choice of value, or that it is a retransmission."""
    link, message = now.fields["instance"], now.fields["message"]
    ballot = now.past.ballots.of(link, message["proposal_id"])
    if ballot.asked is not None and ballot.value != message["value"]:
        return "prepare", (
            f"{now.who} asks for {value(message['value'])} under {number(message['proposal_id'])}, "
            f"and has asked for {value(ballot.value)} under it before: one number stands for two "
            f"values. {BROKEN}"
        )
    if now.past.was_sent(now.fields):
        return _repeated(now)
    if ballot.asked is None:
        ballot = replace(ballot, value=message["value"])
    rule = _CHOICES.get(choice_of(now.past, ballot), "bound-choice")
    return rule, choice_in_words(now.past, ballot) + _own_vote(now) + unsaved_promise(now)


def _own_vote(now: EventContext) -> str:
    """Return what is special about the proposer's own vote: that it comes later."""
    saved_before, saved_after = now.siblings("saved")
    if saved_after and not saved_before:
        return (
            f" The request leaves while {now.who} still saves its own vote (group commit): it says "
            "what it wants, not what it has accepted, and its number can stand for nothing else."
        )
    return ""


_CHOICES = {FREE: "free-choice", BOUND: "bound-choice", NUMBER_ONE: "number-one"}


# ------------------------------------------------------------------------------ what comes back


def why_promise_arrived(now: EventContext) -> Why | None:
    """Explain what a promise means to the proposer."""
    message, link, server = now.fields["message"], now.fields["instance"], now.server
    acceptor, n = name(message["acceptor"]), number(message["proposal_id"])
    ballot = now.past.ballots.of(link, message["proposal_id"])
    late = _is_late(now, link)
    if late:
        return "count-promise", f"The promise of {n} comes too late. {late}"
    if server.round not in (None, message["proposal_id"]):
        return "count-promise", (
            f"The promise of {n} is about a round that {now.who} has given up: it drives "
            f"{number(server.round)} now, and counts promises of that one only."
        )
    if message["acceptor"] in ballot.promised:
        return "count-promise", (
            f"{acceptor} has promised {n} before, and that has been counted. {now.who} counts "
            "servers, not messages: a promise that comes twice is one promise."
        )
    if ballot.asked is not None:
        return "count-promise", (
            f"{now.who} had its quorum of promises for {n} without {acceptor}, and has asked for "
            "acceptance already: this promise changes nothing."
        )
    promised = {*ballot.promised, message["acceptor"]}
    reports = acceptance(message["accepted_id"], message["accepted_value"])
    enough = (
        f"that is a quorum, so {now.who} may ask for acceptance"
        if now.quorums.have_promised(promised)
        else f"a quorum is {now.promising_quorum()}, so {now.who} waits for more"
    )
    return "count-promise", (
        f"{acceptor} promises {n} and reports that it has accepted {reports}. {who_has(promised)} "
        f"promised {n}: {enough}."
    )


def _is_late(now: EventContext, link: int) -> str:
    at = now.server.link
    if at is None or link >= at:
        return ""
    return (
        f"{now.who} knows what link {link} decided and is at link {at}: messages about link {link} "
        "no longer matter."
    )


def why_accepted_arrived(now: EventContext) -> Why:
    """Explain what an acceptance means to the learner."""
    message, link = now.fields["message"], now.fields["instance"]
    acceptor, n = name(message["acceptor"]), number(message["proposal_id"])
    late = _is_late(now, link)
    if late:
        return "count-acceptance", f"The acceptance of {n} by {acceptor} comes too late. {late}"
    known = now.server.count(link, message["proposal_id"])
    if message["acceptor"] in known:
        return "count-acceptance", (
            f"{now.who} already knows that {acceptor} has accepted {n}. It counts servers, not "
            "messages: a duplicate counts once."
        )
    accepted = {*known, message["acceptor"]}
    enough = (
        f"That is a quorum: {n} is chosen for link {link}, and {now.who} knows it now."
        if now.quorums.have_accepted(accepted)
        else (
            f"A quorum is {now.accepting_quorum()}: {now.who} cannot know yet whether {n} is "
            "chosen."
        )
    )
    return (
        "count-acceptance",
        f"As far as {now.who} knows, {who_has(accepted)} accepted {n}. {enough}",
    )


def why_nack_arrived(now: EventContext) -> Why:
    """Explain what a refusal means to the proposer that it reaches."""
    message, link = now.fields["message"], now.fields["instance"]
    acceptor, n = name(message["acceptor"]), number(message["proposal_id"])
    promised = number(message["promised_id"])
    late = _is_late(now, link)
    if late or now.server.round not in (None, message["proposal_id"]):
        driven = late or f"{now.who} drives {number(now.server.round)} now."
        return "nack", (
            f"{acceptor} refuses {n}, because it has promised {promised}. That round is over. "
            f"{driven}"
        )
    ballot = now.past.ballots.of(link, message["proposal_id"])
    refused = {*ballot.refused, message["acceptor"]}
    left = now.voters - len(refused)
    quorums = now.quorums
    needed = quorums.promise_size if ballot.asked is None else quorums.accept_size
    if left >= needed:
        so = f"{counted(left, 'server')} may still grant it, a quorum: the round goes on"
    else:
        so = f"only {left} could still grant it, which is no quorum: the round is lost"
    return "nack", (
        f"{acceptor} refuses {n}, because it has promised {promised}. Of {now.voters} servers "
        f"{len(refused)} {'has' if len(refused) == 1 else 'have'} refused; {so}. The next round of "
        f"{now.who} will be above {promised}."
    )


# ----------------------------------------------------------------------------------- lost rounds


def why_round_lost(now: EventContext) -> Why:
    """Explain why a round is given up."""
    link, proposal_id = now.fields["instance"], now.fields["proposal_id"]
    n, promised = number(proposal_id), number(now.fields["promised_id"])
    ballot = now.past.ballots.of(link, proposal_id)
    by = f"{joined(sorted(ballot.refused))} refused {n}" if ballot.refused else f"{n} was refused"
    accepted = sorted(ballot.accepted)
    left = (
        f" {joined(accepted)} accepted it; that is no quorum, and a later proposer that hears of "
        "it adopts its value."
        if accepted and not now.quorums.have_accepted(accepted)
        else ""
    )
    return "round-lost", (
        f"{by}, having promised up to {promised}. The rest are not a quorum of {now.voters}, so "
        f"{n} cannot succeed in link {link}.{left} {now.who} will begin another round above "
        f"{promised}, after a wait."
    )


def why_backoff_set(now: EventContext) -> Why:
    """Explain a wait after a lost round, with the window that it was drawn from."""
    server, losses = now.server, max(1, now.server.lost)
    after = now.fields["after"]
    window = _window(now, losses)
    drawn = f"one of {duration(window)}" if after <= window else "one that begins small"
    return "backoff", (
        f"{now.who} has lost {counted(losses, 'round')} in link {server.link}. Its next one begins "
        f"in {duration(after)}: drawn at random from a window, {drawn}, which doubles with each "
        "loss. Duelling proposers draw different waits, and the larger the window, the likelier it "
        "is that one of them has the time to finish."
    )


def _window(now: EventContext, losses: int) -> float:
    usual = Settings()
    first = now.past.settings.get("backoff_seconds_min", usual.backoff_seconds_min)
    longest = now.past.settings.get("backoff_seconds_max", usual.backoff_seconds_max)
    doubled = min(losses - 1, DOUBLINGS_MAX)
    return float(min(first * 2**doubled, longest))


def why_takeover(now: EventContext) -> Why:
    """Explain why a server finishes what another began."""
    accepted = now.fields["accepted_id"]
    vote = now.server.vote(now.fields["instance"])
    what = acceptance(accepted, vote.value) if vote.accepted == accepted else number(accepted)
    return "takeover", (
        f"{now.who} has accepted {what} in link {now.fields['instance']} and heard nothing about "
        "it for a while. It may be chosen, and its proposer may be down. A round of its own finds "
        "out: if it is chosen, the promises will report it."
    )


DOUBLINGS_MAX = 64
"""Enough doublings to reach the longest backoff window from any start."""
