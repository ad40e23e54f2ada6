"""An idle server saves its state once a minute, to detect a failed disk."""

from pathlib import Path

from harness.virtual.cluster import Cluster

from multipaxos.runtime.node.node import DISK_PROBE_SECONDS


def test_a_server_probes_its_disk_a_minute_after_its_last_save(tmp_path: Path) -> None:
    # The cluster runs in virtual time. A master's lease renewals would cause saves of their own.
    cluster = Cluster(tmp_path, has_master=False, seed=1)
    storage = cluster.servers["A"].storage
    cluster.run(DISK_PROBE_SECONDS / 2)
    cluster.ask("SET k v")
    cluster.run()
    saves = storage.saves
    counts = []

    for seconds in (DISK_PROBE_SECONDS - 5, 10, DISK_PROBE_SECONDS - 10, 10):
        cluster.run(seconds)
        counts.append(storage.saves - saves)

    assert counts == [0, 1, 1, 2]
