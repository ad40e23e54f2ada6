"""The servers of the guided tour ``multipaxos demo``, which its steps query, kill and restart."""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TypeVar

from rich.text import Text
from typing_extensions import override

from multipaxos.chain.links import Chosen
from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.client import Client, ClientError, HistoryLink
from multipaxos.configuration.config import Config
from multipaxos.configuration.server_defaults import ServerDefaults
from multipaxos.health.statuses import fetch_status
from multipaxos.instruments.cli.server_harness import LocalCluster, loopback_servers, wait_until
from multipaxos.server_status import ServerStatus

UIDS = ("A", "B", "C")
WAIT_SECONDS_MAX = 120.0
"""Ten times what any step needs, so that only a very busy machine reaches it."""
HISTORY_COUNT = 1000

T = TypeVar("T")


class DemoCluster(LocalCluster):
    """Three servers on free ports. Every check queries the servers themselves."""

    wait_seconds_max = WAIT_SECONDS_MAX

    def __init__(self, directory: Path, *, colour: bool) -> None:
        """Choose ports, but start nothing yet. *colour* is for excerpts of the output."""
        options = ServerDefaults(quiet=False)  # The demo shows excerpts of the traffic.
        config = Config(cluster="demo", servers=loopback_servers(UIDS), options=options)
        super().__init__(directory, config)
        self._colour = colour

    # -- processes ---------------------------------------------------------------------------------

    def start(self, *uids: str, master: bool = False) -> None:
        """Start servers and wait until they are ready."""
        options = ["--elect-master"] if master else []
        self.launch(uids, options, colour=self._colour)

    def stop_all(self) -> None:
        """Stop all servers, as Ctrl+C would."""
        codes = {uid: process.terminate() for uid, process in self.processes.items()}
        verify(set(codes.values()) == {0}, f"not all servers ended cleanly: exit codes {codes}")

    @override
    def kill(self, *uids: str) -> None:
        """Kill these servers, and verify that they no longer answer."""
        super().kill(*uids)
        for uid in uids:
            verify(self.status(uid) is None, f"server {uid} outlived kill -9")

    # -- queries -----------------------------------------------------------------------------------

    def status(self, uid: str) -> ServerStatus | None:
        """Return the status of *uid*; None if it cannot be reached."""
        try:
            with Client([self.endpoints[uid]]) as client:
                return fetch_status(client, WAIT_SECONDS_MAX)
        except ClientError:
            return None

    def execute(self, uid: str, *command: str) -> Chosen:
        """Return the link and the result of *command*, sent through *uid*."""
        with Client([self.endpoints[uid]]) as client:
            outcome = client.execute(*command, timeout_seconds=WAIT_SECONDS_MAX)
        if not isinstance(outcome, Chosen):
            raise CliFailureError(f"server {uid} did not apply the update: {outcome}")
        return outcome

    def history(self, uid: str) -> list[HistoryLink]:
        """Return the links that *uid* keeps."""
        with Client([self.endpoints[uid]]) as client:
            return client.history(HISTORY_COUNT, timeout_seconds=WAIT_SECONDS_MAX)

    def wait_for(self, poll: Callable[[], T | None], failure_message: str) -> T:
        """Return the first true result of *poll*; fail the step if none comes in time."""
        if result := wait_until(poll, seconds=WAIT_SECONDS_MAX):
            return result
        raise CliFailureError(f"{failure_message} in {WAIT_SECONDS_MAX:.0f} seconds")

    def wait_for_status(
        self, uid: str, condition: Callable[[ServerStatus], bool], failure_message: str
    ) -> None:
        """Wait until the status of *uid* meets *condition*; fail the step if it never does."""
        self.wait_for(lambda: (status := self.status(uid)) and condition(status), failure_message)

    def check_reads(self, value: str, uids: Iterable[str] = UIDS) -> None:
        """Fail the step unless all of *uids* read *value*. The demo has one value and no keys."""
        results = {uid: self.execute(uid, "GET").result for uid in uids}
        verify(set(results.values()) == {value}, f'not all servers read "{value}": {results}')

    def wait_for_master(self, uids: Sequence[str] = UIDS) -> str:
        """Wait until exactly one of the servers *uids* holds a lease, and return its uid."""

        def master() -> str | None:
            holders = [uid for uid in uids if (status := self.status(uid)) and status.holds_lease]
            return holders[0] if len(holders) == 1 else None

        return self.wait_for(master, f"none of {', '.join(uids)} became master")

    def output_matching(self, uid: str, *substrings: str) -> list[Text]:
        """Return the output lines of the newest process of *uid* that contain any *substrings*."""
        return self.processes[uid].lines_with(*substrings)

    def output_of_link(self, uid: str, link: int) -> list[Text]:
        """Return what *uid* prints about *link*, until it learns that the link is decided."""
        decided = f"{uid}  link {link} = "
        self.wait_for(
            lambda: bool(self.output_matching(uid, decided)), f"{uid} did not learn link {link}"
        )
        # Omit the Sync messages, with which servers tell each other how far they are in the chain.
        lines = [
            line for line in self.output_matching(uid, f"link {link} ") if "Sync" not in line.plain
        ]
        end = next(index for index, line in enumerate(lines) if decided in line.plain)
        return lines[: end + 1]


def verify(condition: bool, failure_message: str) -> None:
    """Fail the step with *failure_message* unless *condition* holds."""
    if not condition:
        raise CliFailureError(failure_message)
