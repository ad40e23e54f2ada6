"""
Finds the first message that breaks a rule on which the safety of Paxos rests.

1. A ballot stands for one value.
2. An ``accept`` needs promises from a majority.
3. Its value is that of the highest vote among these promises.
4. An acceptor votes for no ballot below its promise.
5. A server decides only what a majority has accepted under one ballot.

If all five hold, no two decisions differ. A harmless deviation, such as a promise for a low ballot,
breaks none of them, and so is not blamed.
"""

from collections import Counter
from itertools import combinations

from multipaxos.instruments.course.hints.transcript import (
    PAXOS_KINDS,
    Sent,
    Step,
    Transcript,
    cause,
    contains,
    names,
    seen,
    show,
)


def explain_broken_rule(run: Transcript) -> str | None:
    """Return a hint about the first rule that a server broke, if any."""
    # With lin-kv, a report may hold any JSON.
    reports = set() if run.setup.workload == "lin-kv" else {*run.reports()}
    for sent in run.outputs:
        body = sent.message.body
        hint = None
        if sent.kind == "accept" and sent.slot:
            hint = _second_value(run, sent) or _check_phase_1(run, sent)
        elif sent.kind == "accepted" and sent.slot:
            hint = _vote_below_promise(run, sent)
        elif sent in reports:
            hint = _check_decision(run, sent, body["slot"], body["value"])
        elif _is_announcement(run, sent):
            hint = _check_decision(run, sent, body["slot"], body[run.value_field])
        if hint:
            return hint
    return None


def _before(step: Step, messages: list[Sent]) -> list[Sent]:
    return [sent for sent in messages if sent.step.index < step.index]


def _second_value(run: Transcript, accept: Sent) -> str | None:
    first = next(
        s for s in run.sent("accept") if (s.slot, s.ballot) == (accept.slot, accept.ballot)
    )
    if first.value == accept.value:
        return None
    if first.sender != accept.sender:
        advice = "Give each server ballots that no other server uses."
    elif first.step.restarts != accept.step.restarts:
        advice = "Save the last round before you send prepare, and begin above it after a restart."
    elif any(
        prepare.step.index > first.step.index and prepare.ballot == accept.ballot
        for prepare in _before(accept.step, run.sent("prepare", by=accept.sender))
    ):
        advice = "It began two rounds with the same ballot; each round needs a higher one."
    elif accept.step.received and accept.step.received.kind == "promise":
        advice = "Choose the value once for each ballot, and ignore later promises."
    else:
        advice = "Never change the value of a ballot in a slot."
    return cause(
        f"{first.sender} sent {first}, and then {accept.sender} sent {accept}. A ballot must stand "
        f"for one value. {advice}"
    )


def _covers(run: Transcript, promise: Sent, slot: int) -> bool:
    """Return whether *promise* holds for *slot*. A leader's holds for the later slots too."""
    if promise.slot >= slot:
        return promise.slot == slot
    kinds = {s.kind for s in run.between_servers if (s.slot, s.ballot) == (slot, promise.ballot)}
    return "accept" in kinds and "prepare" not in kinds


def _check_phase_1(run: Transcript, accept: Sent) -> str | None:
    received = [s for s in run.received(accept.sender, accept.step) if s.kind == "promise"]
    valid = [s for s in received if s.ballot == accept.ballot and _covers(run, s, accept.slot)]
    promisers = {promise.sender for promise in valid}
    needed = run.majority - (run.skips_self and accept.sender not in promisers)
    if len(promisers) < needed:
        miscount = _explain_miscount(run, "promise", valid, received)
        return cause(f"{accept.sender} sent {accept} without a majority of promises. {miscount}")
    votes = {promise: _last_vote(run, promise, accept.slot) for promise in valid}
    for quorum in combinations(votes, needed):
        quorum_votes = [vote for promise in quorum if (vote := votes[promise])]
        highest = max(quorum_votes, key=lambda vote: vote.ballot, default=None)
        is_majority = len({promise.sender for promise in quorum}) == needed
        if is_majority and (highest is None or highest.value == accept.value):
            return _unproposed_value(run, accept, valid)
    reported = [(promise, vote) for promise, vote in votes.items() if vote]
    promise, vote = max(reported, key=lambda pair: pair[1].ballot)
    earlier = _before(accept.step, run.sent("accept"))
    if run.skips_self and any(s.value == accept.value and s.ballot > vote.ballot for s in earlier):
        return None  # The proposer's own vote may be the highest.
    # The proposer is not to blame if a promise gave a false ballot to the value that it took.
    sources = [pair for pair in reported if pair[1].value == accept.value]
    false_reports = (_vote_not_reported(run, *pair) for pair in [(promise, vote), *sources])
    return (
        _half_saved_vote(run, accept, valid)
        or next(filter(None, false_reports), None)
        or _vote_not_adopted(accept, promise, vote, votes)
    )


