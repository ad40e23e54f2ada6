"""
How fast the servers are beside others: ``python benchmarks/compare.py``.

The same loads, one system after the other and around again, in one run: what else the machine does
meanwhile meets all of them. benchmarks/README.md says what is compared, and how to install it.
"""

import os
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path

import click
import msgspec
from rich.console import Console

from multipaxos.instruments.bench.plan import BenchError

sys.path.insert(0, str(Path(__file__).parents[1]))

from benchmarks.rivals import report
from benchmarks.rivals.cases import COST, ETCD, FAILOVER, MEMORY, OURS, Case
from benchmarks.rivals.etcd import Etcd, PythonEtcd, SharedEtcd, build_load
from benchmarks.rivals.findings import Cost, Findings
from benchmarks.rivals.floor import Floor
from benchmarks.rivals.network import NetworkError, distance, isolate
from benchmarks.rivals.one_program import OneAsyncValue, OneValue
from benchmarks.rivals.one_redis import OneRedis
from benchmarks.rivals.options import Options, read_options
from benchmarks.rivals.ours import Ours
from benchmarks.rivals.system import RivalError, System

from multipaxos.instruments.bench.machine import Machine, is_in_memory, this_machine
from multipaxos.instruments.bench.measurement import Measurement
from multipaxos.instruments.bench.plan import Content, Load, LoadPlan
from multipaxos.instruments.bench.runner import Kill, measure
from multipaxos.instruments.cli.processes import interrupt_once

SYSTEMS: tuple[type[System], ...] = (
    Ours,
    OneAsyncValue,
    OneValue,
    Etcd,
    SharedEtcd,
    PythonEtcd,
    Floor,
    OneRedis,
)
FAILURES = (RivalError, BenchError, click.ClickException)
ROOT = Path(__file__).parents[1]
SIZES = (3, 5, 7)
KILL_AFTER_SECONDS = 2.0
FAILOVER_SECONDS = 10.0
MEMORY_SECONDS_MAX = 900.0


