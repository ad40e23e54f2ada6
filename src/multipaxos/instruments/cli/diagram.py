"""``multipaxos diagram``: draws a trace as a space-time diagram."""

import math
from pathlib import Path

import click

from multipaxos.cli.framework.entry_point import BadInputError, report_write_errors
from multipaxos.cli.framework.parameters import (
    file_option,
    float_type,
    number_option,
    refuse_overwriting,
)
from multipaxos.instruments import diagram as drawing
from multipaxos.instruments.cli.options import reject_duplicate_traces, traces_argument
from multipaxos.instruments.cli.printer import Printer
from multipaxos.instruments.diagram.text import draw_with_legend
from multipaxos.trace import TraceError

WIDTH_MIN = 60
WIDTH_MAX = 400
LINK_MAX = 999_999_999

time_in_seconds = float_type(
    "a number of seconds, 0 or more", lambda seconds: 0 <= seconds < math.inf
)


@click.command()
@traces_argument(metavar="TRACE...", required=True)
@click.option("--from", "since", metavar="S", type=time_in_seconds, help="Start at S seconds.")
@click.option("--until", metavar="S", type=time_in_seconds, help="End at S seconds.")
@number_option("--link", within=(0, LINK_MAX), help="Show only link N.")
@click.option("--all", "is_whole", is_flag=True, help="Draw routine messages and repetitions, too.")
@number_option(
    "--width",
    within=(WIDTH_MIN, WIDTH_MAX),
    help="The width in columns. Default: the terminal's, or 80 in a pipe.",
)
@file_option(
    "--mermaid", "mermaid_path", help="Write the diagram to FILE as a Mermaid sequence diagram."
)
@file_option(
    "--svg", "svg_path", help="Write the diagram to FILE as SVG, for light and dark themes."
)
def diagram(
    paths: tuple[Path, ...],
    since: float | None,
    until: float | None,
    link: int | None,
    is_whole: bool,
    width: int | None,
    mermaid_path: Path | None,
    svg_path: Path | None,
) -> None:
    """
    Draw the space-time diagram of TRACE, from a server, a simulation or an exploration.

    Time flows downward, and each server has a column. Traces of several servers on one machine make
    one diagram. Repetitions are summed up in one line.
    """
    if since is not None and until is not None and until < since:
        raise BadInputError("The diagram would end before it starts: check --from and --until.")
    reject_duplicate_traces(paths)
    refuse_overwriting({"--mermaid": mermaid_path, "--svg": svg_path}, paths)
    try:
        events = drawing.read_traces(paths)
    except TraceError as error:
        raise BadInputError(f"Cannot draw this: {error}.") from error
    except OSError as error:
        raise BadInputError(f"{error.filename} cannot be read: {error.strerror}.") from error
    # `stage` converts trace events to a scene, the content of a diagram.
    full_scene = drawing.stage(events)
    scene = drawing.select(full_scene, since=since, until=until, link=link)
    if not scene.steps:
        raise BadInputError(
            "There is nothing to draw: no event of the trace matches --from, --until and --link."
        )
    if not is_whole:
        scene = drawing.collapse(scene)
    for path, draw in ((mermaid_path, drawing.draw_mermaid), (svg_path, drawing.draw_svg)):
        if path is not None:
            with report_write_errors(path):
                path.write_text(draw(scene), encoding="utf-8")
            click.echo(f"wrote {path}")
    if mermaid_path is None and svg_path is None:
        printer = Printer()
        width = min(width or printer.diagram_width, WIDTH_MAX)
        printer.console.print(draw_with_legend(scene, width=width))
