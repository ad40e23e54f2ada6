"""Reads trace files, and checks what their headers say: the cluster, machine and strategies."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from multipaxos.errors import MultipaxosError
from multipaxos.machines import MACHINES
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine
from multipaxos.text_file import TextFileError, read_lines, with_name
from multipaxos.trace import TraceError, TraceEvent
from multipaxos.trace.file import numbered_events

ENGINES = ("server", "simulation", "scenario")


LOOKS_MAX = 10_000
"""The maximum number of attempts to read stable file sizes; each takes microseconds."""


class BadTracesError(MultipaxosError):
    """The traces cannot be checked; the message says why."""


@dataclass(frozen=True, slots=True)
class Line:
    """One *event*, its line *number* (from 1), and the *clock* that timed it."""

    path: Path
    number: int
    clock: str
    event: TraceEvent

    @property
    def place(self) -> str:
        """Return the line's location, such as ``a.ndjson:17``."""
        return f"{self.path}:{self.number}"


@dataclass(slots=True)
class Source:
    """
    One trace file: the *lines* of one server, or of a whole simulated cluster.

    *servers* comes from its latest header. *is_cut* means that its last line is truncated.
    """

    path: Path
    engine: str
    cluster: str
    servers: tuple[str, ...]
    lines: list[Line] = field(default_factory=list)
    is_cut: bool = False

    @property
    def tellers(self) -> tuple[str, ...]:
        """The servers whose events are in this file."""
        told = {line.event.server: None for line in self.lines if line.event.server}
        return tuple(told)

    @property
    def about(self) -> Any:
        """What its first header says about the run."""
        return self.lines[0].event.fields["about"]


def lines_of(sources: Iterable[Source], kind: str | None = None) -> list[Line]:
    """Return the lines of *sources*, file by file: all of them, or those of one *kind*."""
    return [line for each in sources for line in each.lines if kind in (None, line.event.kind)]


def read_sources(paths: Sequence[Path]) -> Sequence[Source]:
    """
    Read the traces at *paths*, which must come from different servers of one cluster.

    Raises BadTracesError.
    """
    sizes = sizes_at_once(paths)
    return checked([read_source(path, read_lines(path, size=sizes.get(path))) for path in paths])


def sizes_at_once(paths: Sequence[Path]) -> Mapping[Path, int]:
    """
    Return how many bytes each of the files at *paths* had at one and the same instant.

    A server traces an event before any other server can learn of it. So growing traces are
    consistent at any one instant, but not when read one after another. Files only grow, so if two
    passes find the same sizes, all those sizes held between the passes. Pipes have no size. Raises
    BadTracesError if the files grow on every pass.
    """
    files = [path for path in paths if path.is_file()]
    seen: Mapping[Path, int] = {}
    for _ in range(LOOKS_MAX):
        sizes = {path: path.stat().st_size for path in files}
        if sizes == seen:
            return sizes
        seen = sizes
    raise BadTracesError("The traces grow too fast to be read as of one instant: stop a server.")


def read_source(path: Path, lines: Iterable[str]) -> Source:
    """Return the trace on *lines*, which are those of the file at *path*. Raises BadTracesError."""
    source: Source | None = None
    clock = ""
    try:
        for number, event in numbered_events(lines):
            if event is None:
                assert source is not None, "the header is whole"
                source.is_cut = True
                break
            if event.kind == "trace":
                clock = str(event.fields["clock"])
                source = _with_header(source, path, event)
            assert source is not None, "the first event is the header"
            source.lines.append(Line(path, number, clock, event))
    except OSError as error:
        raise BadTracesError(f"{path} cannot be read: {error.strerror}.") from error
    except (TextFileError, TraceError) as error:
        raise BadTracesError(f"{with_name(path, error)}.") from error
    assert source is not None, "there is at least one line"
    return source


def checked(sources: Sequence[Source]) -> Sequence[Source]:
    """Return *sources* if they can be checked together. Raises BadTracesError."""
    for source in sources:
        if source.engine not in ENGINES:
            raise BadTracesError(
                f"{source.path} comes from the {source.engine}: its states were judged while "
                "they were explored. This judges what servers and simulations traced."
            )
    _check_one_cluster(sources)
    _check_tellers(sources)
    return sources


