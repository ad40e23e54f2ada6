"""
Turns a test run of ``multipaxos attack`` into a sequence diagram, with a row for each event.

The program's messages are opaque, so their labels simply list their fields.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from multipaxos.instruments.attack.protocol import HARNESS_NAME, Body, Message, canonical_json
from multipaxos.instruments.attack.run import AttackRun
from multipaxos.instruments.attack.shrink import is_liveness_failure
from multipaxos.instruments.attack.steps import Action, Event, PacketID
from multipaxos.instruments.diagram.layout import SHARED_COLUMN_NAME
from multipaxos.instruments.diagram.steps import (
    Arrow,
    ArrowTip,
    Banner,
    BannerKind,
    DiagramStep,
    Note,
    Scene,
    ServerStatus,
)
from multipaxos.trace import printable
from multipaxos.trace.descriptions.values import truncate

LABEL_LENGTH_MAX = 160
CLIENT_COLUMNS_MAX = 6
DEPTH_MAX = 6
LOG_ROWS_MAX = 6
HIDDEN_FIELDS = ("type", "msg_id", "in_reply_to")


def build_scene(run: AttackRun) -> Scene:
    """
    Return the diagram of *run*. The *place* of each row is the number of steps taken so far.

    If the steps alone cause the failure, rows are labelled with step numbers; otherwise with times.
    """
    # In lockstep, the nodes handle one event at a time, in virtual time.
    stepwise = run.is_lockstep and run.violation is not None and not is_liveness_failure(run)
    builder = _RowBuilder(run, stepwise=stepwise)
    for event in run.events:
        builder.add(event)
    rows = builder.rows
    if run.violation is not None:
        rows.append(builder.banner(run.violation.rule, BannerKind.VIOLATION))
    ends = {end for row in rows if isinstance(row, Arrow) for end in (row.start, row.end)}
    clients = ends - {*run.setup.names}
    if len(clients) > CLIENT_COLUMNS_MAX:
        rows = [_in_shared_column(row, clients) for row in rows]
        clients = {SHARED_COLUMN_NAME}
    return Scene(
        servers=run.setup.names,
        clients=tuple(sorted(clients)),
        steps=tuple(rows),
        stepwise=stepwise,
    )


def _in_shared_column(row: DiagramStep, clients: set[str]) -> DiagramStep:
    if not (isinstance(row, Arrow) and row.by_client):
        return row
    client = row.start if row.start in clients else row.end
    start = SHARED_COLUMN_NAME if row.start in clients else row.start
    end = SHARED_COLUMN_NAME if row.end in clients else row.end
    label = f"{client}: {row.words}"
    short_label = f"{client}: {row.short}"
    return replace(row, start=start, end=end, words=label, short=short_label)


def excerpt(scene: Scene, *, since: float, rows_max: int, keeps_end: bool) -> Scene:
    """
    Return the first *rows_max* rows of *scene* from the time *since*; with *keeps_end*, the last.

    Only the last few log lines are kept, because more would crowd out the messages.
    """
    *rows, last = [row for row in scene.steps if row.seconds >= since] or scene.steps[-1:]
    logged = [id(row) for row in rows if isinstance(row, Note) and row.kind == "log"]
    hidden = {*logged[:-LOG_ROWS_MAX]}
    rows = [row for row in rows if id(row) not in hidden]
    if len(rows) > rows_max:
        edge = rows[-rows_max] if keeps_end else rows[rows_max]
        gap = Banner(
            seconds=edge.seconds,
            place=edge.place,
            lives=edge.lives,
            words=f"{len(rows) - rows_max:,} more rows, which --lab shows",  # In the browser UI.
            kind=BannerKind.SKIPPED,
        )
        rows = [gap, *rows[-rows_max:]] if keeps_end else [*rows[:rows_max], gap]
    return replace(scene, steps=(*rows, last))


def clients_view(run: AttackRun) -> AttackRun:
    """Return *run* with only the faults, and the calls on the key that its last reply is about."""
    requests = {
        _call_id(event.message): event.message
        for event in run.events
        if event.message and _is_request(event)
    }

    def key_of(event: Event) -> object:
        is_reply = event.kind == "output" and event.step is None
        request = requests.get(_call_id(event.message)) if event.message else None
        if request and (is_reply or _is_request(event)):
            return request.body.get("key")
        return None

    key = key_of(run.events[-1])

    def is_relevant(event: Event) -> bool:
        if event.message:
            return key_of(event) == key
        return event.kind != "log"

    return replace(run, events=[event for event in run.events if is_relevant(event)])


def _is_request(event: Event) -> bool:
    return event.step is not None and event.step.action is Action.REQUEST


def _call_id(message: Message) -> tuple[str, str]:
    """Return the client and the number of the call that *message* begins or ends."""
    if "in_reply_to" in message.body:
        return message.dest, canonical_json(message.body["in_reply_to"])
    return message.src, canonical_json(message.body.get("msg_id"))


def message_label(message: Message, *, names: bool = True) -> str:
    """Return *message* in a few words: ``prepare ballot=[1,n2]``."""
    fields = {name: value for name, value in message.body.items() if name not in HIDDEN_FIELDS}
    values = format_fields(fields) if names else " ".join(map(format_compact, fields.values()))
    return _printable_label(f"{message.kind} {values}".strip())


def format_fields(fields: Body) -> str:
    """Return *fields* as ``name=value``, one after the other."""
    return " ".join(f"{name}={format_compact(value)}" for name, value in fields.items())


def format_compact(value: object, depth: int = 0) -> str:
    """Return *value* like JSON, but without the quotes around plain words."""
    if isinstance(value, list | dict) and depth > DEPTH_MAX:
        return "..."
    if isinstance(value, list):
        return f"[{','.join(format_compact(item, depth + 1) for item in value)}]"
    if isinstance(value, dict):
        items = ",".join(f"{key}:{format_compact(value[key], depth + 1)}" for key in value)
        return f"{{{items}}}"
    is_word = isinstance(value, str) and value.isidentifier()
    if is_word and value not in ("null", "true", "false"):
        return str(value)
    return canonical_json(value)


def _printable_label(text: str) -> str:
    return printable(truncate(text, LABEL_LENGTH_MAX))


class _RowBuilder:
    """Turns events into *rows*, in order."""

    def __init__(self, run: AttackRun, *, stepwise: bool) -> None:
        self.rows: list[DiagramStep] = []
        self._stepwise = stepwise
        self._step_count = 0
        self._seconds = 0.0
        self._node_states = dict.fromkeys(run.setup.names, ServerStatus.UP)
        """The condition of each node, such as up or down."""
        self._disks: dict[str, Body] = defaultdict(dict)
        self._sent_in_step: dict[PacketID, int] = {}
        """The step at which each message was sent."""
        self._crashed_at: dict[str, int] = {}
        self._reported: set[tuple[str, str]] = set()
        self._replies: dict[tuple[str, str], list[int]] = {}
        """The rows of the replies to each request."""
        self._current_row: int | None = None
        """The row of the event in progress, which is marked if the node writes to its disk."""
        # Undelivered messages are relevant only to liveness failures.
        self._lost = _never_delivered(run.events) if is_liveness_failure(run) else set()

    def add(self, event: Event) -> None:
        """Add the rows for *event*."""
        self._seconds = event.at
        match event.kind:
            case "step":
                self._step_count += 1
                self._add_step(event)
                self._current_row = len(self.rows) - 1
            case "output":
                self._add_output(event)
            case "cut":  # A crash in the middle of an event.
                self._add_crash(event.node, _describe_crash(event.message))
            case "log":
                self._add_note(event.node, f"prints: {event.text}", "log")
            case "wires" | "calm":  # A change of partitions, or the end of all faults.
                self.rows.append(self.banner(event.text, BannerKind.PARTITION))
            case "pause" | "resume":
                node_state = ServerStatus.PAUSED if event.kind == "pause" else ServerStatus.UP
                self._node_states = {**self._node_states, event.node: node_state}
                self._add_note(event.node, f"{event.kind}s", f"{event.kind}d")

    def banner(self, text: str, kind: BannerKind) -> Banner:
        """Return a line across the diagram."""
        return Banner(**self._row_position(), words=_printable_label(text), kind=kind)

    def _add_step(self, event: Event) -> None:
        step = event.step
        node = event.node
        assert step is not None
        if step.action is Action.CRASH:
            self._add_crash(node, "crashes")
        elif step.action is Action.RESTART:
            self._node_states = {**self._node_states, node: ServerStatus.UP}
            disk = format_fields(self._disks[node]) or "nothing"
            self._add_note(node, f"restarts; on its disk: {disk}", "started")
        elif event.message is None:
            self._add_note(node, f"gets timer {step.name}", "timer")
        elif step.action is Action.REQUEST:
            self._add_request(event.message)
        else:
            tip = ArrowTip.LOST if step.action is Action.LOSE else ArrowTip.ARRIVES
            sent_in_step = self._sent_in_step.get(step.packet_id)
            is_repeat = step.action is Action.REPEAT
            self._add_arrow(step.sender, event.message, tip, sent_in_step, is_repeat=is_repeat)

    def _add_request(self, request: Message) -> None:
        """Draw *request*. If it is a retry, the client did not get the replies so far."""
        call = _call_id(request)
        self._add_arrow(request.src, request, ArrowTip.ARRIVES, is_repeat=call in self._replies)
        for index in self._replies.setdefault(call, []):
            row = self.rows[index]
            if isinstance(row, Arrow):
                self.rows[index] = replace(row, tip=ArrowTip.LOST)

    def _add_output(self, event: Event) -> None:
        message = event.message
        node = event.node
        assert message is not None
        if event.step is not None:
            self._sent_in_step[event.step.packet_id] = self._step_count
            if event.step.packet_id in self._lost:
                self._add_arrow(node, message, ArrowTip.LOST)
        elif message.dest != HARNESS_NAME:
            self._replies.get(_call_id(message), []).append(len(self.rows))
            self._add_arrow(node, message, ArrowTip.ARRIVES)
        else:
            self._add_control_message(node, message.body)

    def _add_control_message(self, node: str, body: Body) -> None:
        match body:
            case {"type": "save", "key": str(key), "value": value}:
                self._disks[node][key] = value
                if self._current_row is None:
                    return
                row = self.rows[self._current_row]
                if isinstance(row, Arrow | Note):
                    self.rows[self._current_row] = replace(row, saved=True)
            case {"type": "decided", "slot": slot, "value": value}:
                text = f"decides slot {format_compact(slot)}: {format_compact(value)}"
                if (node, text) not in self._reported:
                    self._reported.add((node, text))
                    self._add_note(node, text, "resolved")
            case {"type": "show", "state": dict(state)}:
                self._add_note(node, f"shows {format_fields(state)}", "state")

    def _add_crash(self, node: str, text: str) -> None:
        self._crashed_at[node] = self._step_count
        self._node_states = {**self._node_states, node: ServerStatus.DOWN}
        self._add_note(node, text, "crashed")

    def _add_arrow(
        self,
        sender: str,
        message: Message,
        tip: ArrowTip,
        sent_in_step: int | None = None,
        *,
        is_repeat: bool = False,
    ) -> None:
        is_stale = sent_in_step is not None and sent_in_step <= self._crashed_at.get(sender, -1)
        origin = ""
        if is_stale and self._stepwise:
            origin = f"from step {sent_in_step}: "
        if sender == message.dest:
            suffix = ""
            if tip is ArrowTip.LOST:
                suffix = ", lost"
            elif is_repeat:
                suffix = ", again"
            text = f"to itself{suffix}: {origin}{message_label(message)}"
            self._add_note(sender, text, "message")
            return
        is_between_nodes = sender in self._node_states and message.dest in self._node_states
        color_of_node = sender if is_between_nodes else None
        self.rows.append(
            Arrow(
                **self._row_position(),
                start=_printable_label(sender),
                end=_printable_label(message.dest),
                words=origin + message_label(message),
                short=origin + message_label(message, names=False),
                tip=tip,
                proposer=color_of_node,
                left=sent_in_step,  # When the message left its sender.
                again=is_repeat,
                by_client=not is_between_nodes,
            )
        )

    def _add_note(self, node: str, text: str, kind: str) -> None:
        # A note between two lifelines could belong to either, so it begins with its node.
        text = _printable_label(f"{node} {text}")
        self.rows.append(Note(**self._row_position(), server=node, words=text, kind=kind))

    def _row_position(self) -> dict[str, Any]:
        """Return the fields of every row: time, step count (*place*) and node states (*lives*)."""
        seconds = self._step_count if self._stepwise else self._seconds
        return {"seconds": seconds, "place": self._step_count, "lives": self._node_states}


def _never_delivered(events: Sequence[Event]) -> set[PacketID]:
    """Return the messages that were sent before the fault-free phase, and appear in no step."""
    fault_free_from = next(index for index, event in enumerate(events) if event.kind == "calm")
    sent = set(_packet_ids(events[:fault_free_from], "output"))
    return sent - set(_packet_ids(events, "step"))


def _packet_ids(events: Sequence[Event], kind: str) -> Iterator[PacketID]:
    return (event.step.packet_id for event in events if event.kind == kind and event.step)


def _describe_crash(unsent: Message | None) -> str:
    if unsent is None:
        return "crashes"
    if unsent.dest != HARNESS_NAME:
        return f"crashes before it sends {unsent.kind} to {unsent.dest}"
    if unsent.kind == "save":
        return f"crashes before it saves {format_compact(unsent.body.get('key'))}"
    return "crashes in the middle of this event"
