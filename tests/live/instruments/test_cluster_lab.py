"""Tests of ``multipaxos cluster --lab``: real servers, with the lab to inject faults."""

import json
import os
import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from tests.live.fork_server import sighup_disposition

from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import loopback_servers, wait_until, write_config

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

WAIT_SECONDS = 60.0
URL_PATTERN = re.compile(r"(http://127\.0\.0\.1:\d+)/\?token=(\S+)\n")


class LabProcess:
    """A ``multipaxos cluster --lab`` process with three servers, and a client for its API."""

    def __init__(self, directory: Path) -> None:
        config = Config(cluster="lab", servers=loopback_servers("ABC"))
        path = directory / "cluster.toml"
        write_config(path, config)
        self.output_path = directory / "output"
        with self.output_path.open("w") as output:
            self.process = subprocess.Popen(
                [
                    sys.executable,
                    *("-m", "multipaxos", "cluster", "--lab", "--port", "0", "--no-browser"),
                    *("--config", str(path), "--state-dir", str(directory / "state"), "--quiet"),
                ],
                stdout=output,
                stderr=subprocess.STDOUT,
            )
        url_match = wait_until(lambda: URL_PATTERN.search(self.printed), seconds=WAIT_SECONDS)
        if url_match is None:
            self.stop()
            pytest.fail(f"The lab printed no link: {self.printed}")
        self.address, self.token = url_match[1], url_match[2]
        self.next_event_index = 0
        self.events: list[Mapping[str, Any]] = []

    @property
    def printed(self) -> str:
        # Reopen the file: a seek on the descriptor that the lab inherited would make it overwrite
        # its output.
        return self.output_path.read_text(encoding="utf-8")

    @property
    def pids(self) -> list[int]:
        """The process ids of all servers that were ever started."""
        return [
            int(number) for number in re.findall(r"of cluster lab, process (\d+)", self.printed)
        ]

    def call_api(self, name: str, **body: Any) -> Any:
        """Post *body* to the API endpoint *name*, and return the reply."""
        request = urllib.request.Request(  # noqa: S310 - of the test's own server
            f"{self.address}/api/{name}",
            data=json.dumps(body).encode(),
            headers={"X-Lab-Token": self.token},
        )
        with urllib.request.urlopen(request, timeout=WAIT_SECONDS) as reply:  # noqa: S310 - the same
            return json.load(reply)

    def perform(self, **body: Any) -> str:
        """Request a fault or a write, and return the reply's message."""
        message: str = self.call_api("live/fault", **body)["text"]
        return message

    def wait_for(self, condition: Callable[[Mapping[str, Any]], bool]) -> None:
        """Poll the cluster's state, collecting its events, until *condition* holds."""

        def poll() -> bool:
            state = self.call_api("live", since=self.next_event_index)
            self.next_event_index = state["next"]
            self.events += state["events"]
            return condition(state)

        assert wait_until(poll, seconds=WAIT_SECONDS), self.printed

    def set(self, server: str, value: str) -> None:
        """Write *value* through *server*, retrying until it succeeds."""
        assert wait_until(
            lambda: "has set" in self.perform(action="propose", server=server, value=value),
            seconds=WAIT_SECONDS,
        ), self.printed

    def stop(self) -> None:
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
            self.process.wait(WAIT_SECONDS)


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[LabProcess]:
    lab = LabProcess(tmp_path)
    yield lab
    lab.stop()


