"""Nodes in lockstep: one event at a time, in virtual time, with a disk that survives crashes."""

from contextlib import suppress

from msgspec.structs import replace
from typing_extensions import override

from multipaxos.instruments.attack.cluster import Checker, Cluster, Node, await_init, send_init
from multipaxos.instruments.attack.process import MIB, Process, Program
from multipaxos.instruments.attack.protocol import (
    ATTACK,
    PROTOCOL,
    Decided,
    Message,
    notice_in,
    shown,
)
from multipaxos.instruments.attack.steps import Action, Event, ScheduleStep, Setup
from multipaxos.instruments.simulation.random_source import RandomSource

CLOCK_OFFSET_SECONDS_MAX = 100
REUSED_LOG_BYTES_MAX = 8 * MIB


def opts_in(program: Program) -> bool:
    """Tell whether *program* asks for lockstep. Raises Violation or CannotStartError."""
    process = program.start()
    process.name = "n1"
    try:
        send_init(process, Setup(workload="consensus").names)
        return await_init(process, []).get("lockstep") is True
    finally:
        program.end(process)


class LockstepCluster(Cluster):
    """
    Waits for each node to finish its event, so that a run repeats.

    A process that says it is reusable is not killed in a crash: a new ``init`` wipes its memory,
    which is far quicker. State: which processes are reusable, and the offset of each node's clock.
    """

    is_lockstep = True

    def __init__(self, program: Program, setup: Setup, checker: Checker, *, watched: bool) -> None:
        super().__init__(program, setup, checker, watched=watched)
        self._source = RandomSource(setup.seed).of("nodes")
        self._reusable: set[Process] = set()
        self._offsets = {
            name: self._source.choice(name, range(CLOCK_OFFSET_SECONDS_MAX)) for name in self.nodes
        }

    @override
    def start(self) -> None:
        for node in self.nodes.values():
            self._boot(node)

    @override
    def close(self) -> None:
        for node in self.nodes.values():
            self._stop(node)

    @override
    def advance(self, limit: float) -> bool:
        if self.time.step(limit):
            return True
        self.time.now = limit
        return False

    @override
    def take(self, step: ScheduleStep) -> bool:
        node = self.nodes.get(step.node)
        if node is None:
            return False
        if step.action is Action.CRASH and node.process is not None:
            self._record(step)
            self._crash(node)
        elif step.action is Action.RESTART and node.process is None:
            self._record(step)
            self._boot(node)
        elif step.action is Action.TIMER and step.name in node.timers:
            self._record(replace(step, at=max(step.at, node.timers.pop(step.name))))
            self._feed(node, Message(ATTACK, node.name, {"type": "timer", "name": step.name}))
        else:
            return super().take(step)
        return True

    def _boot(self, node: Node) -> None:
        process = self.program.idle.pop() if self.program.idle else self.program.start()
        process.reuse()
        self._init(node, process)
        early: list[Message] = []
        answer = await_init(process, early)
        if answer.get("lockstep") is not True:
            raise process.fault(PROTOCOL, 'did not answer init with "lockstep": true')
        if early:
            raise process.fault(PROTOCOL, f"printed {shown(early[0])} outside an event")
        if answer.get("reusable") is True:
            self._reusable.add(process)
        seed = self._source.choice(f"{node.name}/{node.starts}", range(2**31))
        start = {"type": "start", "seed": seed, "disk": node.disk}
        self._feed(node, Message(ATTACK, node.name, start))

    @override
    def _feed(self, node: Node, message: Message) -> None:
        outputs = self._exchange(node, message)
        cut = None
        if self.steps:  # The first start of a node is no step, so nothing can interrupt it.
            step = self.steps[-1]
            cut = self.choose_cut(node.name, outputs) if step.cut is None else step.cut
            if cut != step.cut:
                self.steps[-1] = replace(step, cut=cut)
        for output in outputs[:cut]:
            self._carry_out(node, output)
        if cut is not None:
            self._interrupt(node, outputs[cut:])
        self.after_event(node.name, outputs[:cut] if self.steps else ())

    def _exchange(self, node: Node, message: Message) -> list[Message]:
        """Hand over *message*, and return what the node prints until it is done."""
        process = node.process
        assert process is not None
        now = self.time.now + self._offsets[node.name]
        line = {"src": message.src, "dest": message.dest, "body": message.body, "now": now}
        process.write(line, awaited=f"finish the event {shown(message.kind)}")
        outputs = []
        while (output := process.read()).dest != ATTACK or output.kind != "done":
            outputs.append(output)
        process.awaited = None
        self._collect_log(node)
        return outputs

    def _interrupt(self, node: Node, unsent: list[Message]) -> None:
        self.events.append(Event("cut", self.time.now, node.name, message=next(iter(unsent), None)))
        for message in unsent:
            with suppress(ValueError):
                if message.dest == ATTACK and isinstance(notice := notice_in(message), Decided):
                    self.checker.decided(node.name, notice, too_late=True)
        self._crash(node)

    def _crash(self, node: Node) -> None:
        self._stop(node)
        node.timers.clear()
        self.checker.crashed(node.name)

    def _stop(self, node: Node) -> None:
        process, node.process = node.process, None
        if process is None:
            return
        is_between_events = process in self._reusable and process.awaited is None
        if is_between_events and process.log_bytes < REUSED_LOG_BYTES_MAX:
            self.program.idle.append(process)
        else:
            self.program.end(process)
