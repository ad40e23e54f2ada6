"""Defect 5 of the original: a master extended its lease as soon as it requested the renewal."""

import pytest
from tests.defects.support import WITH_MASTER, RecordingCluster

from composable_paxos import Accept
from multipaxos.chain.links import NewMaster
from multipaxos.composition import compose


@pytest.mark.parametrize("seed", range(3))
def test_asking_for_a_renewal_extends_no_lease(seed: int) -> None:
    """The original restarted its lease timer even without a reply, and had two masters for 9 s."""
    replica_class = compose(WITH_MASTER)
    cluster = RecordingCluster(seed=seed, replica_class=replica_class)
    cluster.start()
    old_master = cluster.wait_for_master()
    others = [uid for uid in cluster.uids if uid != old_master.uid]
    cut_off_at = cluster.time.now
    cluster.partition([old_master.uid], others)

    cluster.run_for(cluster.settings.held_lease_seconds)
    lease_holders = cluster.trusting()
    renewals = [
        accept
        for accept in cluster.sent(Accept, by=old_master.uid, since=cut_off_at)
        if isinstance(accept.value, NewMaster)
    ]
    elected = cluster.run_until(lambda: cluster.trusting() != [], limit_seconds=5)

    assert renewals != []
    assert lease_holders == []
    assert elected
    assert cluster.trusting()[0] in others
