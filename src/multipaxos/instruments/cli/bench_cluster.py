"""The benchmark's servers: real processes with metrics, one of which may be killed."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.configuration.config import Config, ConfigError, load_config
from multipaxos.instruments.bench.admin_client import AdminClient, find_lease_holder
from multipaxos.instruments.bench.credentials import NO_CREDENTIALS
from multipaxos.instruments.bench.plan import DataSet
from multipaxos.instruments.bench.reply_stats import LoadResult
from multipaxos.instruments.bench.runner import Target
from multipaxos.instruments.cli.server_harness import (
    PROGRAM,
    LocalCluster,
    loopback_servers,
    wait_until,
)

UIDS = "ABCDEFGHI"


class BenchCluster(LocalCluster):
    """A number of servers on free ports of this machine, with their state in *directory*."""

    def __init__(
        self,
        directory: Path,
        servers: int,
        *,
        machine_kind: str,
        options: Sequence[str] = (),
        settings: Mapping[str, str] | None = None,
        key_file: Path | None = None,
        peer_host: str = "127.0.0.1",
        program: Sequence[str] = PROGRAM,
    ) -> None:
        """
        Choose ports, but start nothing yet.

        Each server runs *program* with *options*. The servers reach each other at *peer_host*.
        """
        server_configs = loopback_servers(UIDS[:servers], has_metrics=True)
        for uid, server in server_configs.items():
            server_configs[uid] = replace(server, peer=replace(server.peer, host=peer_host))
        config = Config(cluster="bench", servers=server_configs, cluster_key_file=key_file)
        super().__init__(directory, config, settings)
        self.master = ""
        """The master when it was last looked up."""
        self.credentials = NO_CREDENTIALS
        """The credentials with which clients log in."""
        self._program = program
        # Report an invalid setting before a server fails on it.
        try:
            load_config(self.config_path)
        except ConfigError as error:
            # The user never sees this temporary file, so the message names the option instead.
            message = str(error).replace(f"in {self.config_path}", "--setting", 1)
            raise ConfigError(message) from error
        self._options = [
            "--elect-master",
            "--quiet",
            "--brief",  # Do not list the enabled protocol features.
            "--state-machine",
            machine_kind,
            *options,
        ]

    def start(self) -> None:
        """Start all servers, and wait until they serve and have a master."""
        self.launch(self.config.servers, self._options, program=self._program)
        self.find_master()

    def find_master(self) -> None:
        """Look up the current master. Raises CliFailureError if none is elected in time."""
        uids = {endpoint: uid for uid, endpoint in self.endpoints.items()}
        master_endpoint = wait_until(
            lambda: find_lease_holder(uids, self.credentials), seconds=self.wait_seconds_max
        )
        if master_endpoint is None:
            raise CliFailureError("No server became the master.")
        self.master = uids[master_endpoint]

    @property
    def target(self) -> Target:
        """The servers' process ids and metrics endpoints, for measuring them under load."""
        return Target(
            servers=len(self.processes),
            pids={uid: process.pid for uid, process in self.processes.items()},
            metrics={
                uid: server.metrics.endpoint
                for uid, server in self.config.servers.items()
                if server.metrics
            },
            master=self.master,
        )

    def kill_master(self) -> str:
        """Kill the current master, as a power cut would; return its uid."""
        self.find_master()
        self.processes[self.master].kill()
        return self.master

    def check_counters(self, content: DataSet, results: Sequence[LoadResult]) -> list[str]:
        """
        Describe each way in which the counter keys contradict the clients' replies to INCR.

        Each counter must include all acknowledged writes; together they must not exceed the writes
        that may have been applied.
        """
        alive = [uid for uid, process in self.processes.items() if process.exit_code is None]
        acknowledged = {
            client: increments
            for result in results
            for client, increments in result.counted.items()
        }
        with AdminClient(self.endpoints[alive[0]], self.credentials) as admin:
            stored = {n: int(admin.execute(b"GET", content.key(n)) or 0) for n in acknowledged}
        lost = sum(max(0, acknowledged[number] - stored[number]) for number in acknowledged)
        problems = [f"{lost:,} acknowledged writes are lost."] if lost else []
        unknown_outcomes = sum(result.unknown for result in results)
        writes_max = sum(acknowledged.values()) + unknown_outcomes
        if sum(stored.values()) > writes_max:
            applied = sum(stored.values())
            problems.append(
                f"{applied:,} writes were applied, of {writes_max:,} that were asked for."
            )
        return problems
