"""Explain trace events in which a server starts, stops, pauses, or has a clock or disk fault."""

from collections.abc import Mapping
from typing import Any

from multipaxos.instruments.invariants.names import (
    ONE_READER,
    PROGRESS,
    PROMISE_KEPT,
    SAVED_BEFORE_SENT,
)
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.trace.descriptions.values import (
    NO_PROPOSAL,
    describe_acceptance,
    describe_call,
    format_name,
    format_proposal,
    join_with_and,
    safe_text,
)
from multipaxos.units import format_duration

_DRIVER = "multipaxos.runtime.driver:Driver"

# The UI shows the source of each rule's *function*, and highlights the line that contains *mark*.
RULES = (
    Rule(
        id="start",
        title="A server resumes from its disk, or has no memory",
        text="What a server has on its disk is all that it knows when it starts: its votes, its "
        "place in the chain, the state. Without a state file it may have forgotten votes, and "
        "must ask before it votes again.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Simple, 2.5: stable storage",
        function="multipaxos.chain.position:ChainPosition.__init__",
        mark="self.memoryless = state.is_blank",
    ),
    Rule(
        id="crash",
        title="A crash loses the memory and keeps the disk",
        text="A crash loses what was in memory: rounds, counts, timers, clients' requests. What "
        "was saved stays, and every vote that the server sent was saved first.",
        invariant=SAVED_BEFORE_SENT,
        paper="Paxos Made Simple, 2.1: agents may fail by stopping and may restart",
        function=f"{_DRIVER}._perform_effects",
        mark="self._save(outbox, outbox.save)",
    ),
    Rule(
        id="halt",
        title="A server that cannot keep the rules stops",
        text="A server that cannot save, or finds that it must not go on, stops for good and says "
        "why. Silence is safe: a quorum of the others can go on without it.",
        invariant=SAVED_BEFORE_SENT,
        function=f"{_DRIVER}.halt",
        mark="self.stop(reason)",
    ),
    Rule(
        id="wiped",
        title="A lost disk is more than a crash",
        text="With its disk a server loses its promises and acceptances. If it voted again as if "
        "it had none, two values could be chosen. So the chain's members are lives, not servers: "
        "the next life votes only where none of its votes can be forgotten.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Live, 5.1",
        function="multipaxos.machines.charter:Charter.has_voter",
        mark="member.birth == incarnation_id",
    ),
    Rule(
        id="pause",
        title="A pause is a crash that nobody notices",
        text="A process may pause at any instruction and resume without noticing. The log is safe "
        "whatever the clock says; a read is confirmed only after its value was read.",
        invariant=ONE_READER,
        paper="Paxos Made Simple, 2.1: agents operate at arbitrary speed",
        function=f"{_DRIVER}._finish_lease_reads",
        mark="self.seconds_left(lease) > 0",
    ),
    Rule(
        id="clock",
        title="Clocks may differ, and only leases use them",
        text="No vote depends on a clock. A lease does: so the master trusts it for less time than "
        "the others respect it, by as much as two clocks may differ at worst.",
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function="multipaxos.chain.settings:Settings.held_lease_seconds",
        mark="self.lease_seconds * (1 - r)",
    ),
    Rule(
        id="disk",
        title="If saving fails, nothing is sent",
        text="A state that cannot be made durable must never be revealed. The server stops before "
        "it sends any message that depends on it.",
        invariant=SAVED_BEFORE_SENT,
        function=f"{_DRIVER}._write",
        mark="self.halt(str(error))",
    ),
    Rule(
        id="network",
        title="The network may lose, delay, duplicate and reorder",
        text="Nothing in the protocol relies on a message arriving, arriving once, or arriving in "
        "order: safety needs no message, and progress needs only that some get through in the end.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 2.1",
        function="multipaxos.runtime.ports:Messenger.send",
        mark="lost",
    ),
)


def why_started(context: EventContext) -> RuleExplanation:
    """Explain the state that a server starts with."""
    last_save = context.server.last_save
    has_saved_state = context.fields["memory"]
    if not has_saved_state:
        return "start", (
            f"{context.server_name} finds no state file. That is not the same as an empty one: it "
            "may have voted and forgotten. So it votes on nothing, and asks the others first where "
            "they are."
        )
    if last_save is None:
        return "start", (
            f"{context.server_name} starts with what is on its disk: that includes every vote it "
            "ever sent, so it may vote at once."
        )
    rollback_note = ""
    if "WhereAreYou" in context.sent_message_types:  # It has asked its peers for their positions.
        rollback_note = " But the disk may be an older copy, so it asks the others about that."
    return "start", (
        f"{context.server_name} starts with what is on its disk: it is at link "
        f"{last_save['instance']}, {_describe_saved_votes(last_save)}. It honours that, so nobody "
        f"can tell the crash from a slow network.{rollback_note}"
    )