class Comparison:
    """State: what was *found* at the current round trip, and whether the run *is complete*."""

    def __init__(
        self, options: Options, systems: Sequence[type[System]], directory: Path, console: Console
    ) -> None:
        """Compare *systems*, with their state in *directory*; report progress on *console*."""
        self.options = options
        self.found = Findings()
        self.is_complete = False
        self._systems = systems
        self._directory = directory
        self._console = console
        self._load_program = Path()
        self._clusters = 0

    def run(self, results: list[Findings]) -> None:
        """Measure everything, and add the findings of each round trip to *results*."""
        if SharedEtcd in self._systems:
            self._console.print("building the load for etcd")
            self._load_program = build_load(self._directory)
        phases: dict[str, Callable[[], None]] = {
            "loads": self._compare_loads,
            "failover": self._compare_failovers,
            "memory": self._compare_memory,
            "costs": self._measure_costs,
        }
        for milliseconds in self.options.round_trips_ms:
            self.found = Findings(milliseconds)
            results.append(self.found)
            self._console.print(f"round trip: {self.found.distance}")
            with distance(milliseconds / 1000) if milliseconds else nullcontext():
                for name in self.options.phases:
                    phases[name]()
        self.is_complete = True

    # -- phases ------------------------------------------------------------------------------------

    def _compare_loads(self) -> None:
        with ExitStack() as stack:
            started: dict[str, System] = {}
            names = {name for case in self.options.cases for name in case.participants}
            for kind in self._those_of(*names):
                with self._noted(kind.name):
                    started[kind.name] = stack.enter_context(self._started(kind))
            for case in self.options.cases:
                for _ in range(self.options.repeat):
                    for name in case.participants:
                        if name in started:
                            self._measure_case(started[name], case)

    def _measure_case(self, system: System, case: Case) -> None:
        with self._noted(f"{system.name}, {case.title}"):
            if case.content.value_bytes > Content().value_bytes or case.load.reads:
                system.fill(case.content)
            plan = system.plan(self._plan(case.load, case.content), everywhere=False)
            addresses = (system.follower(),) if case.is_at_follower else plan.addresses
            plan = replace(plan, addresses=addresses, rest_seconds=case.rest_seconds)
            measured = measure(system.target, plan, start=system.load_process)
            self._tell(system, case.title, measured)
            self.found.add(system.name, case, measured)

    def _compare_failovers(self) -> None:
        for _ in range(self.options.repeat):
            for kind in self._those_of(OURS, ETCD):
                with self._noted(f"{kind.name}, failover"), self._started(kind) as system:
                    self._fail_over(system)

    def _fail_over(self, system: System) -> None:
        content = Content(counting=system.name == OURS)
        plan = replace(self._plan(FAILOVER, content), seconds=FAILOVER_SECONDS)
        kill = Kill(
            after_seconds=KILL_AFTER_SECONDS,
            kill=system.kill_leader,
            faults=lambda results: system.miscounted(content, results),
        )
        measured = self._measure(system, plan, kill=kill)
        assert measured.failover is not None
        self.found.gaps.setdefault(system.name, []).append(measured.failover.gap_seconds)
        self.found.notes += [f"{system.name}, failover: {fault}" for fault in measured.faults]
        gap = measured.failover.gap_seconds
        self._console.print(f"{system.name}: {gap:.2f} s without an acknowledged write")

    def _compare_memory(self) -> None:
        for kind in self._those_of(OURS, ETCD):
            with self._noted(f"{kind.name}, memory"), self._started(kind) as system:
                plan = replace(
                    self._plan(MEMORY[kind.name], Content()),
                    seconds=MEMORY_SECONDS_MAX,
                    warm_up_seconds=0.0,
                    requests_max=self.options.memory_writes,
                )
                measured = self._measure(system, plan)
                self._tell(system, f"{measured.seen:,} writes", measured)
                if measured.seen < self.options.memory_writes:
                    self.found.notes.append(
                        f"{kind.name} did only {measured.seen:,} writes for the memory."
                    )
                largest = max(usage.memory_bytes for usage in system.target.usage().values())
                self.found.memory[kind.name] = largest

    def _measure_costs(self) -> None:
        with ExitStack() as stack:
            started: dict[int, System] = {}
            for servers in SIZES:
                with self._noted(f"{servers} servers"):
                    started[servers] = stack.enter_context(self._started(Ours, servers))
            for _ in range(self.options.repeat):
                for servers, system in started.items():
                    with self._noted(f"{servers} servers"):
                        self._measure_cost(system, servers)

    def _measure_cost(self, system: System, servers: int) -> None:
        measured = self._measure(system, self._plan(COST, Content()))
        self._tell(system, f"{servers} servers, {COST.title}", measured)
        cpu, messages = measured.cpu_seconds_per_request, measured.messages_per_write
        if cpu is not None and messages is not None:
            self.found.costs.setdefault(servers, []).append(Cost(cpu, messages))

    # -- what the phases have in common ------------------------------------------------------------

    def _those_of(self, *names: str) -> list[type[System]]:
        able = (Ours, Etcd, Floor) if self.found.round_trip_ms else System
        return [kind for kind in self._systems if kind.name in names and issubclass(kind, able)]

    @contextmanager
    def _started(self, kind: type[System], servers: int = 3) -> Iterator[System]:
        """Start servers of a *kind*, in a directory of their own; end them in any case."""
        self._clusters += 1
        directory = self._directory / f"{self._clusters}"
        directory.mkdir()
        with self._make(kind, directory, servers) as system:
            self._console.print(f"{kind.name} starts")
            system.start()
            yield system

    def _make(self, kind: type[System], directory: Path, servers: int) -> System:
        is_distant = self.found.round_trip_ms > 0
        if issubclass(kind, Ours):
            return kind(
                directory,
                servers,
                options=self.options.server_options,
                has_key=self.options.has_key,
                has_users=self.options.has_users,
                is_distant=is_distant,
            )
        if issubclass(kind, Etcd):
            return kind(directory, load_program=self._load_program, is_distant=is_distant)
        return Floor(directory, is_distant=is_distant) if kind is Floor else kind(directory)

    @contextmanager
    def _noted(self, what: str) -> Iterator[None]:
        """Note that *what* failed, and go on: the others are measured all the same."""
        try:
            yield
        except FAILURES as error:
            text = error.message if isinstance(error, click.ClickException) else str(error)
            note = f"{what} failed: {text.rstrip('.')}."
            self._console.print(note)
            if note not in self.found.notes:
                self.found.notes.append(note)

    def _plan(self, load: Load, content: Content) -> LoadPlan:
        return LoadPlan(
            addresses=(),
            load=load,
            content=content,
            warm_up_seconds=self.options.warm_up_seconds,
            seconds=self.options.seconds,
        )

    def _measure(self, system: System, plan: LoadPlan, kill: Kill | None = None) -> Measurement:
        plan = system.plan(plan, everywhere=kill is not None)
        return measure(system.target, plan, kill=kill, start=system.load_process)

    def _tell(self, system: System, title: str, measured: Measurement) -> None:
        failed = sum(measured.errors.values())
        self._console.print(
            f"{system.name}, {title}: {measured.requests_per_second:,.0f}/s"
            + f", {failed:,} errors" * (failed > 0)
        )


