"""An idle master renews its lease without writing to disk."""

from itertools import pairwise
from pathlib import Path

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, running_cluster

from multipaxos.instruments.cli.server_harness import wait_until

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

RENEWALS = 4


def test_an_idle_cluster_renews_its_lease_without_disk_writes(tmp_path: Path) -> None:
    """On a busy machine the lease may expire, which causes a write. The count then restarts."""
    with running_cluster(tmp_path, master=True, options=["--quiet"]) as cluster:
        cluster.propose("A", "x")  # Write the replicated value through server A.
        samples: list[tuple[object, float]] = []

        def has_renewed_without_writes() -> bool:
            files = sorted(path for path in cluster.state_directory.rglob("*") if path.is_file())
            modification_times = [path.stat().st_mtime_ns for path in files]
            if samples and samples[-1][0] != modification_times:
                samples.clear()
            if lease := cluster.status("A").get("lease"):
                samples.append((modification_times, lease["seconds_left"]))
            renewals = sum(later > earlier for (_, earlier), (_, later) in pairwise(samples))
            return bool(files) and renewals >= RENEWALS

        assert wait_until(has_renewed_without_writes, seconds=WAIT_SECONDS_MAX)
        assert cluster.get("B") == "x"
