"""
The cluster that ``multipaxos attack`` tests: nodes, disks, timers and messages.

Nodes are the user's programs, and speak Maelstrom's protocol on standard input and output. In
lockstep, nodes use control messages to save data, set timers, and report that an event is handled
(``Done``).
"""

import re
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from multipaxos.instruments.attack.process import NodeProcess, Program
from multipaxos.instruments.attack.protocol import (
    HARNESS_NAME,
    PROTOCOL,
    Body,
    CancelTimer,
    Decided,
    Done,
    Message,
    Save,
    SetTimer,
    describe_output,
    format_json,
    parse_control_message,
)
from multipaxos.instruments.attack.services import SERVICES, Services
from multipaxos.instruments.attack.steps import Action, Event, PacketID, ScheduleStep, Setup
from multipaxos.instruments.simulation.clock import VirtualTime
from multipaxos.trace.descriptions.values import join_with_and

CLIENT_NAME = re.compile(r"c\d+")
INIT_SENDER = "c0"
DELIVERY_ACTIONS = (Action.DELIVER, Action.REPEAT, Action.REQUEST)
TIMER_MARGIN_SECONDS = 1e-6
"""Keeps rounding from making a timer early by its node's clock."""


class Checker(ABC):
    """Checks the clients' history and the nodes' decisions. Its methods may raise Violation."""

    @abstractmethod
    def admit_request(self, request: Message) -> bool:
        """Record *request*; return False if its client could not send it now."""

    @abstractmethod
    def on_reply(self, reply: Message) -> None:
        """Record a *reply* to a client."""

    @abstractmethod
    def on_decided(self, node: str, decided: Decided) -> None:
        """Record that *node* has reported a decision."""

    def on_crash(self, node: str) -> None:  # noqa: B027 - optional
        """Record that *node* has lost its volatile state. Does nothing by default."""


@dataclass(slots=True, eq=False)
class Node:
    """One server: its *process* while it is up, its *disk*, and when its *timers* are due."""

    name: str
    process: NodeProcess | None = None
    starts: int = 0
    disk: Body = field(default_factory=dict)
    timers: dict[str, float] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Packet:
    """A *message* on its way to a node, and the *step* that delivers it."""

    sender: str
    receiver: str
    message: Message
    step: ScheduleStep
    arrived: bool = False
    lost: bool = False


