"""``multipaxos cluster --lab``: run the servers, and the lab, a web UI that controls them."""

import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from twisted.internet.task import LoopingCall
from typing_extensions import override

from multipaxos.chain.links import Chosen
from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.client import ClientError
from multipaxos.configuration.config import Config, ConfigError
from multipaxos.health.statuses import fetch_status
from multipaxos.instruments.cli.cluster_children import ChildServers
from multipaxos.instruments.cli.lab_launcher import open_lab
from multipaxos.instruments.cli.server_harness import handle_termination_signals
from multipaxos.instruments.lab.exercises import check_in_sandbox
from multipaxos.instruments.lab.live import LiveCluster
from multipaxos.instruments.lab.live.cards import Card
from multipaxos.instruments.lab.live.stream import EventStream, TraceTail
from multipaxos.instruments.lab.service import LabService
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Failure
from multipaxos.server_status import ServerStatus
from multipaxos.system.clock import boot_seconds
from multipaxos.trace import printable
from multipaxos.trace.descriptions.values import brief_state

REQUEST_TIMEOUT_SECONDS = 3.0
REPLY_WAIT_SECONDS = 0.5
"""The page is frozen while it waits for an answer, so after this long it stops waiting."""
CONCURRENT_WRITES_MAX = 4
POLL_SECONDS = 0.2


def run_with_lab(
    config: Config, options: Sequence[str], machine_kind: str, *, port: int, opens_browser: bool
) -> int:
    """
    Run the servers of *config*, with the state machine *machine_kind*, and the lab, until Ctrl+C.

    Returns the exit code. Raises CliFailureError if the lab cannot listen.
    """
    with ExitStack() as stack:
        traces = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="multipaxos-lab-")))
        has_keys = machine_kind != Register.kind  # A register's value has the empty key.
        children = _LabControlledServers(config, options, traces, has_keys=has_keys)
        stack.callback(children.terminate)
        for uid in config.servers:
            children.strike("restart", uid)  # The first start works like a restart.
        tails = [TraceTail(path) for path in children.trace_paths.values()]
        live = LiveCluster(tuple(config.servers), EventStream(tails, clock=boot_seconds), children)
        notice = "The page can make the servers drop, delay and block messages on purpose."
        service = LabService(live=live, check_solution=check_in_sandbox)
        reactor = open_lab(service, port, opens_browser=opens_browser, notice=notice)
        handle_termination_signals(lambda *_: reactor.callFromThread(_stop, reactor))
        LoopingCall(children.report_exits).start(POLL_SECONDS)
        reactor.run(installSignalHandlers=False)
    return 0


def _stop(reactor: Any) -> None:
    if reactor.running:
        reactor.stop()


class _LabControlledServers(ChildServers):
    """Servers that the lab controls."""

    def __init__(
        self, config: Config, options: Sequence[str], directory: Path, *, has_keys: bool
    ) -> None:
        super().__init__()
        self.trace_paths = {uid: directory / f"{uid}.ndjson" for uid in config.servers}
        self._config = config
        self._options = options
        self._has_keys = has_keys
        self._paused: set[str] = set()
        thread_count = CONCURRENT_WRITES_MAX + len(config.servers)
        self._request_pool = ThreadPoolExecutor(thread_count, thread_name_prefix="ask")
        """The threads that wait for the servers' answers."""
        self._status_requests: dict[str, Future[None]] = {}
        """The newest status request to each server. At most one per server is pending."""
        self._statuses: dict[str, ServerStatus | None] = {}
        """Each server's last reply to a status request; None if the request failed."""

    @override
    def terminate(self) -> None:
        super().terminate()
        # Pending requests now fail, because the servers have exited.
        self._request_pool.shutdown(cancel_futures=True)

    # -- called by the lab -------------------------------------------------------------------------

    def state(self, uid: str) -> str:
        if self.processes[uid].exit_code is not None:
            return "down"
        return "paused" if uid in self._paused else "up"

    def card(self, uid: str) -> Card | None:
        """Summarize the last status that *uid* has reported, and request the next one."""
        if self.state(uid) != "up":
            self._statuses[uid] = None
            return None
        request = self._status_requests.get(uid)
        if request is None or request.done():
            self._status_requests[uid] = self._request_pool.submit(self._fetch_status, uid)
        status = self._statuses.get(uid)
        return None if status is None else card_of(status)

    def strike(self, action: str, uid: str) -> None:
        """Restart, pause, resume or kill the server *uid*."""
        self._paused.discard(uid)
        if action == "restart":
            options = [*self._options, "--faults-from-stdin", "--trace", str(self.trace_paths[uid])]
            self.start(uid, options, accepts_input=True)
        elif action == "pause":
            self._paused.add(uid)
            self.processes[uid].pause()
        elif action == "resume":
            self.processes[uid].resume()
        else:
            self.processes[uid].kill()

    def tell(self, uid: str, line: str) -> None:
        """Write a fault injection command to the server's standard input."""
        self.processes[uid].send_line(line)

    def ask(self, uid: str, value: str) -> str:
        """Write *value* through the server *uid*, and return a message for the user."""
        future = self._request_pool.submit(self._set_value, uid, value)
        try:
            return future.result(REPLY_WAIT_SECONDS)
        except TimeoutError:
            return f"{uid} has not answered yet; see below what it is doing."

    # -- helpers -----------------------------------------------------------------------------------

    def _fetch_status(self, uid: str) -> None:
        targets = TargetServers.from_config(self._config, REQUEST_TIMEOUT_SECONDS, uid)
        try:
            with targets.client() as client:
                self._statuses[uid] = fetch_status(client, REQUEST_TIMEOUT_SECONDS)
        except ClientError:
            self._statuses[uid] = None

    def _set_value(self, uid: str, value: str) -> str:
        # Not a store, which would turn to another server if this one is cut off.
        targets = TargetServers.from_config(self._config, REQUEST_TIMEOUT_SECONDS, uid)
        arguments = value.split(maxsplit=1) if self._has_keys else ["", value]
        started_at = time.monotonic()
        try:
            with targets.client() as client:
                outcome = client.execute("SET", *arguments, timeout_seconds=REQUEST_TIMEOUT_SECONDS)
        except (ClientError, ConfigError) as error:
            return str(error)
        if not isinstance(outcome, Chosen):
            return f"{uid} has not confirmed the value: {outcome.reason}"
        if isinstance(outcome.result, Failure):
            return f"{uid} rejects that: {outcome.result.text}"
        milliseconds = (time.monotonic() - started_at) * 1000
        return f"{uid} has set {printable(value, length_max=60)} after {milliseconds:.1f} ms."


def card_of(status: ServerStatus) -> Card:
    """Return what the lab shows of a server with this *status*."""
    if status.link < 0:
        return Card()
    value = status.value if status.value and status.has_keys else brief_state(status.value)
    return Card(link=status.link, value=value, is_master=status.holds_lease)
