"""Formats tables and lists as Markdown."""

import inspect
from collections.abc import Iterable, Mapping, Sequence


def table(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    """Return a table, with an empty line before and after it."""
    escaped = ([cell.replace("|", "\\|") for cell in line] for line in lines)
    rows = [header, ["---"] * len(header), *escaped]
    written = (f"| {' | '.join(row)} |\n" for row in rows)
    return f"\n{''.join(written)}\n"


def bullet_list(items: Iterable[str]) -> str:
    """Return a list, with an empty line before and after it."""
    return "\n" + "".join(f"- {item}\n" for item in items) + "\n"


def code_list(names: Iterable[str]) -> str:
    """Return *names* as code, separated by commas."""
    return ", ".join(f"`{name}`" for name in names)


def format_number(value: float) -> str:
    """Return an integer with separators for thousands, or a float without trailing zeros."""
    return f"{value:,}" if isinstance(value, int) else f"{value:g}"


def first_line(documented: object) -> str:
    """Return the first line of a docstring, with Markdown's backticks."""
    return (inspect.getdoc(documented) or "").partition("\n")[0].replace("``", "`")


def definition_list(described: Mapping[str, str]) -> str:
    """Return a list of names, each followed by its description."""
    return bullet_list(f"`{name}`: {help_text}" for name, help_text in described.items())
