"""Formats benchmark results as Markdown, and writes them into the README files."""

import re
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import click

from multipaxos.instruments.bench.host import describe_host

PAGE = Path(__file__).resolve().parents[1] / "README.md"
FRONT_PAGE = PAGE.parents[1] / "README.md"

table_option = click.option(
    "--table", "rewrites", is_flag=True, help="Rewrite the results in the documents."
)


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table."""
    lines = [f"| {' | '.join(row)} |" for row in (columns, *rows)]
    return "\n".join([lines[0], f"|{'---|' * len(columns)}", *lines[1:]])


def describe_environment(versions: Mapping[str, str]) -> str:
    """Return a sentence on the systems' *versions*, and on this machine unless it is PAGE's."""
    machine = describe_host(Path(tempfile.gettempdir()))
    systems = ", ".join(f"{name} {version}" for name, version in versions.items())
    host = (
        f"{machine.processors} x {machine.processor}, "
        f"{machine.memory_bytes / 1e9:.0f} GB, {machine.file_system or 'an unknown file system'}, "
        f"{machine.system}, Python {machine.python}"
    )
    if f"The machine is {host}," in PAGE.read_text(encoding="utf-8"):
        return f"Measured with {systems}."
    return f"Measured on {host}, {systems}."


def describe_runs(repeat: int, seconds: float) -> str:
    """Return a sentence on how often and for how long each load ran."""
    runs = "from one run" if repeat == 1 else f"the median of {repeat} runs"
    return f"Each figure is {runs} of {seconds:g} s."


def publish(name: str, paragraphs: Iterable[str], *, rewrites: bool, headline: str = "") -> None:
    """
    Print the *paragraphs*. If *rewrites* is true, also make them the section *name* of PAGE.

    A *headline* then becomes the section of the same name in the project's README.
    """
    text = "\n\n".join(filter(None, paragraphs))
    click.echo(text)
    if rewrites:
        rewrite(PAGE, name, text)
        if headline:
            rewrite(FRONT_PAGE, name, headline)


def rewrite(document: Path, name: str, text: str) -> None:
    """Replace the marked section *name* of *document* by *text*, or raise LookupError."""
    marked = re.compile(rf"(<!-- measured: {name} -->\n).*?(<!-- end measured -->)", re.DOTALL)
    old = document.read_text(encoding="utf-8")
    new, count = marked.subn(lambda marks: f"{marks[1]}\n{text}\n\n{marks[2]}", old)
    if not count:
        raise LookupError(f"{document} has no section <!-- measured: {name} -->.")
    document.write_text(new, encoding="utf-8")
