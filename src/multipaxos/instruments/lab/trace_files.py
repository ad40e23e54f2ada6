"""
Read, merge and check trace files for display in the web UI.

A header's ``engine`` says what wrote the trace, such as a real server or the model checker
(``exploration``). A choice is a ``chosen`` event: a quorum has accepted a value.
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from multipaxos.instruments.diagram.trace_merge import (
    infer_choices_if_absent,
    insert_missing_choices,
    make_chosen_event,
)
from multipaxos.instruments.invariants.conformance import Verdict
from multipaxos.instruments.invariants.conformance.trace_files import (
    consistent_file_sizes,
    parse_trace_file,
    validate_traces,
)
from multipaxos.instruments.invariants.conformance.verdict import check_parsed_traces
from multipaxos.instruments.invariants.names import INVARIANT_NAMES, LINEARIZABLE
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.text_file import TextFileError, read_lines
from multipaxos.trace import TraceError, TraceEvent
from multipaxos.trace.descriptions.values import format_name, join_names

EVENTS_MAX = 200_000
CHARACTERS_MAX = 256 * 2**20

TOO_LONG_ADVICE = (
    "more than a page can show. Give a shorter trace: of fewer servers, or of a run that was "
    "stopped earlier. `multipaxos diagram TRACE --from SECONDS --until SECONDS` draws a part of a "
    "long one, and `multipaxos conform` checks all of it."
)
LAST_STEP_EXPLANATION = "the last step breaks it, and no shorter explored run does"


class CheckedTrace(NamedTuple):
    """
    The events of one run, with a title.

    *remarks* describe any limits on how *checked_invariants* were checked.
    """

    events: list[TraceEvent]
    title: str
    checked_invariants: tuple[str, ...]
    remarks: tuple[str, ...]


def read_and_check(paths: Sequence[Path]) -> CheckedTrace:
    """
    Merge the traces at *paths* and check them.

    They must come from one cluster: one file per server, or one for all. A ``violated`` event is
    inserted after an event that breaks a rule. If the engine did not record the instants of choice,
    they are derived from the votes; if the votes are missing too, a choice is inserted before the
    first server that counted them. A partial last line, left by a killed process, is dropped with a
    remark.

    Raises TraceError for an unreadable, invalid or overlong trace, and BadTracesError for traces
    that do not belong together.
    """
    sources = [parse_trace_file(path, lines) for path, lines in _read_lines(paths)]
    header = sources[0].lines[0].event.fields
    events = [line.event for line in sources[0].lines]
    if header["engine"] == "exploration":
        if sources[0].is_truncated:
            raise TraceError(f"{paths[0]} is cut off: the last state of the exploration is missing")
        # Its states were checked while they were explored.
        metadata = header["about"]
        invariant = metadata.get("broken")
        violation = None
        if invariant in INVARIANT_NAMES:
            violation = InvariantViolation(invariant, None, LAST_STEP_EXPLANATION)
        events = add_choices_and_violation(events, violation)
        return CheckedTrace(events, _title(paths, header), checked_invariants=(), remarks=())
    verdict = check_parsed_traces(validate_traces(sources))
    if verdict.undecided is not None:  # Why the linearizability check gave up.
        verdict.remarks.append(f"{LINEARIZABLE}: {verdict.undecided}.")
    if len(paths) == 1 and header["engine"] != "server":
        events = _insert_violation(events, verdict)
    else:
        events = list(_insert_inferred_choices(_insert_violation(verdict.merged, verdict)))
    return CheckedTrace(
        events,
        _title(paths, header),
        checked_invariants=verdict.judged,
        remarks=tuple(verdict.remarks),
    )


def add_choices_and_violation(
    events: Sequence[TraceEvent], violation: InvariantViolation | None
) -> list[TraceEvent]:
    """Add the instants of choice to an exploration's *events*, and the *violation* it found."""
    annotated = list(infer_choices_if_absent(events))
    reported = {event.fields["name"] for event in annotated if event.kind == "violated"}
    if violation is None or violation.name in reported:
        return annotated
    return [*annotated, _violation_event(violation, seconds=annotated[-1].seconds)]


def _violation_event(violation: InvariantViolation, *, seconds: float) -> TraceEvent:
    return TraceEvent(seconds=seconds, server="", kind="violated", fields=violation.traced)


def _read_lines(paths: Sequence[Path]) -> Iterator[tuple[Path, list[str]]]:
    """Yield the lines of each trace. Raise TraceError if there are too many to show."""
    events = characters = 0
    sizes = consistent_file_sizes(paths)
    for path in paths:
        lines = []
        try:
            for line in read_lines(path, bytes_max=CHARACTERS_MAX, size=sizes.get(path, -1)):
                lines.append(line)
                events += 1
                characters += len(line)
                if events > EVENTS_MAX:
                    raise TraceError(
                        f"There are more than {EVENTS_MAX:,} events: {TOO_LONG_ADVICE}"
                    )
                if characters > CHARACTERS_MAX:
                    raise TraceError(
                        f"There are more than {CHARACTERS_MAX:,} characters: {TOO_LONG_ADVICE}"
                    )
        except OSError as error:
            raise TraceError(f"{path} cannot be read: {error.strerror}.") from error
        except TextFileError as error:
            raise TraceError(f"{path}, {error}") from error
        yield path, lines


def _title(paths: Sequence[Path], header: Mapping[str, Any]) -> str:
    if header["engine"] == "server":
        return f"Cluster {format_name(header['cluster'])}: {join_names(header['servers'])}"
    return f"Trace {format_name(paths[0].name)}"


def _insert_violation(events: Sequence[TraceEvent], verdict: Verdict) -> list[TraceEvent]:
    """Add the violation of *verdict* to *events*, and the choices that follow it."""
    violation = verdict.violation
    is_reported = any(event.kind == "violated" for event in events)
    if violation is None or is_reported:
        return list(events)
    index = min(verdict.violated_at, len(events))
    violation_event = _violation_event(violation, seconds=events[index - 1].seconds)
    return list(insert_missing_choices([*events[:index], violation_event, *events[index:]]))


def _insert_inferred_choices(events: Sequence[TraceEvent]) -> Iterator[TraceEvent]:
    """Yield *events*, with a choice where a server counted votes that the traces do not show."""
    chosen_links = {event.fields["instance"] for event in events if event.kind == "chosen"}
    for event in events:
        # In a "resolved" event, a server has counted a quorum. Its "instance" is the link's number,
        # and its "link" is the value.
        link = event.fields.get("instance")
        if event.kind == "resolved" and event.fields["acceptors"] and link not in chosen_links:
            chosen_links.add(link)
            yield make_chosen_event(
                event, value=event.fields["link"], acceptors=event.fields["acceptors"]
            )
        yield event
