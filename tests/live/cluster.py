"""Real servers for the live tests: processes on loopback, with short times."""

import os
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any

from multipaxos.client import Chosen, Client, ClientError, HistoryLink
from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.processes import (
    STOP_SECONDS_MAX,
    ServerProcess,
    end_all,
    loopback_servers,
    wait_until,
    write_config,
)
from multipaxos.machines.state_machine import Result

UIDS = ("A", "B", "C")
WAIT_SECONDS_MAX = 60.0
LAST_SECONDS = 0.1
SETTINGS = {
    "retransmit_seconds": 0.2,
    "takeover_seconds": 0.5,
    "backoff_seconds_max": 0.3,
    "sync_seconds": 0.5,
    "catch_up_seconds": 0.1,
    "rejoin_seconds": 0.1,
    "founding_grace_seconds": 0.3,
    "lease_seconds": 1.0,
    "renewal_head_start_seconds": 0.5,
    "election_seconds_max": 0.2,
}


class NotReadyError(Exception):
    """A server has ended or hangs before it was ready."""


def _wait_until_ready(process: ServerProcess) -> None:
    wait_until(lambda: process.is_ready or process.exit_code is not None, seconds=WAIT_SECONDS_MAX)
    if process.exit_code is not None:
        process.kill()  # This waits for its last lines.
    if not process.is_ready:
        raise NotReadyError("\n".join([f"Server {process.uid} did not start:", *process.lines]))


def clear_away(processes: Sequence[ServerProcess]) -> None:
    """
    End servers, and look for what none may ever print.

    The last one is not given its second: it may be a master that waits for a successor in vain.
    """
    for process in processes:
        if process.exit_code is None:
            with suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGTERM)
                process.go_on()
    wait_until(
        lambda: sum(one.exit_code is None for one in processes) < 2, seconds=STOP_SECONDS_MAX
    )
    for process in processes:
        process.terminate(LAST_SECONDS)
    for process in processes:
        assert not any("Traceback" in line for line in process.lines), process.lines


class LiveCluster:
    """Three servers in *directory*; whoever makes one must call :meth:`end`."""

    def __init__(
        self,
        directory: Path,
        *,
        master: bool,
        storage: str | None = None,
        settings: Mapping[str, float] = SETTINGS,
    ) -> None:
        """Choose ports; nothing runs yet."""
        self.directory = directory
        self.config = Config(cluster="live", servers=loopback_servers(UIDS))
        self.config_path = directory / "cluster.toml"
        self.state_directory = directory / "state"
        self.options = ["--config", str(self.config_path), "--data", str(self.state_directory)]
        self.options += [*(["--storage", storage] if storage else []), *(["--master"] * master)]
        self.processes: dict[str, ServerProcess] = {}
        self.started: list[ServerProcess] = []
        write_config(self.config_path, self.config, settings)

    def start(self, *uids: str, options: Sequence[str] = (), **how: Any) -> None:
        """Start servers, as :class:`ServerProcess` is told *how*, and wait until they are ready."""
        for uid in uids:
            self.processes[uid] = ServerProcess(uid, [*self.options, *options], **how)
            self.started.append(self.processes[uid])
        for uid in uids:
            _wait_until_ready(self.processes[uid])

    def kill(self, *uids: str) -> None:
        """Kill servers with kill -9."""
        for uid in uids:
            self.processes[uid].kill()

    def end(self) -> None:
        """End all servers that were ever started, each in order, however long that takes."""
        end_all(self.started)
        clear_away(self.started)

    @property
    def addresses(self) -> str:
        """Where clients find the servers, as :func:`multipaxos.connect` takes it."""
        return ",".join(str(server.client) for server in self.config.servers.values())

    def client(self, *uids: str) -> Client:
        """Return a client of *uids*, tried in this order."""
        servers = [self.config.servers[uid].client for uid in uids]
        return Client([(own.host, own.port) for own in servers])

    def propose(self, uid: str, value: str) -> Chosen:
        """Propose *value* through *uid*, which must get it chosen."""
        with self.client(uid) as client:
            outcome = client.propose(value, timeout_seconds=WAIT_SECONDS_MAX)
        assert isinstance(outcome, Chosen), outcome
        return outcome

    def get(self, uid: str) -> Result:
        """Read the value through *uid*, which must answer."""
        with self.client(uid) as client:
            outcome = client.get(timeout_seconds=WAIT_SECONDS_MAX)
        assert isinstance(outcome, Chosen), outcome
        return outcome.result

    def status(self, uid: str) -> dict[str, Any]:
        """Return how *uid* is; an empty status if it cannot be reached."""
        try:
            with self.client(uid) as client:
                return client.status()
        except ClientError:
            return {}

    def wait_until_all_vote(self, *uids: str) -> None:
        """
        Wait until none of *uids* is without memory, or sits links out, and all know their chain.

        Whoever came too late to found it does, on a busy machine; none may be killed meanwhile.
        """
        for uid in uids:
            self.wait(
                uid,
                lambda status: status.get("phase") == "serving" and bool(status.get("chain")),
            )

    def history(self, uid: str) -> list[HistoryLink]:
        """Return all links that *uid* keeps."""
        with self.client(uid) as client:
            return client.history(100_000, timeout_seconds=WAIT_SECONDS_MAX)

    def wait(self, uid: str, condition: Callable[[dict[str, Any]], bool]) -> None:
        """Wait until the status of *uid* is as *condition* wants it."""
        held = wait_until(lambda: condition(self.status(uid)), seconds=WAIT_SECONDS_MAX)
        assert held, (self.status(uid), self.processes[uid].lines[-30:])


@contextmanager
def running_cluster(
    directory: Path,
    *,
    master: bool,
    storage: str | None = None,
    settings: Mapping[str, float] = SETTINGS,
    options: Sequence[str] = (),
) -> Iterator[LiveCluster]:
    """Run three servers that all vote, and end them in any case."""
    cluster = LiveCluster(directory, master=master, storage=storage, settings=settings)
    try:
        cluster.start(*UIDS, options=options)
        cluster.wait_until_all_vote(*UIDS)
        yield cluster
    finally:
        clear_away(cluster.started)


def keeping(directory: Path, state: str) -> AbstractContextManager[LiveCluster]:
    """Run three servers with master leases that keep a *state*, and print no traffic."""
    return running_cluster(directory, master=True, options=["--state", state, "--quiet"])
