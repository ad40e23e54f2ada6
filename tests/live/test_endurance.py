"""Clients count while everything that may happen in a year happens to the servers, one by one."""

from pathlib import Path

import pytest
from tests.endurance.faults import ALL
from tests.endurance.load import Load
from tests.endurance.patient import Patient
from tests.live.cluster import UIDS

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


def test_each_increment_is_applied_once_under_all_faults(tmp_path: Path) -> None:
    """The short form of ``python -m tests.endurance``: each fault lasts a few increments."""
    patient = Patient(tmp_path)
    try:
        patient.launch(*UIDS)
        patient.recover()
        load = Load(patient.addresses, ca_file=patient.authority.file, counts_a_second=100)
        load.wait_for_more()

        for fault in ALL:
            fault(patient, load.wait_for_more)
            patient.recover()
            load.wait_for_more()

        patient.check(load.end())
    finally:
        patient.end()