def main() -> int:
    """Compare, print the results, and write what is asked for; return the exit code."""
    options = read_options(__doc__)
    progress = Console(stderr=True, highlight=False)
    found: list[Findings] = []
    try:
        if any(options.round_trips_ms):
            isolate()
        systems = _installed(options, progress)
        interrupt_once()
        with tempfile.TemporaryDirectory(
            prefix="multipaxos-compare-", dir=options.data, ignore_cleanup_errors=True
        ) as name:
            if is_in_memory(Path(name)):
                progress.print(
                    f"{name} is kept in memory, where fsync costs nothing: name a disk with --data."
                )
            machine, load_before = this_machine(Path(name)), os.getloadavg()[0]
            comparison = Comparison(options, systems, Path(name), progress)
            with suppress(KeyboardInterrupt):
                comparison.run(found)
    except (NetworkError, RivalError) as error:
        progress.print(str(error))
        return 1
    method = _method(options, systems, machine, load_before)
    _publish(found, options, method, machine, is_complete=comparison.is_complete)
    return 0 if comparison.is_complete else 130


def _installed(options: Options, progress: Console) -> list[type[System]]:
    systems = []
    for kind in (Ours, SharedEtcd, Floor) if options.only_etcd else SYSTEMS:
        missing = kind.missing()
        if missing is None:
            systems.append(kind)
        elif options.table is not None and kind is SharedEtcd:
            raise RivalError(f"The table cannot be measured: {missing}")
        else:
            progress.print(f"{kind.name} is left out: {missing}")
    return systems


def _method(
    options: Options, systems: Sequence[type[System]], machine: Machine, load_before: float
) -> str:
    """Return where and how the figures were measured, in a few sentences."""
    versions: dict[str, str] = {}
    for kind in systems:
        versions.setdefault(kind.name.partition(",")[0], kind.version())
    method = report.method(
        machine, versions, seconds=options.seconds, repeat=options.repeat, load_before=load_before
    )
    return f"{method}\n{_set_up(options)}".rstrip()


def _set_up(options: Options) -> str:
    """Return a sentence on what was unusual about our servers; empty if nothing was."""
    extras = [f"`{' '.join(options.server_options)}`"] * bool(options.server_options)
    extras += ["a cluster key"] * options.has_key + ["users"] * options.has_users
    return f"Our servers ran with {' and '.join(extras)}." if extras else ""


def _publish(
    found: Sequence[Findings], options: Options, method: str, machine: Machine, *, is_complete: bool
) -> None:
    """Print the tables, and write them to the files that *options* name."""
    etcd = report.paragraphs(report.beside_etcd(found), report.beside_floor(found))
    others = [
        table
        for findings in found
        for table in (
            "" if options.only_etcd else report.all_systems(findings),
            report.other_phases(findings, options.memory_writes),
        )
    ]
    text = report.paragraphs(method, etcd, *others, report.notes(found))
    click.echo(text)
    if options.markdown is not None:
        options.markdown.write_text(f"{text}\n", encoding="utf-8")
    if options.json is not None:
        encoded = msgspec.json.encode(report.document_of(found, machine))
        options.json.write_bytes(msgspec.json.format(encoded))
    if options.table is not None and is_complete:
        tables = [etcd] if options.table == "etcd" else others
        section = report.paragraphs(*tables, method, report.notes(found))
        report.rewrite(ROOT / "benchmarks" / "README.md", options.table, section)
        if options.table == "etcd":
            brief = report.paragraphs(report.beside_etcd(found, is_brief=True), _set_up(options))
            report.rewrite(ROOT / "README.md", "etcd", brief)


if __name__ == "__main__":
    sys.exit(main())
