"""Real servers with a master, which nobody asks for anything."""

from itertools import pairwise
from pathlib import Path

import pytest
from tests.live.cluster import WAIT_SECONDS_MAX, running_cluster

from multipaxos.instruments.cli.processes import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

RENEWALS = 4


def test_a_cluster_at_rest_renews_its_lease_and_writes_nothing(tmp_path: Path) -> None:
    """A busy machine may cost a lease, and so a link: then the count begins again."""
    with running_cluster(tmp_path, master=True, options=["--quiet"]) as cluster:
        cluster.propose("A", "x")
        seen: list[tuple[object, float]] = []

        def has_rested() -> bool:
            files = sorted(path for path in cluster.state_directory.rglob("*") if path.is_file())
            written = [path.stat().st_mtime_ns for path in files]
            if seen and seen[-1][0] != written:
                seen.clear()
            if lease := cluster.status("A").get("lease"):
                seen.append((written, lease["seconds_left"]))
            renewals = sum(later > left for (_, left), (_, later) in pairwise(seen))
            return bool(files) and renewals >= RENEWALS

        assert wait_until(has_rested, seconds=WAIT_SECONDS_MAX)
        assert cluster.get("B") == "x"