def _last_vote(run: Transcript, promise: Sent, slot: int) -> Sent | None:
    """Return the highest vote in *slot* that the sender of *promise* had cast before."""
    votes = _before(promise.step, run.sent("accepted", by=promise.sender))
    # A crash can come between saving a vote and sending it. Only the promise then shows the vote.
    received = run.received(promise.sender, promise.step)
    votes += [
        accept
        for accept in received
        if accept.kind == "accept" and accept.ballot < promise.ballot and _reports(promise, accept)
    ]
    return max((v for v in votes if v.slot == slot), key=lambda vote: vote.ballot, default=None)


def _reports(promise: Sent, vote: Sent) -> bool:
    body = promise.message.body
    return contains(body, vote.value) and contains(body, vote.ballot)


def _half_saved_vote(run: Transcript, accept: Sent, promises: list[Sent]) -> str | None:
    """Find a promise for *accept* that has the ballot of a vote, but not the value of that vote."""
    for promise in promises:
        body = promise.message.body
        for step in run.steps[: promise.step.index]:
            request = step.received
            is_half_saved = (
                step.node == promise.sender and step.is_interrupted and step.saved_values
            )
            if not (is_half_saved and request and request.kind == "accept"):
                continue
            is_earlier_round = request.slot == accept.slot and request.ballot < promise.ballot
            lacks_value = contains(body, request.ballot) and not contains(body, request.value)
            if is_earlier_round and lacks_value:
                return cause(
                    f"{step.node} crashed between two saves while it handled {request}. Its "
                    f"{promise} then reported that ballot without the value {show(request.value)}. "
                    "Save the ballot and the value together, with one call of save."
                )
    return None


def _vote_not_reported(run: Transcript, promise: Sent, vote: Sent) -> str | None:
    if _reports(promise, vote):
        return None
    acceptor = promise.sender
    voted = f"{acceptor} accepted {show(vote.value)} under {run.name_round(vote)}"
    if contains(promise.message.body, vote.value):
        return cause(
            f"{voted}, but its {promise} reports the value without that ballot. The proposer needs "
            "the ballot under which each value was accepted."
        )
    if vote.step.restarts == promise.step.restarts:
        return cause(
            f"{voted}, but its later {promise} does not report that. A promise must report the "
            "last value that was accepted in the slot, and its ballot."
        )
    advice = _advise_saving(run, promise.step, vote.value, "the vote", "accepted")
    return cause(f"{voted}, and restarted. Its next {promise} does not report that vote. {advice}")


def _advise_saving(run: Transcript, step: Step, fact: object, name: str, kind: str) -> str:
    """Advise a server that had forgotten *fact* by the time of *step*."""
    restart = next(s for s in run.steps if (s.node, s.restarts) == (step.node, step.restarts))
    if not contains(run.disk(restart), fact):
        return f"At the restart, {name} was not on its disk. Save it before you send {kind}."
    return f"The restart forgot {name}: save it before you send {kind}, and load it in on_start."


def _vote_not_adopted(
    accept: Sent, promise: Sent, vote: Sent, votes: dict[Sent, Sent | None]
) -> str:
    is_reported = any(other and other.value == accept.value for other in votes.values())
    origin = "was accepted under a lower ballot" if is_reported else "no promise reported"
    return cause(
        f"{promise.sender}'s promise told {accept.sender} that {show(vote.value)} was accepted "
        f"under ballot {show(vote.ballot)}. {accept.sender} still sent {accept}, with a value that "
        f"{origin}. A proposer must take the value with the highest ballot among the promises, "
        "and may send its own value only if they report none."
    )


def _unproposed_value(run: Transcript, accept: Sent, promises: list[Sent]) -> str | None:
    if accept.value is not None or run.setup.workload != "consensus":
        return None
    return _half_saved_vote(run, accept, promises) or cause(
        f"{accept.sender} sent {accept}, with a value that no client proposed. Send accept only "
        "with your own value, or with one that a promise has reported."
    )


