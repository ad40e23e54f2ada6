"""Follows a request that was never served, from its arrival to the step at which it stopped."""

from itertools import count, pairwise
from operator import attrgetter

from multipaxos.instruments.attack.protocol import Message
from multipaxos.instruments.attack.steps import Action
from multipaxos.instruments.course.hints.replies import (
    carries,
    explain_wrong_reply,
    has_readable_entries,
)
from multipaxos.instruments.course.hints.safety import explain_broken_rule
from multipaxos.instruments.course.hints.transcript import (
    ANSWERS,
    Sent,
    Step,
    Transcript,
    cause,
    contains,
    names,
    quote,
    seen,
    show,
)
from multipaxos.trace.descriptions.values import pluralize

ROUND_SECONDS_MAX = 0.1
"""Without faults, a round ends within this time. The end of the run may cut a later one short."""

RETRY_SECONDS_MAX = 3.0
"""A proposer that begins no round for this long has stopped retrying."""

DUEL_ROUNDS = 10
"""How many of a proposer's last rounds show whether it duels, and whether it waits at random."""

_ballot = attrgetter("ballot")
_index = attrgetter("index")


def explain_stall(run: Transcript, request: Message | None) -> str | None:
    """Return a hint on why *request* was not served. Without one, the run had too many steps."""
    end = run.steps[-1].at
    if request is None:
        prepares = run.sent("prepare")
        return _Stall(run, prepares[-1].sender, end).follow_round() if prepares else None
    has_null = any(report.message.body["value"] is None for report in run.reports())
    if has_null and run.setup.workload == "consensus" and (hint := explain_broken_rule(run)):
        return hint  # Null is no decision, so the request still waits.
    stall = _Stall(run, request.dest, max(end, run.fault_free_at + run.setup.patience_seconds))
    wrong_reply = explain_wrong_reply(run, only=request)
    return (
        wrong_reply
        or stall.explain_saved_decision()
        or stall.follow_round()
        or stall.follow_request(request)
    )


