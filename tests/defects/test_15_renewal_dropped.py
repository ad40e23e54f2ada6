"""Defect 15 of the original: a master dropped its lease renewal while a write was pending."""

from functools import partial
from itertools import pairwise

import pytest
from tests.defects.support import WITH_MASTER, RecordingCluster

from multipaxos.composition import compose
from multipaxos.instruments.simulation.network import NetworkModel

SLOW_NETWORK = NetworkModel(delay_seconds_min=0.02, delay_seconds_max=0.04)


@pytest.mark.slow
def test_a_busy_master_renews_its_lease() -> None:
    cluster = RecordingCluster(replica_class=compose(WITH_MASTER), weather=SLOW_NETWORK)
    cluster.start()
    master = cluster.wait_for_master()
    start = cluster.time.now
    idle: list[float] = []

    def submit_write(number: int) -> None:
        if not master.replica.queue:
            idle.append(cluster.time.now)
        cluster.submit_write(master.uid, f"{number}")

    cluster.submit_write(master.uid, "first")
    for number in range(400):
        cluster.time.call_at(start + number * 0.025, partial(submit_write, number))
    cluster.run_for(10)

    assert idle == []
    assert cluster.trusting() == [master.uid]
    assert cluster.events("lease ended") == []
    began = [e.seconds for e in cluster.events("lease began")]
    assert {e.server for e in cluster.events("lease began")} == {master.uid}
    assert len(began) >= 8
    lease_seconds = cluster.settings.held_lease_seconds
    assert all(later - earlier < lease_seconds for earlier, later in pairwise(began))
    assert len(cluster.written_values(master.uid)) > 100