def _explain_miscount(run: Transcript, kind: str, valid: list[Sent], received: list[Sent]) -> str:
    """Say which of the *received* answers were *valid*, and which others may have been counted."""
    senders = {sent.sender for sent in valid}
    counted = (
        f"It had {kind} for that ballot from {names(senders)}: only {len(senders)} of "
        f"{run.setup.nodes} servers, and it needs {run.majority}."
    )
    if len(valid) >= run.majority:
        [(twice, _)] = Counter(sent.sender for sent in valid).most_common(1)
        return (
            f"{counted} It got {twice}'s {kind} twice, and seems to count it twice. Count servers, "
            "not messages: keep a set of the senders."
        )
    others = {sent.sender: sent for sent in received if sent.sender not in senders}
    if len(senders) + len(others) >= run.majority:
        other = [*others.values()][-1]
        return (
            f"{counted} It also had {other.sender}'s {kind} for {run.name_round(other)}, but an "
            "answer for another ballot or slot must not count."
        )
    return counted


def _vote_below_promise(run: Transcript, vote: Sent) -> str | None:
    answers = _before(vote.step, run.sent("promise", "accepted", by=vote.sender))
    higher = [
        sent
        for sent in answers
        if sent.ballot > vote.ballot
        and (sent.slot == vote.slot or (sent.kind == "promise" and _covers(run, sent, vote.slot)))
    ]
    if not higher:
        return None
    # Prefer a promise that no restart has come after, and an explicit one.
    broken = max(higher, key=lambda s: (s.step.restarts, s.kind == "promise", s.ballot))
    verb = "promised" if broken.kind == "promise" else "accepted"
    first = f"{vote.sender} {verb} {run.name_round(broken)}"
    then = f"accepted the lower {run.name_round(vote)}"
    lowered = [
        sent
        for sent in answers
        if sent.kind == "promise"
        and sent.step.index > broken.step.index
        and sent.step.restarts == broken.step.restarts
        and sent.ballot <= vote.ballot
    ]
    if lowered:
        return cause(
            f"{first}, then promised the lower {run.name_round(lowered[0])}, and {then}. An "
            "acceptor must ignore a prepare or an accept below its promise."
        )
    is_vote = broken.kind == "accepted"
    if broken.step.restarts == vote.step.restarts:
        rule = "Accepting a ballot must raise" if is_vote else "Answering prepare must raise"
        return cause(
            f"{first}, and then {then}. {rule} the promise to that ballot, and an acceptor must "
            "ignore an accept below its promise."
        )
    advice = _advise_saving(run, vote.step, broken.ballot, "the promise", broken.kind)
    reminder = "Accepting a ballot also promises it. " if is_vote else ""
    return cause(f"{first}, restarted, and {then}. {reminder}{advice}")


def _is_announcement(run: Transcript, sent: Sent) -> bool:
    """Return whether *sent* passes on the decision of the slot whose votes its sender counts."""
    vote = sent.step.received
    body = sent.message.body
    return (
        vote is not None
        and vote.kind == "accepted"
        and sent.kind not in PAXOS_KINDS
        and sent.message.dest in run.setup.names
        and body.get("slot") == vote.slot
        and run.value_field in body
    )


def _check_decision(run: Transcript, sent: Sent, slot: int, value: object) -> str | None:
    log = run.log(sent.step)
    is_no_op = value is None and run.setup.workload != "consensus"
    if is_no_op or (slot in log and contains(log[slot], value)):
        return None
    claim = f"{sent.sender} sent {sent}"
    if sent.kind == "decided":
        claim = f"{sent.sender} reported {show(value)} for slot {slot}"
    other_slots = [other for other in log if contains(log[other], value)]
    if other_slots and run.setup.workload != "consensus":
        return seen(f"{claim}, but a majority had accepted that value in slot {other_slots[0]}.")
    vote = sent.step.received
    received = [s for s in run.received(sent.sender, sent.step) if s.kind == "accepted"]
    if vote and vote.kind == "accepted" and vote.slot == slot and contains(vote.value, value):
        valid = [s for s in received if (s.slot, s.ballot) == (slot, vote.ballot)]
        if run.skips_self and len({s.sender for s in valid} | {sent.sender}) >= run.majority:
            return None  # Its own vote may be invisible.
        miscount = _explain_miscount(run, "accepted", valid, received)
        return cause(f"{claim} before a majority had accepted {run.name_round(vote)}. {miscount}")
    if slot in log:
        return cause(
            f"{claim}, but a majority had accepted {show(log[slot])}. Report the value that a "
            "majority has accepted."
        )
    return cause(
        f"{claim} before a majority had accepted any value for it. Decide only when a majority "
        "has sent accepted for one ballot."
    )