def _describe_saved_votes(last_save: Mapping[str, Any]) -> str:
    if last_save["promised"] == NO_PROPOSAL:
        return "no votes there"
    accepted = describe_acceptance(last_save["accepted"], last_save["value"])
    return f"promised {format_proposal(last_save['promised'])}, accepted {accepted}"


def why_crashed(context: EventContext) -> RuleExplanation:
    """Explain what is lost and what stays."""
    server = context.server
    last_save = context.server.last_save
    lost = []
    if server.own_proposal_id is not None:
        lost.append(f"its round {format_proposal(server.own_proposal_id)}")
    if server.pending_requests:
        oldest_request = next(iter(server.pending_requests.values()))
        lost.append(f"its clients' requests ({describe_call(oldest_request)})")
    if server.lease is not None:
        lost.append("its lease")
    if any(server.acceptances.values()):
        lost.append("the acceptances that it had counted")
    lost_state = join_with_and(lost) if lost else "nothing that it had told anybody"
    if last_save is None:
        kept_state = "its disk as it was"
    else:
        kept_state = f"its disk: link {last_save['instance']}, {_describe_saved_votes(last_save)}"
    return "crash", (
        f"The process of {context.server_name} ends at once. It loses {lost_state}. It keeps "
        f"{kept_state}. Messages already delivered still count, and a quorum of the others can go "
        f"on without {context.server_name}."
    )


def why_wiped(context: EventContext) -> RuleExplanation:
    """Explain what the loss of a disk costs."""
    last_save = context.server.last_save
    if last_save is None or last_save["promised"] == NO_PROPOSAL:
        lost_votes = ""
    else:
        lost_votes = f" In link {last_save['instance']} it had {_describe_saved_votes(last_save)}."
    return "wiped", (
        f"{context.server_name} loses what it had promised and accepted.{lost_votes} If it voted "
        "again as if it had never voted, it could take that back, and two values could be chosen. "
        "So it will ask the others, and vote on no link on which it may have voted."
    )


def why_halted(context: EventContext) -> RuleExplanation:
    """Explain why a server stops permanently."""
    reason = safe_text(context.fields["reason"]).removesuffix(".")
    return "halt", (
        f"{context.server_name} stops, and says why: {reason}. It sends nothing more, which is "
        "always safe."
    )


def why_stopped(context: EventContext) -> RuleExplanation:
    """Explain a graceful shutdown."""
    return "crash", (
        f"{context.server_name} stops on request. To the protocol that is a crash like any other: "
        "what is on its disk is all that matters."
    )


def why_paused(context: EventContext) -> RuleExplanation:
    """Explain what a pause does."""
    lease = ""
    if context.server.lease is not None:
        lease = " It trusts a lease, and cannot see it end now."
    return "pause", (
        f"{context.server_name} is paused and does not know it: to the others it looks dead or "
        f"slow.{lease} Messages wait for it."
    )


def why_resumed(context: EventContext) -> RuleExplanation:
    """Explain what follows a pause."""
    lease = context.server.lease
    lease_note = ""
    if lease is not None and context.cluster.has_times_in_seconds:
        has_expired = context.event.seconds >= lease["until"]
        if has_expired:
            lease_note = (
                " Its lease ended meanwhile, and it does not know. Before it answers a read alone "
                "it must check its clock again, after reading the value."
            )
        else:
            lease_note = " Its lease still runs."
    return "pause", (
        f"{context.server_name} resumes where it stopped, as if no time had passed. What it sends "
        f"now may be long out of date: the others refuse what is below their promises.{lease_note}"
    )


def why_clock_rate(context: EventContext) -> RuleExplanation:
    """Explain why a clock's rate matters."""
    rate = context.fields["rate"]
    if rate > 1:
        speed = "too fast"
    elif rate < 1:
        speed = "too slow"
    else:
        speed = "at the true rate"
    lease_note = "" if rate <= 0 else f" A lease of 10 s on it lasts {format_duration(10 / rate)}."
    return "clock", (
        f"The clock of {context.server_name} runs {speed} from now on.{lease_note} Votes do not "
        "care. A lease stays safe as long as no clock errs by more than the cluster's settings "
        "allow."
    )


def why_disk(context: EventContext) -> RuleExplanation:
    """Explain a disk fault, or its repair."""
    fault = format_name(context.fields["fault"])
    if fault == "mended":
        return "disk", f"The disk of {context.server_name} takes writes again."
    return "disk", (
        f"The disk of {context.server_name}: {fault}. What is not durable must not be revealed: if "
        f"the next save fails, {context.server_name} stops before a message leaves."
    )


def why_other_chain_sent(context: EventContext) -> RuleExplanation:
    """Explain the answer to a message of another chain."""
    sender, receiver = context.sender_and_receiver
    return "refuse-other-chain", (
        f"{sender} got a message about another chain and says which one it keeps. If a majority "
        f"says so, {receiver} stops: it has the wrong chain."
    )
