"""Formats the results of all rows as one table, followed by the verdicts."""

from collections.abc import Iterator, Mapping

from tools.surroundings.results import KINDS, Pair, Tally, failures

LINE = "{:<12} {:<7} {:>7} {:>7} {:>7}   {:>7} {:>7} {:>7}   {:>7}"
HEADER = (
    f"{'':<20} {' new ':-^23}   {' old ':-^23}",
    LINE.format("row", "client", *2 * ("acked", "failed", "stall"), "new/old"),
)


def format_report(measured: Mapping[str, list[Pair]], not_run: Mapping[str, str]) -> str:
    """Return the report on the *measured* rows. *not_run* has the reason for each other row."""
    table = [line for row, pairs in measured.items() for line in _table_lines(row, pairs)]
    verdicts = [line for row, pairs in measured.items() for line in _verdict_lines(row, pairs)]
    verdicts += [f"{row}: NOT RUN: {reason}" for row, reason in not_run.items()]
    return "\n".join([*HEADER, *table, "", *verdicts])


def _table_lines(row: str, pairs: list[Pair]) -> Iterator[str]:
    for number, pair in enumerate(pairs):
        label = "  again" if number else row
        for kind in KINDS:
            new = pair.new.tallies.get(kind)
            old = pair.old.tallies.get(kind)
            if new or old:
                yield LINE.format(label, kind, *_cells(new), *_cells(old), _ratio(new, old))
                label = ""


def _cells(tally: Tally | None) -> tuple[object, ...]:
    if tally is None:
        return "-", "-", "-"
    return tally.acknowledged, tally.failed, f"{tally.stall_seconds:.1f} s"


def _ratio(new: Tally | None, old: Tally | None) -> str:
    if new and old and old.acknowledged:
        return f"{new.acknowledged / old.acknowledged:.2f}"
    return "-"


def _verdict_lines(row: str, pairs: list[Pair]) -> Iterator[str]:
    reasons = failures(pairs)
    for reason in reasons:
        yield f"{row}: FAILED: {reason}"
    if not reasons:
        is_compared = all(pair.old.tallies for pair in pairs)
        yield f"{row}: passed" if is_compared else f"{row}: passed, with no old rates to compare"
    for pair in pairs:
        for fault in pair.old.faults:
            yield f"{row}: note: the old release {fault}"
