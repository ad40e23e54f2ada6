"""Run ``multipaxos bench``: measure each load on each cluster, and report the results."""

import tempfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import click
from rich.progress import BarColumn, MofNCompleteColumn

from multipaxos.cli.framework.entry_point import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    BadInputError,
    CliFailureError,
    report_write_errors,
)
from multipaxos.cli.framework.output import open_console
from multipaxos.errors import as_sentence
from multipaxos.instruments.bench.admin_client import AdminClient, find_master
from multipaxos.instruments.bench.credentials import BenchCredentials
from multipaxos.instruments.bench.host import HostDescription, describe_host, is_in_memory
from multipaxos.instruments.bench.measurement import Measurement
from multipaxos.instruments.bench.plan import BenchError, DataSet, Endpoint, Load, LoadPlan
from multipaxos.instruments.bench.runner import PlannedKill, Target, measure
from multipaxos.instruments.cli.bench_cluster import BenchCluster
from multipaxos.instruments.cli.bench_output import (
    check_output_directory,
    print_results,
    write_output,
)
from multipaxos.instruments.cli.progress import progress_bar
from multipaxos.instruments.cli.server_harness import interrupt_on_first_signal

FAILOVER_LOAD = Load(clients=64)
"""The load while the master is killed: its clients use all servers, and increment counters."""
FAILOVER_SECONDS = 10.0
KILL_AFTER_SECONDS = 3.0


