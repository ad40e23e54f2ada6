"""Tests when a keeper, the process that supervises a Valkey server, decides that Valkey hangs."""

from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from tests.valkey.simulation import KeeperSimulation

from multipaxos.valkey import child_process
from multipaxos.valkey.control import UNRESPONSIVE_SECONDS_MAX
from multipaxos.valkey.errors import ValkeyError


@pytest.mark.parametrize("is_primary", [False, True])
def test_unresponsive_valkey_is_replaced_only_once_it_stops_using_the_cpu(
    simulation: KeeperSimulation, monkeypatch: pytest.MonkeyPatch, is_primary: bool
) -> None:
    """Valkey does not respond during a slow command, or a script below its lua-time-limit."""
    valkey: Any = SimpleNamespace(is_primary=is_primary, unresponsive_seconds=0)
    ticks = count()
    monkeypatch.setattr(child_process, "_processor_ticks", lambda _: min(next(ticks), 100))

    watchdog = simulation.loop.create_task(child_process._watch_for_hang(valkey, pid=1))  # noqa: SLF001
    simulation.run(100)  # Seconds of virtual time.
    assert not watchdog.done()
    simulation.run(UNRESPONSIVE_SECONDS_MAX + 2)

    assert isinstance(watchdog.exception(), ValkeyError)