def is_running(pid: int) -> bool:
    """Return whether the process *pid* exists and is not a zombie."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[0]
    except OSError:
        return False
    return state != "Z"


def test_a_real_cluster_recovers_from_faults_injected_by_the_page(lab: LabProcess) -> None:
    lab.set("A", "first")
    # Without saved state, B would need both other servers to rejoin, and C will be paused.
    lab.wait_for(lambda _: any(_is_saved(event, "B") for event in lab.events))

    lab.perform(action="kill", server="B")
    lab.wait_for(lambda state: state["servers"]["B"] == "down")
    lab.set("A", "without B")
    lab.perform(action="restart", server="B")
    lab.wait_for(lambda state: state["servers"]["B"] == "up")

    lab.perform(action="pause", server="C")
    lab.wait_for(lambda state: state["servers"]["C"] == "paused")
    lab.set("A", "without C")
    lab.perform(action="resume", server="C")

    lab.perform(action="network", blocked=[["A", "C"]], loss=0.0, delay_seconds=0.0)
    lab.set("A", "with B")
    lab.wait_for(lambda _: any(event["kind"] == "dropped" for event in lab.events))
    lab.perform(action="network", blocked=[])
    lab.set("C", "healed")
    lab.wait_for(lambda _: any(_is_healed_value_chosen(event) for event in lab.events))

    run = lab.call_api("live/freeze", since=0, until=lab.next_event_index)
    lost = [event for event in lab.events if event["kind"] == "dropped"]
    assert {(event["sender"], event["receiver"]) for event in lost} == {("A", "C")}
    assert {event["reason"] for event in lost} == {"partition on purpose"}
    assert {"crashed", "paused", "resumed", "wires"} <= {event["kind"] for event in lab.events}
    assert len(run["decisions"]) >= 5
    assert run["violations"] == []


def _is_saved(event: Mapping[str, Any], server: str) -> bool:
    return bool(event["kind"] == "saved" and event["server"] == server)


def _is_healed_value_chosen(event: Mapping[str, Any]) -> bool:
    value = event.get("link")
    # A server either counts the quorum itself ("resolved"), or is told by a peer ("learned").
    return event["kind"] in ("resolved", "learned") and "healed" in json.dumps(value)


def test_an_invalid_action_is_refused_and_the_cluster_continues(lab: LabProcess) -> None:
    with pytest.raises(urllib.error.HTTPError) as error:
        lab.perform(action="restart", server="A")

    with error.value as response:
        assert "nothing to restart" in json.load(response)["error"]
    lab.set("A", "still here")


def test_the_page_keeps_updating_while_a_request_is_unanswered(lab: LabProcess) -> None:
    lab.set("A", "x")
    for server in "BC":
        lab.perform(action="kill", server=server)

    message = lab.perform(action="propose", server="A", value="alone")

    assert message.startswith("A has not answered yet")
    lab.wait_for(lambda _: any("alone" in json.dumps(event) for event in lab.events))


def test_a_paused_server_does_not_block_the_lab(lab: LabProcess) -> None:
    """The many network changes would fill the pipe to the paused server."""
    lab.perform(action="pause", server="C")
    blocked = [[sender, receiver] for sender in "ABC" for receiver in "ABC" if sender != receiver]

    for number in range(1000):
        lab.perform(action="network", blocked=blocked, loss=number / 1000)
    lab.perform(action="network", blocked=[["C", "A"]])
    lab.perform(action="resume", server="C")

    lab.wait_for(lambda _: any(_is_dropped_between(event, "C", "A") for event in lab.events))
    lab.perform(action="network")
    lab.set("C", "goes on")


def _is_dropped_between(event: Mapping[str, Any], sender: str, receiver: str) -> bool:
    route = (event.get("sender"), event.get("receiver"))
    return bool(event["kind"] == "dropped" and route == (sender, receiver))


def test_ctrl_c_ends_all_servers_even_a_paused_one(lab: LabProcess) -> None:
    lab.set("A", "x")
    lab.perform(action="pause", server="B")

    lab.process.send_signal(signal.SIGINT)

    assert lab.process.wait(WAIT_SECONDS) == 0
    assert not [pid for pid in lab.pids if is_running(pid)]


def test_a_lab_under_nohup_outlives_its_terminal(tmp_path: Path) -> None:
    with sighup_disposition(signal.SIG_IGN):
        lab = LabProcess(tmp_path)
    try:
        lab.process.send_signal(signal.SIGHUP)

        lab.set("A", "still here")
    finally:
        lab.stop()


# "unforked" bypasses the fork server, so that the processes have their real parents.
@pytest.mark.usefixtures("unforked")
def test_no_server_outlives_a_lab_that_is_killed(lab: LabProcess) -> None:
    lab.set("A", "x")
    lab.perform(action="pause", server="B")
    pids = lab.pids

    os.kill(lab.process.pid, signal.SIGKILL)
    lab.process.wait(WAIT_SECONDS)

    assert len(pids) == 3
    assert wait_until(lambda: not any(map(is_running, pids)), seconds=WAIT_SECONDS)


def test_a_port_in_use_is_reported_and_no_server_is_left(lab: LabProcess, tmp_path: Path) -> None:
    port = lab.address.rpartition(":")[2]
    config = Config(cluster="other", servers=loopback_servers("ABC"))
    write_config(tmp_path / "other.toml", config)

    result = subprocess.run(
        [
            sys.executable,
            *("-m", "multipaxos", "cluster", "--lab", "--port", port, "--no-browser", "--quiet"),
            *("--config", str(tmp_path / "other.toml"), "--state-dir", str(tmp_path / "other")),
        ],
        capture_output=True,
        text=True,
        timeout=WAIT_SECONDS,
        check=False,
    )

    assert result.returncode == 1
    assert f"cannot listen on port {port}" in result.stderr
    pids = [int(number) for number in re.findall(r"process (\d+)", result.stdout)]
    assert not [pid for pid in pids if is_running(pid)]
