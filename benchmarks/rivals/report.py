"""The comparison's results as Markdown tables, and their place in the documents."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.rivals.cases import CASES, FLOOR, OURS, RATE, Case
from benchmarks.rivals.findings import Findings

from multipaxos.instruments.bench.machine import Machine
from multipaxos.instruments.bench.table import milliseconds

Row = Sequence[str]

HEADLINES = (("one", "p50"), ("resting", "p50"), ("many", RATE), ("wide", RATE), ("reads", RATE))
"""The cases and figures of the table in the project's README."""


def beside_etcd(found: Sequence[Findings], *, is_brief: bool = False) -> str:
    """Return our figures beside etcd's best, with a column for each round trip."""
    rows = [
        (
            f"{case.title}: {'per second' if name == RATE else f'{name}, ms'}",
            *(_pair(each, case, name, each.best_of_etcd(case, name)) for each in found),
        )
        for case in CASES
        for name in case.figures
        if any(findings.best_of_etcd(case, name) for findings in found)
        and (not is_brief or (case.name, name) in HEADLINES)
    ]
    return _table(("ours / etcd (ratio)", *(findings.distance for findings in found)), rows)


def beside_floor(found: Sequence[Findings]) -> str:
    """Return our median latencies beside the floor's, with a column for each round trip."""
    rows = [
        (
            f"{case.title}: p50, ms",
            *(_pair(each, case, "p50", each.figure(FLOOR, case, "p50")) for each in found),
        )
        for case in CASES
        if any(each.figure(FLOOR, case, "p50") for each in found)
    ]
    return _table(("ours / the floor (ratio)", *(each.distance for each in found)), rows)


def all_systems(findings: Findings) -> str:
    """Return the rate and the latency of every system under every load."""
    rows = [
        (
            case.title,
            system,
            *(_shown(findings.figure(system, case, name), name) for name in (RATE, "p50", "p99")),
        )
        for case in CASES
        for system in case.participants
        if (system, case.name) in findings.measurements
    ]
    return _table((f"load, {findings.distance}", "system", RATE, "p50 ms", "p99 ms"), rows)


def other_phases(findings: Findings, writes: int) -> str:
    """Return the failovers, the memory after so many *writes*, and the costs of a write."""
    rows: list[Row] = [
        ("time without acknowledged writes", system, ", ".join(f"{g:.2f} s" for g in sorted(gaps)))
        for system, gaps in findings.gaps.items()
    ]
    rows += [
        (f"memory of a server after {writes:,} writes", system, f"{size / 1e6:.0f} MB")
        for system, size in findings.memory.items()
    ]
    rows += [
        (
            f"a write, {servers} servers",
            OURS,
            (
                f"{median(cost.cpu_seconds for cost in costs) * 1e6:.0f} µs of processor time, "
                f"{median(cost.messages for cost in costs):.2f} messages"
            ),
        )
        for servers, costs in findings.costs.items()
    ]
    return _table((f"measured, {findings.distance}", "system", "result"), rows)


def method(
    machine: Machine,
    versions: Mapping[str, str],
    *,
    seconds: float,
    repeat: int,
    load_before: float,
) -> str:
    """Return where and how figures were measured, with the *versions* of the systems, by name."""
    others = "".join(f", {name} {version}" for name, version in versions.items() if name != OURS)
    turns = "once" if repeat == 1 else f"{repeat} times, and medians count"
    return (
        f"Measured on {machine.processors} x {machine.processor}, "
        f"{machine.memory_bytes / 1e9:.0f} GB, {machine.file_system or 'an unknown file system'}, "
        f"{machine.system}, Python {machine.python}, multipaxos {machine.multipaxos}{others}.\n"
        f"Each load ran for {seconds:g} s, {turns}.\n"
        f"The machine's load average was {load_before:.1f} before the run."
    )


def notes(found: Sequence[Findings]) -> str:
    """Return a list of what went wrong; empty if nothing did."""
    return "\n".join(f"- {each.distance}: {note}" for each in found for note in each.notes)


def paragraphs(*texts: str) -> str:
    """Join those *texts* that are not empty."""
    return "\n\n".join(filter(None, texts))


def rewrite(document: Path, name: str, text: str) -> None:
    """Put *text* between the marks of the section *name* in *document*; LookupError without."""
    marked = re.compile(rf"(<!-- measured: {name} -->\n).*?(<!-- end measured -->)", re.DOTALL)
    old = document.read_text(encoding="utf-8")
    new, count = marked.subn(lambda marks: f"{marks[1]}\n{text}\n\n{marks[2]}", old)
    if not count:
        raise LookupError(f"{document} has no section <!-- measured: {name} -->.")
    document.write_text(new, encoding="utf-8")


def document_of(found: Sequence[Findings], machine: Machine) -> dict[str, Any]:
    """Return everything, each repetition by itself, for JSON."""
    return {
        "machine": machine,
        "round_trips": [
            {
                "milliseconds": findings.round_trip_ms,
                "measurements": [
                    {"system": system, "case": case, "repetitions": measurements}
                    for (system, case), measurements in findings.measurements.items()
                ],
                "gap_seconds": findings.gaps,
                "memory_bytes": findings.memory,
                "costs": findings.costs,
                "notes": findings.notes,
            }
            for findings in found
        ],
    }


def _pair(findings: Findings, case: Case, name: str, theirs: float | None) -> str:
    ours = findings.figure(OURS, case, name)
    ratio = f" ({ours / theirs:.2f})" if ours and theirs else ""
    return f"{_shown(ours, name)} / {_shown(theirs, name)}{ratio}"


def _shown(figure: float | None, name: str) -> str:
    return f"{figure:,.0f}" if figure is not None and name == RATE else milliseconds(figure)


def _table(columns: Row, rows: Sequence[Row]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (columns, *rows)]
    return "\n".join([lines[0], f"|{'---|' * len(columns)}", *lines[1:]]) if rows else ""
