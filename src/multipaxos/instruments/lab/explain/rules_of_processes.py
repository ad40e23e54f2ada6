"""The rules for failures: crashes, lost disks, clocks, the network."""

from multipaxos.instruments.invariants.names import (
    ONE_READER,
    PROGRESS,
    PROMISE_KEPT,
    SAVED_BEFORE_SENT,
)
from multipaxos.instruments.lab.explain.rules import Rule

_DRIVER = "multipaxos.runtime.driver:Driver"

RULES_OF_PROCESSES = (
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
        mark="self._save(outbox, started_at)",
    ),
    Rule(
        id="halt",
        title="A server that cannot keep the rules stops",
        text="A server that cannot save, or finds that it must not go on, stops for good and says "
        "why. Silence is safe: a quorum of the others can go on without it.",
        invariant=SAVED_BEFORE_SENT,
        function=f"{_DRIVER}._halt",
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
        mark="self._halt(str(error))",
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
