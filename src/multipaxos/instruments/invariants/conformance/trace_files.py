"""Reads trace files, and validates their cluster, state machine and strategies."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from multipaxos.errors import MultipaxosError
from multipaxos.machines import MACHINES
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine
from multipaxos.text_file import TextFileError, error_with_path, read_lines
from multipaxos.trace import TraceError, TraceEvent
from multipaxos.trace.file import numbered_events

CHECKABLE_ENGINES = ("server", "simulation", "scenario")
"""The trace sources that can be checked: real servers, random simulations and scripted ones."""

SIZE_POLLS_MAX = 10_000
"""The maximum number of attempts to read stable file sizes; each takes microseconds."""


class BadTracesError(MultipaxosError):
    """The traces cannot be checked; the message says why."""


@dataclass(frozen=True, slots=True)
class TraceLine:
    """One *event*, its line *number* (from 1), and the *clock* that timed it."""

    path: Path
    number: int
    clock: str
    event: TraceEvent

    @property
    def location(self) -> str:
        """Return the line's location, such as ``a.ndjson:17``."""
        return f"{self.path}:{self.number}"


@dataclass(slots=True)
class ParsedTrace:
    """
    One trace file: the *lines* of one server, or of a whole simulated cluster.

    *servers* comes from its latest header. *is_truncated* means that its last line is truncated.
    """

    path: Path
    engine: str
    cluster: str
    servers: tuple[str, ...]
    lines: list[TraceLine] = field(default_factory=list)
    is_truncated: bool = False

    @property
    def traced_servers(self) -> tuple[str, ...]:
        """The servers whose events are in this file."""
        uids = {line.event.server: None for line in self.lines if line.event.server}
        return tuple(uids)

    @property
    def metadata(self) -> Any:
        """What its first header says about the run."""
        return self.lines[0].event.fields["about"]


def all_lines(traces: Iterable[ParsedTrace], kind: str | None = None) -> list[TraceLine]:
    """Return the lines of *traces*, file by file: all of them, or those of one *kind*."""
    return [line for trace in traces for line in trace.lines if kind in (None, line.event.kind)]


def read_trace_files(paths: Sequence[Path]) -> Sequence[ParsedTrace]:
    """
    Read the traces at *paths*, which must come from different servers of one cluster.

    Raises BadTracesError.
    """
    sizes = consistent_file_sizes(paths)
    return validate_traces(
        [parse_trace_file(path, read_lines(path, size=sizes.get(path, -1))) for path in paths]
    )


def consistent_file_sizes(paths: Sequence[Path]) -> Mapping[Path, int]:
    """
    Return how many bytes each of the files at *paths* had at one and the same instant.

    A server traces an event before any other server can learn of it. So growing traces are
    consistent at any one instant, but not when read one after another. Files only grow, so if two
    passes find the same sizes, all those sizes held between the passes. Pipes have no size. Raises
    BadTracesError if the files grow on every pass.
    """
    files = [path for path in paths if path.is_file()]
    previous_sizes: Mapping[Path, int] = {}
    for _ in range(SIZE_POLLS_MAX):
        sizes = {path: path.stat().st_size for path in files}
        if sizes == previous_sizes:
            return sizes
        previous_sizes = sizes
    raise BadTracesError("The traces grow too fast to be read as of one instant: stop a server.")


def parse_trace_file(path: Path, lines: Iterable[str]) -> ParsedTrace:
    """Parse *lines*, the content of the file at *path*. Raises BadTracesError."""
    trace: ParsedTrace | None = None
    clock = ""
    try:
        for number, event in numbered_events(lines):
            if event is None:
                assert trace is not None, "the header is complete"
                trace.is_truncated = True
                break
            if event.kind == "trace":
                clock = str(event.fields["clock"])
                trace = _apply_header(trace, path, event)
            assert trace is not None, "the first event is the header"
            trace.lines.append(TraceLine(path, number, clock, event))
    except OSError as error:
        raise BadTracesError(f"{path} cannot be read: {error.strerror}.") from error
    except (TextFileError, TraceError) as error:
        raise BadTracesError(f"{error_with_path(path, error)}.") from error
    assert trace is not None, "there is at least one line"
    return trace


def validate_traces(traces: Sequence[ParsedTrace]) -> Sequence[ParsedTrace]:
    """Return *traces* if they can be checked together. Raises BadTracesError."""
    for trace in traces:
        if trace.engine not in CHECKABLE_ENGINES:
            raise BadTracesError(
                f"{trace.path} comes from the {trace.engine}: its states were judged while "
                "they were explored. This judges what servers and simulations traced."
            )
    _check_one_cluster(traces)
    _check_one_file_per_server(traces)
    return traces


