"""
The back end of the web UI that ``multipaxos attack --lab`` opens.

An attack tests another program under injected faults. The user can step through the run, and fork
it by inserting a step. Forking needs a lockstep run, in which the harness controls time.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

import msgspec
from msgspec.structs import replace
from typing_extensions import override

from multipaxos.instruments.attack.process import CannotStartError, Program
from multipaxos.instruments.attack.protocol import HARNESS_NAME, Message
from multipaxos.instruments.attack.run import AttackRun, replay
from multipaxos.instruments.attack.run_diagram import build_scene, format_compact, message_label
from multipaxos.instruments.attack.steps import Action, Event, PacketID, ScheduleStep
from multipaxos.instruments.diagram.steps import Scene
from multipaxos.instruments.lab.service import BadRequestError, LabService, RequestBody
from multipaxos.trace.descriptions.values import truncate

CONTEXT_STEPS = 60
"""The page gets the diagram rows of this many steps before and after the current step."""

IN_FLIGHT_MAX = 40
VALUE_LENGTH_MAX = 300


class ViewRequest(msgspec.Struct):
    """What the page asks for: a *run*, a *step* in it (default: the last), and perhaps a *fork*."""

    run: int = 0
    step: int | None = None
    fork: ScheduleStep | None = None


class AttackService(LabService):
    """Serves the web page's requests about one run and its forks."""

    def __init__(self, program: Program, run: AttackRun) -> None:
        super().__init__()
        self.first_page = "attack.html"
        self._program = program
        if run.is_lockstep and run.violation is None:
            # Run it again, this time with the logs. A replay appends the fault-free phase itself.
            run = self._replay(run, run.steps[: run.fault_free_from])
        self._runs = [(run, build_scene(run))]
        """The attack's run and its forks so far, each with its diagram."""

    @override
    def call(self, name: str, body: RequestBody) -> object:
        if name != "attack":
            return super().call(name, body)
        request = msgspec.convert(body, ViewRequest)
        if not 0 <= request.run < len(self._runs):
            raise BadRequestError("There is no such run.")
        run, scene = self._runs[request.run]
        last_step = sum(event.kind == "step" for event in run.events)
        step = last_step
        if request.step is not None:
            step = min(max(request.step, 0), last_step)
        if request.fork is not None:
            self._add_fork(run, step, request.fork)
            return self.call(name, {"run": len(self._runs) - 1, "step": step + 1})
        violation = None if run.violation is None else str(run.violation)
        violation_log = [] if run.violation is None else run.violation.log
        return {
            "run": request.run,
            "step": step,
            "steps": last_step,
            "forks": run.is_lockstep,
            "violation": violation,
            "log": violation_log,
            "columns": [*scene.clients, *scene.servers],
            "rows": _diagram_rows(scene, step),
            **_state_after_steps(run, step),
        }

    def _add_fork(self, run: AttackRun, step_count: int, step: ScheduleStep) -> None:
        """Replay *run* with *step* inserted after *step_count* steps; keep the rest if possible."""
        if not run.is_lockstep:
            raise BadRequestError("A run in real time cannot be forked.")
        number = max((old_step.number for old_step in run.steps), default=0) + 1
        remaining_steps = run.steps[step_count : run.fault_free_from]
        new_step = replace(step, number=number, at=0.0)
        forked = self._replay(run, [*run.steps[:step_count], new_step, *remaining_steps])
        self._runs.append((forked, build_scene(forked)))

    def _replay(self, run: AttackRun, steps: Sequence[ScheduleStep]) -> AttackRun:
        try:
            return replay(self._program, run.setup, steps, checks_liveness=True, collects_logs=True)
        except CannotStartError as error:
            raise BadRequestError(str(error)) from error


def _diagram_rows(scene: Scene, step: int) -> list[dict[str, Any]]:
    # A row's "place" is the number of its step.
    return [
        {**asdict(row), "shape": type(row).__name__, "time": scene.time(row.seconds)}
        for row in scene.steps
        if abs(row.place - step) <= CONTEXT_STEPS
    ]


@dataclass(slots=True)
class _NodeView:
    """A node as the page shows it: its *state* as it reported it, its *disk* and its *timers*."""

    name: str
    up: bool = True
    state: dict[str, str] = field(default_factory=dict)
    disk: dict[str, str] = field(default_factory=dict)
    timers: list[str] = field(default_factory=list)

    def apply_node_request(self, body: Mapping[str, Any]) -> None:
        match body:
            case {"type": "show", "state": dict(state)}:  # The node reports variables to display.
                self.state |= {name: _format_value(value) for name, value in state.items()}
            case {"type": "save", "key": str(key), "value": value}:
                self.disk[key] = _format_value(value)
            case {"type": "set_timer", "name": str(name)} if name not in self.timers:
                self.timers.append(name)
            case {"type": "cancel_timer", "name": str(name)} if name in self.timers:
                self.timers.remove(name)

    def apply_event(self, event: Event) -> None:
        action = None
        if event.step and event.kind == "step":
            action = event.step.action
        # A "cut" is a crash in the middle of a step.
        if event.kind == "cut" or action is Action.CRASH:
            self.up = False
            self.state = {}
            self.timers = []
        elif action is Action.RESTART:
            self.up = True
        elif action is Action.TIMER and event.step:
            self.apply_node_request({"type": "cancel_timer", "name": event.step.name})
        elif event.message is not None and event.message.dest == HARNESS_NAME:
            self.apply_node_request(event.message.body)


def _state_after_steps(run: AttackRun, step_count: int) -> dict[str, Any]:
    """Return the nodes, the messages in flight and the current step after *step_count* steps."""
    nodes = {name: _NodeView(name) for name in run.setup.names}
    in_flight: dict[PacketID, tuple[ScheduleStep, Message]] = {}
    current_event: Event | None = None
    for event in run.events:
        if event.kind == "step":
            if not step_count:
                break
            step_count -= 1
            current_event = event
        if event.step is not None and event.message is not None:
            in_flight.pop(event.step.packet_id, None)
            if event.kind == "output":
                in_flight[event.step.packet_id] = (event.step, event.message)
        if event.node in nodes:
            nodes[event.node].apply_event(event)
    return {
        "nodes": [asdict(node) for node in nodes.values()],
        "current": msgspec.to_builtins(current_event),
        "inFlight": [
            {"step": msgspec.to_builtins(step), "words": message_label(message)}
            for step, message in list(in_flight.values())[-IN_FLIGHT_MAX:]
        ],
    }


def _format_value(value: object) -> str:
    return truncate(format_compact(value), VALUE_LENGTH_MAX)
