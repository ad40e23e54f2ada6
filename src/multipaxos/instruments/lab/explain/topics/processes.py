"""The rules for failures, and what a start, stop, pause or crash means for a server."""

from collections.abc import Mapping
from typing import Any

from multipaxos.instruments.invariants.names import (
    ONE_READER,
    PROGRESS,
    PROMISE_KEPT,
    SAVED_BEFORE_SENT,
)
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.trace.words.values import (
    NOTHING,
    acceptance,
    call,
    duration,
    name,
    number,
    phrase,
    text,
)

_DRIVER = "multipaxos.runtime.driver:Driver"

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
        function=f"{_DRIVER}._perform",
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
        function="multipaxos.machines.charter:Charter.names",
        mark="member.birth == birth",
    ),
    Rule(
        id="pause",
        title="A pause is a crash that nobody notices",
        text="A process may pause at any instruction and resume without noticing. The log is safe "
        "whatever the clock says; a lease is checked again after a value is read.",
        invariant=ONE_READER,
        paper="Paxos Made Simple, 2.1: agents operate at arbitrary speed",
        function=f"{_DRIVER}._check_reads",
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


def why_started(now: EventContext) -> Why:
    """Explain the state that a server starts with."""
    disk = now.server.disk
    if not now.fields["memory"]:
        return "start", (
            f"{now.who} finds no state file. That is not the same as an empty one: it may have "
            "voted and forgotten. So it votes on nothing, and asks the others first where they are."
        )
    if disk is None:
        return "start", (
            f"{now.who} starts with what is on its disk: that includes every vote it ever sent, so "
            "it may vote at once."
        )
    asks = "WhereAreYou" in now.sent
    doubt = " But the disk may be an older copy, so it asks the others about that." * asks
    return "start", (
        f"{now.who} starts with what is on its disk: it is at link {disk['instance']}, "
        f"{_votes(disk)}. It honours that, so nobody can tell the crash from a slow "
        f"network.{doubt}"
    )


def _votes(disk: Mapping[str, Any]) -> str:
    if disk["promised"] == NOTHING:
        return "no votes there"
    accepted = acceptance(disk["accepted"], disk["value"])
    return f"promised {number(disk['promised'])}, accepted {accepted}"


def why_crashed(now: EventContext) -> Why:
    """Explain what is lost and what stays."""
    server, disk = now.server, now.server.disk
    lost = []
    if server.round is not None:
        lost.append(f"its round {number(server.round)}")
    if server.requests:
        lost.append(f"its clients' requests ({call(next(iter(server.requests.values())))})")
    if server.lease is not None:
        lost.append("its lease")
    if any(server.counted.values()):
        lost.append("the acceptances that it had counted")
    gone = phrase(lost) if lost else "nothing that it had told anybody"
    stays = (
        "its disk as it was"
        if disk is None
        else f"its disk: link {disk['instance']}, {_votes(disk)}"
    )
    return "crash", (
        f"The process of {now.who} ends at once. It loses {gone}. It keeps {stays}. Messages "
        f"already delivered still count, and a quorum of the others can go on without {now.who}."
    )


def why_wiped(now: EventContext) -> Why:
    """Explain what the loss of a disk costs."""
    disk = now.server.disk
    had = (
        ""
        if disk is None or disk["promised"] == NOTHING
        else f" In link {disk['instance']} it had {_votes(disk)}."
    )
    return "wiped", (
        f"{now.who} loses what it had promised and accepted.{had} If it voted again as if it had "
        "never voted, it could take that back, and two values could be chosen. So it will ask the "
        "others, and vote on no link on which it may have voted."
    )


def why_halted(now: EventContext) -> Why:
    """Explain why a server stops for good."""
    return "halt", (
        f"{now.who} stops, and says why: {text(now.fields['reason'])} It sends nothing more, "
        "which is always safe."
    )


def why_stopped(now: EventContext) -> Why:
    """Explain an orderly end."""
    return "crash", (
        f"{now.who} stops on request. To the protocol that is a crash like any other: what "
        "is on its disk is all that matters."
    )


def why_paused(now: EventContext) -> Why:
    """Explain what a pause does."""
    lease = " It trusts a lease, and cannot see it end now." if now.server.lease is not None else ""
    return "pause", (
        f"{now.who} is paused and does not know it: to the others it looks dead or "
        f"slow.{lease} Messages wait for it."
    )


def why_resumed(now: EventContext) -> Why:
    """Explain what follows a pause."""
    lease = now.server.lease
    trust = ""
    if lease is not None and now.past.is_timed:
        over = now.event.seconds >= lease["until"]
        trust = (
            " Its lease ended meanwhile, and it does not know. Before it answers a read alone it "
            "must check its clock again, after reading the value."
            if over
            else " Its lease still runs."
        )
    return "pause", (
        f"{now.who} resumes where it stopped, as if no time had passed. What it sends now may be "
        f"long out of date: the others refuse what is below their promises.{trust}"
    )


def why_clock_rate(now: EventContext) -> Why:
    """Explain why a clock's rate matters."""
    rate = now.fields["rate"]
    how = "too fast" if rate > 1 else "too slow" if rate < 1 else "at the true rate"
    lengths = "" if rate <= 0 else f" A lease of 10 s on it lasts {duration(10 / rate)}."
    return "clock", (
        f"The clock of {now.who} runs {how} from now on.{lengths} Votes do not care. A lease stays "
        "safe as long as no clock errs by more than the cluster's settings allow."
    )


def why_disk(now: EventContext) -> Why:
    """Explain what a fault of the disk leads to."""
    fault = name(now.fields["fault"])
    if fault == "mended":
        return "disk", f"The disk of {now.who} takes writes again."
    return "disk", (
        f"The disk of {now.who}: {fault}. What is not durable must not be revealed: if the "
        f"next save fails, {now.who} stops before a message leaves."
    )


def why_other_chain_sent(now: EventContext) -> Why:
    """Explain the answer to a message of another chain."""
    sender, receiver = now.ends
    return "refuse-other-chain", (
        f"{sender} got a message about another chain and says which one it keeps. If a majority "
        f"says so, {receiver} stops: it has the wrong chain."
    )