def _apply_header(trace: ParsedTrace | None, path: Path, event: TraceEvent) -> ParsedTrace:
    engine = str(event.fields["engine"])
    cluster = str(event.fields["cluster"])
    servers: tuple[str, ...] = tuple(event.fields["servers"])
    if trace is None:
        return ParsedTrace(path, engine, cluster, servers)
    if trace.cluster != cluster or trace.engine != engine:
        raise BadTracesError(
            f"{path} goes on with the trace of another cluster: {cluster!r} ({engine}) after "
            f"{trace.cluster!r} ({trace.engine})."
        )
    trace.servers = servers
    return trace


def _check_one_cluster(traces: Sequence[ParsedTrace]) -> None:
    first = traces[0]
    for trace in traces[1:]:
        if (trace.cluster, trace.engine) != (first.cluster, first.engine):
            raise BadTracesError(
                f"{first.path} and {trace.path} are of two clusters: {first.cluster!r} "
                f"({first.engine}) and {trace.cluster!r} ({trace.engine})."
            )
    # Restoring a backup, or forcing a new cluster after quorum loss, begins a chain with a new id.
    path_by_chain = {chain: trace.path for trace in traces for chain in _chain_ids(trace)}
    if len(path_by_chain) > 1 and first.engine == "server":
        listing = "; ".join(f"{chain} in {path}" for chain, path in path_by_chain.items())
        raise BadTracesError(
            f"The traces cover more than one chain: {listing}. Each chain is judged by itself: "
            "give traces that begin after the older one was left."
        )


def _chain_ids(trace: ParsedTrace) -> list[str]:
    saves = [line.event.fields for line in all_lines([trace], "saved")]
    return list(dict.fromkeys(str(fields["chain"]) for fields in saves if fields["chain"]))


def _check_one_file_per_server(traces: Sequence[ParsedTrace]) -> None:
    path_by_server: dict[str, Path] = {}
    for trace in traces:
        members = {uid for other in traces for uid in other.servers}
        for uid in trace.traced_servers:
            if uid in path_by_server:
                raise BadTracesError(
                    f"{path_by_server[uid]} and {trace.path} are both traces of server {uid}: "
                    "give one file for each server."
                )
            if uid not in members:
                raise BadTracesError(
                    f"{trace.path} mentions server {uid}, which is not in the cluster: it has "
                    f"{', '.join(trace.servers)}."
                )
            path_by_server[uid] = trace.path


def traced_state_machine(
    traces: Sequence[ParsedTrace], requested: StateMachine | None
) -> StateMachine:
    """
    Return the state machine of the traces, which must match the *requested* one, if any.

    A name in a trace never causes an import. Raises BadTracesError.
    """
    kind = next(_machine_kinds(traces), None)
    if requested is not None:
        if kind not in (None, requested.kind):
            raise BadTracesError(
                f"These are traces of the state machine {kind}, not {requested.kind}."
            )
        return requested
    if kind is None:
        # The default state machine, wrapped so that it accepts Redis pipelines.
        return PipelinedMachine(Register())
    if kind not in MACHINES:
        raise BadTracesError(
            f"These are traces of a state machine of the kind {kind!r}, which is not built in: "
            "name its class with --state-machine package.module:Class."
        )
    return PipelinedMachine(MACHINES[kind]())


def _machine_kinds(traces: Sequence[ParsedTrace]) -> Iterator[str]:
    """Yield the state machine kinds named in headers, then in a chain's founding."""
    for trace in traces:
        if isinstance(trace.metadata.get("state"), str):
            yield trace.metadata["state"]
    for line in all_lines(traces, "saved"):
        for decided in line.event.fields["decided"]:
            if decided["link"]["type"] == "Founding":
                yield decided["link"]["machine_kind"]


def check_strategies(
    traces: Sequence[ParsedTrace], *, extra: Sequence[str] = (), without: Sequence[str] = ()
) -> None:
    """Raise BadTracesError unless all servers had the *extra* strategies, and none in *without*."""
    for trace in traces:
        strategies = trace.metadata.get("strategies")
        if not isinstance(strategies, list) and (extra or without):
            raise BadTracesError(f"{trace.path} does not say which strategies its servers had.")
        for name in extra:
            if name not in strategies:
                raise BadTracesError(f"{trace.path} is of servers without the strategy {name}.")
        for name in without:
            if name in strategies:
                raise BadTracesError(f"{trace.path} is of servers with the strategy {name}.")


def message_key(line: TraceLine) -> str:
    """Return the key that matches a message's ``sent`` event with its ``delivered`` event."""
    fields = line.event.fields
    if "id" in fields:
        return f"#{fields['id']}"
    names = ("sender", "receiver", "chain", "instance", "message")
    return json.dumps([fields[name] for name in names])
