"""Parses Markdown tables, for the documentation tests."""

from collections.abc import Sequence


def table_rows(text: str, header: Sequence[str]) -> list[tuple[str, ...]]:
    """Return the rows of all tables in *text* that have the columns *header*; there must be one."""
    body_rows: list[tuple[str, ...]] = []
    is_inside = is_found = False
    for line in text.splitlines():
        cells = _cells(line)
        if cells == tuple(header):
            is_inside = is_found = True
        elif not line.startswith("|"):
            is_inside = False
        elif is_inside and set("".join(cells)) != {"-"}:
            assert len(cells) == len(header), line
            body_rows.append(cells)
    assert is_found, f"there is no table with the columns {', '.join(header)}"
    return body_rows


def _cells(line: str) -> tuple[str, ...]:
    if not line.startswith("|"):
        return ()
    # A bar inside a cell is written \| as Markdown wants it.
    parts = line.strip().strip("|").replace(r"\|", "\0").split("|")
    return tuple(part.strip().replace("\0", "|") for part in parts)