class Cluster(ABC):
    """
    Executes steps, such as deliveries and crashes, on the nodes, and handles their output.

    The caller chooses the steps.
    """

    is_lockstep: bool

    def __init__(
        self, program: Program, setup: Setup, checker: Checker, *, collects_logs: bool
    ) -> None:
        self.program = program
        self.setup = setup
        self.checker = checker
        self.collects_logs = collects_logs
        """Whether the nodes' logs are collected too."""
        self.time = VirtualTime()
        self.nodes = {name: Node(name) for name in setup.names}
        self.packets: dict[PacketID, Packet] = {}
        """Every packet that was sent."""
        self.steps: list[ScheduleStep] = []
        self.events: list[Event] = []
        self.inputs: list[list[Body]] = []
        """In lockstep, the lines that each process got, from an ``init`` on."""
        self.on_send: Callable[[Packet], None] = lambda _: None
        """Notifies the scheduler of each packet that it must deliver."""
        self.on_timer: Callable[[str, str, float], None] = lambda *_: None
        """Notifies the scheduler of each timer that it must fire."""
        self.after_event: Callable[[str, Sequence[Message]], None] = lambda *_: None
        self.choose_crash_point: Callable[[str, Sequence[Message]], int | None] = lambda *_: None
        """Returns after how many of an event's outputs the node crashes; None for no crash."""
        self._sent: Counter[tuple[str, str, str, int]] = Counter()
        self._services = Services()  # Maelstrom's built-in services, such as lin-kv.
        self._highest_step_number = 0

    @abstractmethod
    def start(self) -> None:
        """Start all nodes."""

    @abstractmethod
    def advance(self, limit: float) -> bool:
        """Advance the time a little, and run the calls that are due; return False at *limit*."""

    @abstractmethod
    def _send_to_process(self, node: Node, message: Message) -> None:
        """Hand *message* to the process of *node*."""

    @abstractmethod
    def _stop(self, node: Node) -> None:
        """Release the process of *node*, if it has one."""

    def close(self) -> None:
        """Release all processes."""
        for node in self.nodes.values():
            self._stop(node)

    def record_fault(self, event: Event) -> None:  # noqa: B027 - optional
        """Record a partition or a pause. Does nothing in lockstep: a replay needs only steps."""

    @property
    def running_nodes(self) -> list[str]:
        """The names of the nodes that run."""
        return [node.name for node in self.nodes.values() if node.process is not None]

    def take_step(self, step: ScheduleStep) -> bool:
        """Execute *step* or its closest match; return False if impossible. Raises Violation."""
        node = self.nodes.get(step.node)
        if node is None:
            return False
        if step.action is Action.LOSE:
            return self._lose(step)
        if node.process is None:
            return False
        if step.action is Action.CRASH:
            self._record(step)
            self._crash(node)
            return True
        return step.action in DELIVERY_ACTIONS and self._deliver(node, step)

    def _crash(self, node: Node) -> None:
        self._stop(node)
        node.timers.clear()
        self.checker.on_crash(node.name)

    def _deliver(self, node: Node, step: ScheduleStep) -> bool:
        if step.action is Action.REQUEST:
            message = Message(step.sender, node.name, step.body or {})
            if not self.checker.admit_request(message):
                return False
        else:
            packet = self._find_packet(step)
            if packet is None:
                return False
            action = Action.REPEAT if packet.arrived else Action.DELIVER
            # The match may be another packet. Keep the step's crash point (cut), number and time.
            step = replace(packet.step, action=action, cut=step.cut, number=step.number, at=step.at)
            packet.arrived = True
            message = packet.message
        self._record(step, message)
        self._send_to_process(node, message)
        return True

    def _find_packet(self, step: ScheduleStep) -> Packet | None:
        """
        Return the message that *step* delivers.

        If minimizing a failed run removed the step that sent it, return the newest of its kind.
        """
        exact = self.packets.get(step.packet_id)
        if exact is not None and exact.lost:
            return None
        may_repeat = step.action is Action.REPEAT
        if exact is not None and (may_repeat or not exact.arrived):
            return exact
        route = step.packet_id[:3]  # Sender, receiver and message kind.
        for packet_id, packet in reversed(self.packets.items()):
            if packet_id[:3] == route and not packet.lost and (may_repeat or not packet.arrived):
                return packet
        return None

    def _lose(self, step: ScheduleStep) -> bool:
        packet = self.packets.get(step.packet_id)
        if packet is None or packet.arrived or packet.lost:
            return False
        packet.lost = True
        self._record(step, packet.message)
        return True

    def _record(self, step: ScheduleStep, message: Message | None = None) -> None:
        self.time.now = max(self.time.now, step.at)
        step = replace(step, number=step.number or self._highest_step_number + 1, at=self.time.now)
        self._highest_step_number = max(self._highest_step_number, step.number)
        self.steps.append(step)
        self.events.append(Event("step", step.at, step.node, step, message))

    # -- what nodes print --------------------------------------------------------------------------

    def _collect_log(self, node: Node) -> None:
        if self.collects_logs and node.process is not None:
            lines = node.process.read_new_log_lines()
            self.events += [Event("log", self.time.now, node.name, text=line) for line in lines]

    def _handle_output(self, node: Node, message: Message) -> None:
        if message.dest in self.nodes:
            self._send_packet(node.name, message)
            return
        assert node.process is not None
        self.events.append(Event("output", self.time.now, node.name, message=message))
        try:
            self._route(node, message)
        except ValueError as error:
            description = f"{describe_output(message)}: {error}"
            raise node.process.violation(PROTOCOL, description) from error

    def _route(self, node: Node, message: Message) -> None:
        if message.dest == HARNESS_NAME:
            self._handle_control_message(node, message)
        elif CLIENT_NAME.fullmatch(message.dest):
            self.checker.on_reply(message)
        elif message.dest in SERVICES and self.setup.services:
            reply = Message(message.dest, node.name, self._services.call(message))
            self._send_packet(message.dest, reply)
        else:
            servers = join_with_and([*self.nodes])
            raise ValueError(f"there is no such server or client; the servers are {servers}")

    def _handle_control_message(self, node: Node, message: Message) -> None:
        match parse_control_message(message):
            case Decided() as decided:
                self.checker.on_decided(node.name, decided)
            case Save() | SetTimer() | CancelTimer() | Done() if not self.is_lockstep:
                raise ValueError('this needs "lockstep": true in init_ok')
            case Save(key, value):
                node.disk[key] = value
            case SetTimer(name, seconds):
                due = self.time.now + seconds + TIMER_MARGIN_SECONDS
                node.timers[name] = due
                self.on_timer(node.name, name, due)
            case CancelTimer(name):
                node.timers.pop(name, None)

    def _send_packet(self, sender: str, message: Message) -> None:
        sent_in = self.steps[-1].number if self.steps else 0
        route = (sender, message.dest, message.kind, sent_in)
        step = ScheduleStep(
            Action.DELIVER, message.dest, message.kind, sender, sent_in, self._sent[route]
        )
        self._sent[route] += 1
        packet = Packet(sender, message.dest, message, step)
        self.packets[step.packet_id] = packet
        self.events.append(Event("output", self.time.now, sender, step, message))
        self.on_send(packet)


def init_line(name: str, names: Sequence[str]) -> Body:
    """Return the line that tells a node its *name*, and the *names* of all nodes."""
    body = {"type": "init", "msg_id": 1, "node_id": name, "node_ids": names}
    return {"src": INIT_SENDER, "dest": name, "body": body}


def initialize(process: NodeProcess, line: Body, services: Services | None) -> list[Message]:
    """
    Send the ``init`` *line*, and return what the node prints up to its answer. Raises Violation.

    It may call the *services* meanwhile, as in Maelstrom.
    """
    process.name = line["dest"]
    process.write(line, awaited="start")
    printed = []
    while (message := process.read()).dest != INIT_SENDER:
        if services is not None and message.dest in SERVICES:
            reply = Message(message.dest, process.name, services.call(message))
            # is_new=False keeps the timeout of init running.
            process.write(reply, awaited="start", is_new=False)
        else:
            printed.append(message)
    if message.kind != "init_ok":
        raise process.violation(
            PROTOCOL, f"answered init with {format_json(message.body)}, not with init_ok"
        )
    if not isinstance(message.body.get("lockstep", False), bool | None):
        description = (
            f"answered init with {format_json(message.body)}, but lockstep must be true or false"
        )
        raise process.violation(PROTOCOL, description)
    process.awaited = None
    return [*printed, message]