class _Stall:
    """A server that is stuck when the run ends, at the time *end*."""

    def __init__(self, run: Transcript, node: str, end: float) -> None:
        self.run = run
        self.node = node
        self.end = end
        self.log = run.log()
        self.restarts = max(step.restarts for step in run.steps if step.node == node)
        self.steps = [s for s in run.steps if (s.node, s.restarts) == (node, self.restarts)]
        """Its steps since its last start."""
        self.received = [step.received for step in self.steps if step.received]
        reports = [sent for sent in run.reports() if sent.sender == node]
        if run.setup.workload == "consensus":  # A report from before a crash does not count there.
            reports = [sent for sent in reports if sent.step.restarts == self.restarts]
        self.reported = {sent.message.body["slot"]: sent.message.body["value"] for sent in reports}
        self.first_unreported = next(slot for slot in count(1) if slot not in self.reported)

    def explain_saved_decision(self) -> str | None:
        """Explain that the server saved a decision before a crash, and never reported it since."""
        run = self.run
        slot = self.first_unreported
        if run.setup.workload == "lin-kv" or slot not in self.log:
            return None
        for step in run.steps[: self.steps[0].index]:
            is_news = step.received is not None and step.received.kind not in ANSWERS
            # The server may save the value, or only a flag which says that it is done.
            saves_decision = any(
                saved is True or contains(saved, self.log[slot]) for saved in step.saved_values
            )
            if not (step.node == self.node and is_news and saves_decision):
                continue
            if run.tells(run.received(self.node, step), slot):
                return cause(
                    f"{self.node} saved the decision of slot {slot} and crashed, and has not "
                    "reported that slot since its restart. If you save a decision, report it "
                    "again in on_start."
                )
        return None

    def _rounds_of(self, node: str) -> list[Sent]:
        """Return one ``prepare`` for each round that *node* began."""
        return [*{sent.step: sent for sent in self.run.sent("prepare", by=node)}.values()]

    # -- the server's last round -------------------------------------------------------------------

    def follow_round(self) -> str | None:
        """Explain where the server's last round stopped; None if it learned the round's slots."""
        settled = [
            prepare
            for prepare in self._rounds_of(self.node)
            if prepare.step.restarts == self.restarts
            and prepare.step.at < self.end - ROUND_SECONDS_MAX
        ]
        return self._follow(settled[-1]) if settled else None

    def _follow(self, prepare: Sent) -> str | None:
        accepts = [
            sent
            for sent in self.run.sent("accept", by=prepare.sender)
            if sent.ballot == prepare.ballot and sent.step.index >= prepare.step.index
        ]
        slots = {accept.slot for accept in accepts} or {prepare.slot}
        slot = next((s for s in sorted(slots) if not self.run.tells(self.received, s)), None)
        if slot is None:
            return None
        if accepts:
            return self._follow_phase([sent for sent in accepts if sent.slot == slot], prepare)
        prepares = [sent for sent in prepare.step.outputs if sent.kind == "prepare"]
        return self._follow_phase(prepares, prepare)

    def _follow_phase(self, requests: list[Sent], prepare: Sent) -> str | None:
        run = self.run
        request = requests[0]
        kind = ANSWERS[request.kind]
        listener = request.sender if kind == "promise" else self.node
        answers = [a for r in requests for s in r.arrivals for a in s.outputs if a.kind == kind]
        addressed = [answer for answer in answers if answer.message.dest == listener]
        arrived = [answer for answer in addressed if answer.arrivals]
        if len({answer.sender for answer in arrived}) >= run.majority:
            return self._explain_missing_accept(prepare, arrived) if kind == "promise" else None
        got = f"{listener} got {kind} for {run.name_round(request)} from {_senders(arrived)}"
        receivers = {sent.message.dest for sent in requests}
        if receivers - run.down <= {answer.sender for answer in arrived}:
            missing = receivers & run.down
            down = f", and {names(missing)} stayed down" if missing else ""
            return cause(
                f"{request.sender} sent {request} only to {names(receivers)}{down}. {got}, which "
                "is no majority. Every server must get it, including the proposer itself."
            )
        unanswered = [
            sent
            for sent in requests
            if sent.arrivals and all(answer.sender != sent.message.dest for answer in answers)
        ]
        for sent in unanswered:
            if hint := self._explain_silence(sent):
                return hint
        misdirected = [a for a in answers if all(a.sender != b.sender for b in addressed)]
        if misdirected and (hint := self._explain_misdirection(misdirected, listener)):
            return hint
        rivals = [rival for sent in unanswered for rival in self._rivals(sent)]
        rival = max(rivals, key=_ballot, default=None)
        is_lost = any(
            not s.arrivals and s.message.dest not in run.down for s in requests + addressed
        )
        facts = f"{got}. Some messages of that round were lost." if is_lost else f"{got}."
        arrivals = [step for sent in requests for step in sent.arrivals]
        last = max(arrivals, key=_index, default=request.step)
        restarted = self._explain_restarted_round(prepare, facts, before=last)
        return restarted or self._explain_retries(prepare, facts, rival)

    def _explain_missing_accept(self, prepare: Sent, promises: list[Sent]) -> str | None:
        proposer = prepare.sender
        arrivals = sorted((promise.arrivals[0] for promise in promises), key=_index)
        complete = arrivals[self.run.majority - 1]
        fact = (
            f"{proposer} had promises from {_senders(promises)} for {self.run.name_round(prepare)}"
            ", and never sent an accept for that ballot."
        )
        if hint := self._explain_restarted_round(prepare, fact, before=complete):
            return hint
        higher = [
            sent
            for sent in self.run.received(proposer, complete)
            if sent.kind in ANSWERS and sent.slot == prepare.slot and sent.ballot > prepare.ballot
        ]
        if higher:  # It may give up a round that is outbid.
            return self._explain_retries(prepare, fact, max(higher, key=_ballot))
        needed = f"{self.run.majority} of {self.run.setup.nodes}"
        return cause(
            f"{fact} A proposer must send accept once {needed} servers have promised. If you "
            "compare ballots in Python, remember that a tuple arrives as a list."
        )

    def _explain_restarted_round(self, prepare: Sent, fact: str, before: Step) -> str | None:
        """Explain that the proposer began another round *before* this one could end, if it did."""
        rounds = (sent.step for sent in self._rounds_of(prepare.sender))
        begun = next((step for step in rounds if step.index > prepare.step.index), None)
        if begun is None or begun.index > before.index:
            return None
        interrupted = f"{fact} It began another round after {begun.at - prepare.step.at:.2g} s"
        if begun.action is Action.TIMER:
            return cause(f"{interrupted}, on a timer. Wait longer than a round takes.")
        trigger = begun.received or (begun.request and quote(begun.request))
        return seen(f"{interrupted}, when it got {trigger}." if trigger else f"{interrupted}.")

    def _rivals(self, request: Sent) -> list[Sent]:
        """Return the requests for higher ballots that the receiver of *request* knew of."""
        step = request.arrivals[0]
        own = [s for s in self.run.sent(*ANSWERS, by=step.node) if s.step.index < step.index]
        known = self.run.received(step.node, step) + own
        return [sent for sent in known if sent.kind in ANSWERS and sent.ballot > request.ballot]

    def _explain_silence(self, request: Sent) -> str | None:
        """Explain that an acceptor did not agree to *request*, unless it may have been right."""
        step = request.arrivals[0]
        is_repeated = request.kind == "prepare" and any(
            sent.kind == "prepare"
            and sent.ballot == request.ballot
            and sent.step is not request.step
            for sent in self.run.received(step.node, step)
        )
        # Before the faults stopped, a crash may have cut the answer off.
        may_have_crashed = step.node in self.run.down or any(
            later.node == step.node and later.restarts > step.restarts for later in self.run.steps
        )
        if self._rivals(request) or is_repeated or may_have_crashed:
            return None
        if others := [sent for sent in step.outputs if sent.message.dest == request.sender]:
            return seen(
                f"{step.node} answered {request.sender}'s {request} with {others[0]}, and not with "
                f"{ANSWERS[request.kind]}. It had seen no higher ballot."
            )
        return cause(
            f"{step.node} ignored {request.sender}'s {request}, although it had seen no higher "
            f"ballot. An acceptor must answer {ANSWERS[request.kind]} unless its promise is higher."
        )

    def _explain_misdirection(self, answers: list[Sent], listener: str) -> str | None:
        answer = answers[0]
        request = answer.step.received
        is_to_proposer = request is not None and answer.message.dest == request.sender
        if is_to_proposer and self.run.setup.loses_messages:
            return None  # The listener can learn the decision in a round of its own.
        receivers = (sent.message.dest for sent in answers if sent.sender == answer.sender)
        return cause(
            f"{answer.sender} sent {answer} only to {names(receivers)}. {listener} needs that "
            "answer, and never got it."
        )

    def _explain_retries(self, prepare: Sent, facts: str, rival: Sent | None) -> str | None:
        """Explain why no later round made up for one that was outbid by *rival*, or was lost."""
        proposer = prepare.sender
        rounds = [p for p in self._rounds_of(proposer) if p.step.restarts == prepare.step.restarts]
        if rival:
            facts += f" {rival.sender} had sent the higher {self.run.name_round(rival)}."
        if prepare.step.at < self.end - RETRY_SECONDS_MAX:
            if self.run.setup.loses_messages:
                return cause(f"{facts} {self._describe_timers(prepare.step)}")
            # Without losses nobody has to retry, because the highest ballot wins.
            highest = max(self.run.sent("prepare"), key=_ballot)
            return self._follow(highest) if highest.ballot > prepare.ballot else seen(facts)
        recent = rounds[-DUEL_ROUNDS:]
        if len(recent) > 1 and all(
            (p.slot, p.ballot) == (prepare.slot, prepare.ballot) for p in recent
        ):
            return cause(
                f"{facts} {proposer} sent prepare with the same ballot again and again. Each "
                "round needs a ballot above any that the server has used or promised."
            )
        waits = {round(b.step.at - a.step.at, 4) for a, b in pairwise(recent)}
        is_duel = rival and rival.step.at > recent[0].step.at and len(recent) == DUEL_ROUNDS
        if is_duel and len(waits) == 1:
            return cause(
                f"{facts} The servers keep outbidding each other, and {proposer} always retries "
                f"after {min(waits):g} s. Wait a random time."
            )
        return seen(f"{facts} {proposer} began {pluralize(len(rounds), 'round')} in all.")

    def _describe_timers(self, since: Step) -> str:
        steps = [step for step in self.run.steps[since.index :] if step.node == since.node]
        if any(step.action is Action.TIMER for step in steps[1:]):
            return f"A timer of {since.node} fired after that, but it never began another round."
        for sent in (sent for step in steps for sent in step.outputs if sent.kind == "set_timer"):
            seconds = sent.message.body.get("seconds")
            if isinstance(seconds, int | float) and sent.step.at + seconds > self.end:
                return f"{since.node} set a timer for {seconds:.3g} s, which is too long to wait."
        return (
            f"No timer of {since.node} fired after that, and it never began another round. Keep a "
            "timer set for as long as a client waits."
        )

    # -- from the log to the reply -----------------------------------------------------------------

    def follow_request(self, request: Message) -> str | None:
        """Explain what the server failed to do for *request*, if none of its rounds is stuck."""
        run = self.run
        is_store = run.setup.workload == "lin-kv"
        if is_store and not has_readable_entries(run):
            return None
        reported = self.reported
        first = 1 if is_store else self.first_unreported
        if not is_store and first in self.log and run.tells(self.received, first):
            other = next((s for s, v in reported.items() if contains(self.log[first], v)), None)
            instead = f" It reported that value for slot {other}." if other else ""
            return cause(f"{self._describe_news(first)}, and never reported that slot.{instead}")
        takes_any = run.setup.workload == "consensus"
        home = next((s for s, v in self.log.items() if takes_any or carries(v, request)), None)
        if home is None:
            return self._explain_missing_proposal(request)
        received = run.received(self.node)
        for slot in range(first, home + 1):
            if slot not in self.log or not run.tells(received, slot):
                return self._explain_unknown_slot(slot, f"{_name(request)} is in slot {home}")
        if not is_store:
            return None
        return cause(
            f"{self.node} got {_name(request)}, and a majority accepted it in slot {home}. "
            f"{self._describe_news(home)}, but never gave {request.src} a result. The server "
            "that was asked must apply the entry and reply, also to a retry."
        )

    def _describe_news(self, slot: int) -> str:
        news = self.run.tells(self.run.received(self.node), slot)
        what = f"accepted for {show(news[0].value)} in slot {slot}" if news[0].slot else news[0]
        return f"{self.node} got {what} from {_senders(news)}"

    def _explain_unknown_slot(self, slot: int, where: str) -> str:
        if slot not in self.log:
            return cause(
                f"{where}, but no value was ever decided for slot {slot}. No slot may stay empty: "
                "propose a value for it, or a no-op."
            )
        fact = (
            f"A majority accepted {show(self.log[slot])} in slot {slot}, but no message told "
            f"{self.node} that"
        )
        own = (sent for step in self.steps for sent in step.outputs if sent.kind in ANSWERS)
        if any(sent.slot == slot for sent in own):
            return seen(f"{fact}.")
        return cause(
            f"{fact}, and it never proposed in that slot. A server catches up by proposing in the "
            "first slot that it does not know."
        )

    def _explain_missing_proposal(self, request: Message) -> str:
        run = self.run
        fields = request.body.items()
        arrival = next(s for s in self.steps if s.request and fields <= s.request.body.items())
        got = f"{self.node} got {_name(request)}"
        own = [s for s in run.sent(*ANSWERS, by=self.node) if s.step.index >= arrival.index]
        if not own:
            sent = next((s for s in arrival.outputs if s.message.dest in run.setup.names), None)
            if sent is None:
                is_empty = request.body.get("value") == ""
                reminder = " The empty string is a value like any other." if is_empty else ""
                return cause(f"{got}, and never sent prepare or accept after that.{reminder}")
            return cause(
                f"{got}, and sent {sent} to {sent.message.dest}, but the request was never "
                f"decided. {self._describe_timers(arrival)}"
            )
        if own[-1].step.at > self.end - RETRY_SECONDS_MAX or own[-1].slot not in self.log:
            busy = f"{got}, which was never decided. Its last proposal was {own[-1]}."
            return self._explain_foreign_vote() or seen(busy)
        return cause(
            f"{got}. It last proposed in slot {own[-1].slot}, which went to "
            f"{show(self.log[own[-1].slot])}, and never proposed the request in a later slot. A "
            "request must stay in the queue, and be proposed in the next slot, until it is decided."
        )

    def _explain_foreign_vote(self) -> str | None:
        """Find a promise that reports a vote from an earlier slot as if it were for its own."""
        votes: dict[str, Sent] = {}
        for sent in self.run.sent("accepted", "promise"):
            vote = votes.get(sent.sender)
            if sent.kind == "accepted":
                votes[sent.sender] = max(vote or sent, sent, key=lambda vote: vote.slot)
            elif vote and vote.value and vote.slot < sent.slot and _reports_only(sent, vote):
                return cause(
                    f"{sent.sender}'s promise for slot {sent.slot} reports {show(vote.value)}, "
                    f"which it had accepted in slot {vote.slot}. Each slot needs its own state."
                )
        return None


def _reports_only(promise: Sent, vote: Sent) -> bool:
    """Return whether *promise* has the value of *vote*, and no list of votes for many slots."""
    fields = promise.message.body.values()
    nested = (
        f.values() if isinstance(f, dict) else f for f in fields if isinstance(f, list | dict)
    )
    return vote.value in fields or any(vote.value in items for items in nested)


def _name(request: Message) -> str:
    return f"{request.src}'s {quote(request)}"


def _senders(messages: list[Sent]) -> str:
    return names(sent.sender for sent in messages)
