"""When a keeper takes its silent Valkey for hung."""

from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from tests.valkey.world import World

from multipaxos.valkey import child
from multipaxos.valkey.control import SILENCE_SECONDS_MAX
from multipaxos.valkey.errors import ValkeyError


@pytest.mark.parametrize("is_primary", [False, True])
def test_silent_valkey_is_replaced_only_once_it_stops_computing(
    world: World, monkeypatch: pytest.MonkeyPatch, is_primary: bool
) -> None:
    """A long command is silent, and so is a script below its lua-time-limit."""
    valkey: Any = SimpleNamespace(is_primary=is_primary, silent_seconds=0)
    ticks = count()
    monkeypatch.setattr(child, "_processor_ticks", lambda _: min(next(ticks), 100))

    watching = world.loop.create_task(child._watch_silence(valkey, pid=1))  # noqa: SLF001
    world.run(100)
    assert not watching.done()
    world.run(SILENCE_SECONDS_MAX + 2)

    assert isinstance(watching.exception(), ValkeyError)
