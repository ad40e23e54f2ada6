"""
Space-time diagrams of a trace: a column for each server, time downwards, messages as arrows.

``stage`` converts trace events to a ``Scene``, the content of a diagram, which the renderers draw.
A scene is a sequence of *steps*. A step is an arrow (a message), a note (an event at one server) or
a banner (a line across all servers), and its ``words`` are its label.

Reading order: matching (pairs each send with its ``Fate``, such as delivery or loss), index, steps,
scene_builder, selection (filters and shortens a scene); then the renderers: layout and text;
mermaid; svg. ``trace_merge`` loads trace files.
"""

from typing import TYPE_CHECKING

from multipaxos.instruments.diagram.matching import Fate, Transmission, match_messages
from multipaxos.instruments.diagram.mermaid import draw_mermaid, mermaid
from multipaxos.instruments.diagram.scene_builder import stage
from multipaxos.instruments.diagram.selection import collapse, select
from multipaxos.instruments.diagram.steps import Scene
from multipaxos.instruments.diagram.svg import draw_svg, svg
from multipaxos.instruments.diagram.trace_merge import read_traces

if TYPE_CHECKING:
    from multipaxos.instruments.diagram.text import draw_text, legend, text_diagram

__all__ = [
    "Fate",
    "Scene",
    "Transmission",
    "collapse",
    "draw_mermaid",
    "draw_svg",
    "draw_text",
    "legend",
    "match_messages",
    "mermaid",
    "read_traces",
    "select",
    "stage",
    "svg",
    "text_diagram",
]


def __getattr__(name: str) -> object:
    """Import the text diagram on first use: it needs rich, and no other renderer does."""
    if name not in ("draw_text", "legend", "text_diagram"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from multipaxos.instruments.diagram import text  # noqa: PLC0415

    return getattr(text, name)
