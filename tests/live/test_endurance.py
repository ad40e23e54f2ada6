"""Clients count while everything that may happen in a year happens to the servers, one by one."""

from pathlib import Path

import pytest
from tests.endurance.cluster import SecuredCluster
from tests.endurance.faults import ALL
from tests.endurance.load import Load
from tests.live.cluster import UIDS

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


def test_each_increment_is_applied_once_under_all_faults(tmp_path: Path) -> None:
    """The short form of ``python -m tests.endurance``: each fault lasts a few increments."""
    cluster = SecuredCluster(tmp_path)
    try:
        cluster.launch(*UIDS)
        cluster.recover()
        load = Load(cluster.addresses, ca_file=cluster.authority.file, counts_a_second=100)
        load.wait_for_more()

        for fault in ALL:
            fault(cluster, load.wait_for_more)
            cluster.recover()
            load.wait_for_more()

        cluster.check(load.end())
    finally:
        cluster.end()
