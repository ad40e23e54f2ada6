"""Real servers that are 40 ms apart, and so keep many links in flight."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from tests.live.cluster import UIDS, WAIT_SECONDS_MAX
from tests.live.test_upgrade import BEFORE_QUOTA, program_of
from tools.storm import faults
from tools.storm.cluster import StormCluster
from tools.storm.load import COUNTERS, Load
from typing_extensions import override

from multipaxos.instruments.cli.processes import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


class Distant(StormCluster):
    """Three distant servers, each with a trace of its own."""

    @override
    def start(self, *uids: str, options: Sequence[str] = (), **how: Any) -> None:
        for uid in uids:
            super().start(uid, options=[*options, "--trace", str(self._trace(uid))], **how)

    def count(self, uid: str, words: str, start: int = 0) -> int:
        """Return how often *words* appear in the trace of *uid*, from the byte *start* on."""
        with self._trace(uid).open("rb") as trace:
            trace.seek(start)
            return trace.read().count(words.encode())

    def wait_for_early_votes(self, *uids: str) -> None:
        """Wait until each of *uids* has cast several more."""
        for uid in uids:
            start = self._trace(uid).stat().st_size
            assert wait_until(
                lambda uid=uid, start=start: self.count(uid, "accepted early", start) >= 8,  # type: ignore[misc]
                seconds=WAIT_SECONDS_MAX,
            )

    def load(self) -> Load:
        """Start clients at all servers that never rest."""
        return Load(self, connections=COUNTERS)

    def _trace(self, uid: str) -> Path:
        return self.directory / f"{uid}.ndjson"


@pytest.fixture(name="cluster")
def _cluster(tmp_path: Path) -> Iterator[Distant]:
    cluster = Distant(tmp_path, round_trip_seconds=0.04)
    yield cluster
    cluster.end()


def test_kills_pauses_and_cuts_in_a_window_lose_nothing(cluster: Distant) -> None:
    """No increment is applied twice either, and no read at any server is stale."""
    cluster.launch(*UIDS)
    cluster.recover()
    load = cluster.load()

    for fault in (
        faults.master_dies,
        faults.master_sleeps,
        faults.master_is_cut_off,
        faults.all_die,
    ):
        cluster.wait_for_early_votes(*UIDS)
        fault(cluster, load.wait_for_more)
        cluster.recover()

    load.finish()


def test_servers_without_pipelining_stay_full_members(cluster: Distant, tmp_path: Path) -> None:
    """Those of the last release get no message that they do not know. Each helps to decide."""
    modest = tmp_path / "modest.toml"  # With it, a server leaves the election to A.
    modest.write_text(cluster.config_path.read_text().replace("_max = 0.2", "_max = 1000.0"))
    follower = ["--quiet", "--config", str(modest)]
    cluster.launch("A")
    cluster.launch("B", "C", options=follower, program=program_of(BEFORE_QUOTA, tmp_path))
    cluster.recover()
    load = cluster.load()
    for uid in "BC":
        cluster.wait("A", lambda status: status["master"] == "A")
        load.wait_for_more(8 * COUNTERS)
        assert cluster.count(uid, "malformed") == cluster.count("A", "accepted early") == 0
        cluster.processes[uid].terminate()
        cluster.launch(uid, options=follower)
        cluster.recover()
    cluster.wait_for_early_votes(*UIDS)

    for options in (["--without", "pipelining"], ["--plain"]):
        cluster.kill("C")  # Its disk holds early votes.
        cluster.launch("C", options=[*follower, *options])
        cluster.wait_for_early_votes("A", "B")
        cluster.kill("B")
        load.wait_for_more()
        cluster.launch("B", options=follower)
        cluster.recover()

    load.finish()
