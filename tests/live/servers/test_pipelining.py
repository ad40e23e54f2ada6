"""
Pipelining: real servers with a round trip of 40 ms keep many links in flight.

``tools.storm`` provides the faults and the load.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX
from tools.storm import faults
from tools.storm.cluster import StormCluster
from tools.storm.load import COUNTERS, Load
from typing_extensions import override

from multipaxos.instruments.cli.server_harness import wait_until

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


class HighLatencyCluster(StormCluster):
    """Three distant servers, each with a trace of its own."""

    @override
    def start(self, *uids: str, options: Sequence[str] = (), **process_options: Any) -> None:
        for uid in uids:
            super().start(
                uid, options=[*options, "--trace", str(self._trace_path(uid))], **process_options
            )

    def count_in_trace(self, uid: str, text: str, start: int = 0) -> int:
        """Count *text* in the trace of server *uid*, from the byte offset *start*."""
        with self._trace_path(uid).open("rb") as trace:
            trace.seek(start)
            return trace.read().count(text.encode())

    def wait_for_pipelined_accepts(self, *uids: str) -> None:
        for uid in uids:
            start = self._trace_path(uid).stat().st_size
            assert wait_until(
                lambda uid=uid, start=start: self.count_in_trace(uid, "accepted early", start) >= 8,  # type: ignore[misc]
                seconds=WAIT_SECONDS_MAX,
            )

    def start_load(self) -> Load:
        return Load(self, connections=COUNTERS)

    def _trace_path(self, uid: str) -> Path:
        return self.directory / f"{uid}.ndjson"


@pytest.fixture(name="cluster")
def _cluster(tmp_path: Path) -> Iterator[HighLatencyCluster]:
    cluster = HighLatencyCluster(tmp_path, round_trip_seconds=0.04)
    yield cluster
    cluster.close()


@pytest.mark.release
def test_crashes_pauses_and_partitions_with_links_in_flight_lose_no_write(
    cluster: HighLatencyCluster,
) -> None:
    cluster.launch(*UIDS)
    cluster.wait_until_healthy()
    load = cluster.start_load()

    for fault in (
        faults.master_dies,
        faults.master_sleeps,
        faults.master_is_cut_off,
        faults.all_die,
    ):
        cluster.wait_for_pipelined_accepts(*UIDS)
        fault(cluster, load.wait_for_more)
        cluster.wait_until_healthy()

    load.finish()


def test_servers_without_pipelining_stay_full_members(
    cluster: HighLatencyCluster, tmp_path: Path
) -> None:
    slow_election_config = tmp_path / "slow-election.toml"  # The delay lets A win.
    slow_election_config.write_text(
        cluster.config_path.read_text().replace("_max = 0.2", "_max = 1000.0")
    )
    follower_options = ["--quiet", "--config", str(slow_election_config)]
    cluster.launch("A")
    cluster.launch("B", "C", options=follower_options)
    cluster.wait_until_healthy()
    load = cluster.start_load()
    cluster.wait_for_status("A", lambda status: status["master"] == "A")
    cluster.wait_for_pipelined_accepts(*UIDS)

    for options in (["--without", "pipelining"], ["--plain"]):
        cluster.kill("C")  # Its disk holds early votes.
        cluster.launch("C", options=[*follower_options, *options])
        cluster.wait_for_pipelined_accepts("A", "B")
        cluster.kill("B")
        load.wait_for_more()
        cluster.launch("B", options=follower_options)
        cluster.wait_until_healthy()

    load.finish()