@dataclass(kw_only=True)
class Benchmark:
    """Measures *loads* on new clusters of the given *cluster_sizes*, or on *external_servers*."""

    loads: tuple[Load, ...]
    content: DataSet
    cluster_sizes: tuple[int, ...]
    seconds: float
    warm_up_seconds: float
    failover: bool
    external_servers: tuple[Endpoint, ...]
    credentials: BenchCredentials
    settings: Mapping[str, str]
    server_options: tuple[str, ...]
    directory: Path | None
    processes: int
    output: Path | None

    def __post_init__(self) -> None:
        self.measurements: list[Measurement] = []
        cluster_count = 1 if self.external_servers else len(self.cluster_sizes)
        runs = cluster_count * len(self.loads)
        if self.failover:
            runs += cluster_count
        self._bar = progress_bar(BarColumn(), MofNCompleteColumn())
        self._task = self._bar.add_task("", total=runs, speed="")

    def run(self) -> int:
        """Measure everything, print and write the results; return the exit code."""
        interrupt_on_first_signal()
        if self.output is not None:
            check_output_directory(self.output)
        interrupted = False
        try:
            with self._bar:
                if self.external_servers:
                    self._measure_external(self.external_servers)
                else:
                    self._measure_local_clusters()
        except KeyboardInterrupt:
            interrupted = True
        except BenchError as error:
            raise CliFailureError(as_sentence(error)) from error
        print_results(open_console(), self.measurements)
        if self.output is not None and self.measurements:
            write_output(self.output, self.measurements, *self._run_metadata())
        if interrupted:
            return EXIT_INTERRUPTED
        is_inconsistent = any(measurement.faults for measurement in self.measurements)
        return EXIT_FAILED if is_inconsistent else 0

    def _run_metadata(self) -> tuple[HostDescription, Mapping[str, object]]:
        """Return the host description and the options that are saved with the results."""
        options = {
            "value_bytes": self.content.value_bytes,
            "keys": self.content.keys,
            "state": self.content.state,  # The name of the state machine.
            "seconds": self.seconds,
            "warm_up_seconds": self.warm_up_seconds,
            "settings": self.settings,
            "server_options": self.server_options,
            "processes": self.processes,
            "via": [f"{host}:{port}" for host, port in self.external_servers],
        }
        directory = self.directory or Path(tempfile.gettempdir())
        return describe_host(directory), options

    # -- local clusters ----------------------------------------------------------------------------

    def _measure_local_clusters(self) -> None:
        for servers in self.cluster_sizes:
            with (
                self._make_state_directory() as directory,
                self._make_cluster(Path(directory), servers) as cluster,
            ):
                self._show_progress(f"starting {servers} servers")
                cluster.start()
                self._preload_keys(cluster.endpoints[cluster.master])
                for load in self.loads:
                    master = cluster.endpoints[cluster.master]
                    self._measure(cluster.target, self._make_plan(load, (master,)))
                if self.failover:
                    self._measure_failover(cluster)

    def _make_state_directory(self) -> tempfile.TemporaryDirectory[str]:
        parent = self.directory
        with report_write_errors(parent or Path(tempfile.gettempdir()), BadInputError):
            if parent is not None:
                parent.mkdir(parents=True, exist_ok=True)
            directory = tempfile.TemporaryDirectory(
                prefix="multipaxos-bench-", dir=parent, ignore_cleanup_errors=True
            )
        if is_in_memory(Path(directory.name)):
            click.echo(
                f"{directory.name} is in memory, where saves cost nothing and survive nothing: "
                "name a directory on a disk with --state-dir.",
                err=True,
            )
        return directory

    def _make_cluster(self, directory: Path, servers: int) -> BenchCluster:
        return BenchCluster(
            directory,
            servers,
            machine_kind=self.content.state,
            options=self.server_options,
            settings=self.settings,
        )

    def _measure_failover(self, cluster: BenchCluster) -> None:
        content = replace(self.content, counting=True)
        cluster.find_master()
        plan = replace(
            self._make_plan(FAILOVER_LOAD, tuple(cluster.endpoints.values())),
            content=content,
            seconds=FAILOVER_SECONDS,
        )
        kill = PlannedKill(
            after_seconds=KILL_AFTER_SECONDS,
            kill=cluster.kill_master,
            check_survivors=lambda results: cluster.check_counters(content, results),
        )
        self._measure(cluster.target, plan, kill)

    # -- external servers --------------------------------------------------------------------------

    def _measure_external(self, endpoints: tuple[Endpoint, ...]) -> None:
        master = find_master(endpoints, self.credentials)
        if master is None:
            for endpoint in endpoints:
                with AdminClient(endpoint, self.credentials) as admin:
                    admin.execute(b"ROLE")  # A connection or login error is more informative.
            raise CliFailureError("None of the servers in --via is the master.")
        self._preload_keys(master)
        try:
            for load in self.loads:
                self._measure(Target(), self._make_plan(load, (master,)))
        finally:
            is_key_value_store = self.content.state == "dictionary"
            if is_key_value_store:
                with suppress(BenchError), AdminClient(master, self.credentials) as admin:
                    admin.clear(self.content)

    # -- shared helpers ----------------------------------------------------------------------------

    def _make_plan(self, load: Load, addresses: tuple[Endpoint, ...]) -> LoadPlan:
        return LoadPlan(
            addresses=addresses,
            load=load,
            content=self.content,
            warm_up_seconds=self.warm_up_seconds,
            seconds=self.seconds,
            access=self.credentials,
        )

    def _preload_keys(self, endpoint: Endpoint) -> None:
        with AdminClient(endpoint, self.credentials) as admin:
            admin.fill(self.content)

    def _measure(self, target: Target, plan: LoadPlan, kill: PlannedKill | None = None) -> None:
        title = plan.load.title if kill is None else "the master is killed"
        if target.servers is not None:
            title = f"{target.servers} servers, {title}"
        self._show_progress(title)
        processes = 1 if kill else self.processes
        on_progress = partial(self._show_progress, title)
        measurement = measure(target, plan, processes=processes, kill=kill, on_progress=on_progress)
        self.measurements.append(measurement)
        self._bar.advance(self._task)

    def _show_progress(self, description: str, speed: float | None = None, errors: int = 0) -> None:
        speed_text = "" if speed is None else f"{speed:,.0f}/s"
        if errors > 0:
            speed_text += f", {errors:,} errors"
        self._bar.update(self._task, description=description, speed=speed_text)
