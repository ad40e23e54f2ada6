"""Defect 3 of the original: milliseconds were passed where seconds were expected."""

from dataclasses import fields
from pathlib import Path

import pytest
from tests.defects.support import RecordingCluster
from twisted.internet.task import Clock

from composable_paxos import Accept, Prepare, Promise
from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import ConfigError, load_config
from multipaxos.loop.timers import BootTimeClock


def test_a_lost_accept_is_repeated_after_a_second() -> None:
    """The original meant to retransmit every second, but did so after 1000 seconds."""
    cluster = RecordingCluster(manual=True)
    cluster.start()
    cluster.submit_write("A", "x")
    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    cluster.drop_all()
    first = len(cluster.sent(Accept, by="A"))

    cluster.run_for(Settings().retransmit_seconds - 0.01)
    before = len(cluster.sent(Accept, by="A"))
    cluster.run_for(0.02)

    assert before == first
    assert len(cluster.sent(Accept, by="A")) == 2 * first
    cluster.deliver("A->B", Accept)
    chosen_links = cluster.invariants.chosen
    assert 1 in chosen_links


def test_the_real_clock_takes_seconds() -> None:
    reactor = Clock()
    fired: list[float] = []
    clock = BootTimeClock(reactor, seconds=reactor.seconds)

    clock.call_at(clock.seconds() + 1.0, lambda _: fired.append(clock.seconds()), "lease")
    reactor.advance(0.9)
    before = list(fired)
    reactor.advance(0.1)

    assert before == []
    assert fired == [1.0]


def test_every_time_setting_names_its_unit() -> None:
    times = [field.name for field in fields(Settings) if field.type is float]

    assert [name for name in times if "_seconds" not in name] == ["clock_rate_error"]


def test_a_time_that_can_only_be_milliseconds_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(
        'cluster = "main"\n'
        '[servers.A]\npeer = "127.0.0.1:7101"\nclient = "127.0.0.1:7001"\n'
        "[settings]\nlease_seconds = 10000\n"
    )

    with pytest.raises(ConfigError, match=r"settings\.lease_seconds must be .* at most 3600"):
        load_config(path)