def _with_header(source: Source | None, path: Path, event: TraceEvent) -> Source:
    engine, cluster = str(event.fields["engine"]), str(event.fields["cluster"])
    servers: tuple[str, ...] = tuple(event.fields["servers"])
    if source is None:
        return Source(path, engine, cluster, servers)
    if source.cluster != cluster or source.engine != engine:
        raise BadTracesError(
            f"{path} goes on with the trace of another cluster: {cluster!r} ({engine}) after "
            f"{source.cluster!r} ({source.engine})."
        )
    source.servers = servers
    return source


def _check_one_cluster(sources: Sequence[Source]) -> None:
    first = sources[0]
    for source in sources[1:]:
        if (source.cluster, source.engine) != (first.cluster, first.engine):
            raise BadTracesError(
                f"{first.path} and {source.path} are of two clusters: {first.cluster!r} "
                f"({first.engine}) and {source.cluster!r} ({source.engine})."
            )
    names = {chain: source.path for source in sources for chain in _chains(source)}
    if len(names) > 1 and first.engine == "server":
        told = "; ".join(f"{chain} in {path}" for chain, path in names.items())
        raise BadTracesError(
            f"The traces cover more than one chain: {told}. Each chain is judged by itself: give "
            "traces that begin after the older one was left."
        )


def _chains(source: Source) -> list[str]:
    saves = [line.event.fields for line in lines_of([source], "saved")]
    return list(dict.fromkeys(str(fields["chain"]) for fields in saves if fields["chain"]))


def _check_tellers(sources: Sequence[Source]) -> None:
    told_by: dict[str, Path] = {}
    for source in sources:
        members = {uid for other in sources for uid in other.servers}
        for uid in source.tellers:
            if uid in told_by:
                raise BadTracesError(
                    f"{told_by[uid]} and {source.path} are both traces of server {uid}: give one "
                    "file for each server."
                )
            if uid not in members:
                raise BadTracesError(
                    f"{source.path} mentions server {uid}, which is not in the cluster: it has "
                    f"{', '.join(source.servers)}."
                )
            told_by[uid] = source.path


def machine_of(sources: Sequence[Source], given: StateMachine | None) -> StateMachine:
    """
    Return the state machine of the traces, which must match the *given* one, if any.

    A name in a trace never causes an import. Raises BadTracesError.
    """
    kind = next(_kinds(sources), None)
    if given is not None:
        if kind not in (None, given.kind):
            raise BadTracesError(f"These are traces of the state machine {kind}, not {given.kind}.")
        return given
    if kind is None:
        return Pipelined(Register())
    if kind not in MACHINES:
        raise BadTracesError(
            f"These are traces of a state machine of the kind {kind!r}, which is not built in: "
            "name its class with --state-machine package.module:Class."
        )
    return Pipelined(MACHINES[kind]())


def _kinds(sources: Sequence[Source]) -> Iterator[str]:
    """Yield the kinds that headers name, then those that a chain's first link does."""
    for source in sources:
        if isinstance(source.about.get("state"), str):
            yield source.about["state"]
    for line in lines_of(sources, "saved"):
        for one in line.event.fields["decided"]:
            if one["link"]["type"] == "Founding":
                yield one["link"]["machine_kind"]


def check_stack(
    sources: Sequence[Source], *, extra: Sequence[str] = (), without: Sequence[str] = ()
) -> None:
    """Raise BadTracesError unless all had the *extra* strategies, and none of the others."""
    for source in sources:
        had = source.about.get("strategies")
        if not isinstance(had, list) and (extra or without):
            raise BadTracesError(f"{source.path} does not say which strategies its servers had.")
        for name in extra:
            if name not in had:
                raise BadTracesError(f"{source.path} is of servers without the strategy {name}.")
        for name in without:
            if name in had:
                raise BadTracesError(f"{source.path} is of servers with the strategy {name}.")


def content(line: Line) -> str:
    """Return the key that matches a message's departure with its arrival."""
    fields = line.event.fields
    if "id" in fields:
        return f"#{fields['id']}"
    names = ("sender", "receiver", "chain", "instance", "message")
    return json.dumps([fields[name] for name in names])
