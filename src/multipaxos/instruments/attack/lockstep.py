"""
Runs a user's nodes in lockstep: one event at a time, in virtual time, with a simulated disk.

Lockstep is an extension of Maelstrom's protocol that makes those tests reproducible: a node prints
a ``done`` message when it has handled an event.
"""

from bisect import bisect_left
from collections.abc import Sequence
from functools import cache

from msgspec.structs import replace
from typing_extensions import override

from multipaxos.instruments.attack.cluster import Checker, Cluster, Node, init_line, initialize
from multipaxos.instruments.attack.process import NodeProcess, Program
from multipaxos.instruments.attack.protocol import (
    HARNESS_NAME,
    PROTOCOL,
    Body,
    Message,
    Violation,
    format_json,
)
from multipaxos.instruments.attack.services import Services
from multipaxos.instruments.attack.steps import Action, Event, ScheduleStep, Setup
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.units import MIB

CLOCK_OFFSET_SECONDS_MAX = 100
REUSED_LOG_BYTES_MAX = 8 * MIB


def supports_lockstep(program: Program) -> bool:
    """Return whether *program* opts in to lockstep. Raises Violation or CannotStartError."""
    process = program.start()
    try:
        node_names = Setup(workload="lin-kv", first=0).names  # Numbered from n0.
        line = init_line("n1", node_names)
        maelstrom_services = Services()
        init_ok = initialize(process, line, maelstrom_services)[-1]
        return init_ok.body.get("lockstep") is True
    finally:
        program.end(process)


def find_output_between_events(program: Program, inputs: Sequence[Body]) -> Violation | None:
    """
    Return the first line that *program* prints between two of its *inputs*, as a violation.

    Such a line seems to belong to the next event, so it shows only when the input ends there.
    """

    @cache
    def violation_after(count: int) -> Violation | None:
        process = program.start()
        try:
            initialize(process, inputs[0], services=None)
            for line in inputs[1:count]:
                _run_event(process, line)
            stray = process.read_last()
            kind = format_json(inputs[count - 1]["body"].get("type"))
        except Violation:
            return None
        finally:
            program.end(process)
        end = "init_ok, which needs no done" if count == 1 else f"the done of the event {kind}"
        rule = "A node prints nothing between events"
        return Violation(
            PROTOCOL, f"{process.name} printed {format_json(stray)} after {end}. {rule}."
        )

    if not inputs or violation_after(len(inputs)) is None:
        return None
    shortest_prefix = bisect_left(
        range(len(inputs)), 1, lo=1, key=lambda count: bool(violation_after(count))
    )
    return violation_after(shortest_prefix)


def _run_event(process: NodeProcess, line: Body) -> list[Message]:
    """Send *line*, and return what the node prints until it is done."""
    kind = format_json(line["body"].get("type", "message"))
    process.write(line, awaited=f"finish handling {kind}")
    outputs = []
    while True:
        output = process.read()
        if output.dest == HARNESS_NAME and output.kind == "done":
            break
        outputs.append(output)
    process.awaited = None
    return outputs


class LockstepCluster(Cluster):
    """
    Waits for each node to finish its event, so that a run is reproducible.

    A process that says it is reusable is not killed in a crash: a new ``init`` wipes its memory,
    which is far quicker.
    """

    is_lockstep = True

    def __init__(
        self, program: Program, setup: Setup, checker: Checker, *, collects_logs: bool
    ) -> None:
        super().__init__(program, setup, checker, collects_logs=collects_logs)
        self._random_source = RandomSource(setup.seed).child("nodes")
        self._reusable: set[NodeProcess] = set()
        self._clock_offsets = {
            name: self._random_source.choice(name, range(CLOCK_OFFSET_SECONDS_MAX))
            for name in self.nodes
        }
        """The offset of each node's clock, in seconds."""

    @override
    def start(self) -> None:
        for node in self.nodes.values():
            self._boot(node)

    @override
    def advance(self, limit: float) -> bool:
        if self.time.step(limit):
            return True
        self.time.now = limit
        return False

    @override
    def take_step(self, step: ScheduleStep) -> bool:
        node = self.nodes.get(step.node)
        if node is None:
            return False
        if step.action is Action.RESTART and node.process is None:
            self._record(step)
            self._boot(node)
        elif step.action is Action.TIMER and step.name in node.timers:
            due = node.timers.pop(step.name)
            self._record(replace(step, at=max(step.at, due)))
            timer = Message(HARNESS_NAME, node.name, {"type": "timer", "name": step.name})
            self._send_to_process(node, timer)
        else:
            return super().take_step(step)
        return True

    def _boot(self, node: Node) -> None:
        process = self.program.idle.pop() if self.program.idle else self.program.start()
        process.reuse()
        node.process = process
        node.starts += 1
        line = init_line(node.name, self.setup.names)
        *early, answer = initialize(process, line, services=None)
        if early:
            # In a reused process, the inputs from before this init may have caused the output.
            self.inputs.append(process.inputs)
            raise process.violation(PROTOCOL, f"printed {format_json(early[0])} before init_ok")
        process.inputs = [line]
        self.inputs.append(process.inputs)
        if answer.body.get("lockstep") is not True:
            raise process.violation(PROTOCOL, 'did not answer init with "lockstep": true')
        if answer.body.get("reusable") is True:
            self._reusable.add(process)
        seed = self._random_source.choice(f"{node.name}/{node.starts}", range(2**31))
        start = {"type": "start", "seed": seed, "disk": {**node.disk}}
        self._send_to_process(node, Message(HARNESS_NAME, node.name, start))

    @override
    def _send_to_process(self, node: Node, message: Message) -> None:
        outputs = self._exchange(node, message)
        crash_point = None
        if self.steps:  # The first start of a node is not a step, so nothing can interrupt it.
            step = self.steps[-1]
            crash_point = step.cut  # The number of outputs that take effect before a crash.
            if crash_point is None:
                crash_point = self.choose_crash_point(node.name, outputs)
            if crash_point != step.cut:
                self.steps[-1] = replace(step, cut=crash_point)
        for output in outputs[:crash_point]:
            self._handle_output(node, output)
        if crash_point is not None:
            first_unsent = next(iter(outputs[crash_point:]), None)
            self.events.append(Event("cut", self.time.now, node.name, message=first_unsent))
            self._crash(node)
        step_outputs = outputs[:crash_point] if self.steps else ()
        self.after_event(node.name, step_outputs)

    def _exchange(self, node: Node, message: Message) -> list[Message]:
        process = node.process
        assert process is not None
        now = self.time.now + self._clock_offsets[node.name]
        line = {"src": message.src, "dest": message.dest, "body": message.body, "now": now}
        process.inputs.append(line)
        outputs = _run_event(process, line)
        self._collect_log(node)
        return outputs

    @override
    def _stop(self, node: Node) -> None:
        process = node.process
        node.process = None
        if process is None:
            return
        is_between_events = process in self._reusable and process.awaited is None
        if is_between_events and process.log_bytes < REUSED_LOG_BYTES_MAX:
            self.program.idle.append(process)
        else:
            self.program.end(process)
