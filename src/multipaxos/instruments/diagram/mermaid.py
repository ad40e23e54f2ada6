"""Renders a trace's space-time diagram as a Mermaid ``sequenceDiagram``."""

import re
from collections.abc import Iterable, Iterator

from multipaxos.instruments.diagram.scene_builder import stage
from multipaxos.instruments.diagram.selection import collapse
from multipaxos.instruments.diagram.steps import Arrow, ArrowTip, Banner, Note, Scene
from multipaxos.trace.events import TraceEvent

ARROWS = {
    ArrowTip.ARRIVES: "->>",
    ArrowTip.LOST: "-x",
    ArrowTip.IN_FLIGHT: "--)",
    ArrowTip.UNSEEN: "--)",
}
SAFE_CHARACTER = re.compile(r"[A-Za-z0-9 .,_\"'()/=|!?*-]")


def mermaid(events: Iterable[TraceEvent]) -> str:
    """Return *events* as the text of a Mermaid diagram."""
    scene = stage(events)
    return draw_mermaid(collapse(scene))  # Collapsing summarizes routine and repeated steps.


def draw_mermaid(scene: Scene) -> str:
    """Return *scene* as Mermaid text, with each arrow drawn at its arrival."""
    names = _participant_ids(scene)
    lines = ["sequenceDiagram"]
    for column, name in names.items():
        keyword = "actor" if column in scene.clients else "participant"
        lines.append(f"    {keyword} {name} as {_escape(column)}")
    lines += [f"    {line}" for line in _step_lines(scene, names)]
    return "\n".join(lines) + "\n"


def _participant_ids(scene: Scene) -> dict[str, str]:
    # Generate identifiers, because a real name could be a Mermaid keyword.
    clients = {client: f"client{number}" for number, client in enumerate(scene.clients, start=1)}
    servers = {uid: f"server{number}" for number, uid in enumerate(scene.servers, start=1)}
    return {**clients, **servers}


def _step_lines(scene: Scene, names: dict[str, str]) -> Iterator[str]:
    columns = list(names.values())
    full_span = ",".join(dict.fromkeys([*columns[:1], *columns[-1:]]))
    for step in scene.steps:
        match step:
            case Arrow() if step.tip is ArrowTip.CONTINUES_LATER:
                continue
            case Arrow():
                start = names[step.start]
                end = names[step.end]
                yield f"{start}{ARROWS[step.tip]}{end}: {_escape(_arrow_label(step))}"
            case Note():
                # "saved" means that the server wrote its state to disk.
                label = f"{step.words}, saved" if step.saved else step.words
                yield f"Note over {names[step.server]}: {_escape(label)}"
            case Banner():
                yield f"Note over {full_span}: {_escape(step.words)}"


def _arrow_label(arrow: Arrow) -> str:
    # "again" marks a duplicate of a message.
    label = f"again: {arrow.words}" if arrow.again else arrow.words
    if arrow.tip is ArrowTip.IN_FLIGHT:
        return f"{label} (on its way)"
    if arrow.tip is ArrowTip.UNSEEN:
        return f"{label} (not seen to arrive)"
    if arrow.saved:
        return f"{label} (saved)"
    return label


def _escape(label: str) -> str:
    """Escape the characters in *label* that are special in Mermaid or HTML."""
    return "".join(
        character if SAFE_CHARACTER.fullmatch(character) else f"#{ord(character)};"
        for character in label
    )
