"""What the tests of the explorer share."""

import gc
from collections.abc import Iterator

import pytest

from multipaxos.instruments.exploration.chain.server import ChainServer


@pytest.fixture(autouse=True)
def _collecting_afterwards(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """
    Free a search's objects when the test ends: until then, the search keeps them all.

    Most belong to its servers. Emptying a server frees them in one pass, where the collector
    needs several.
    """
    servers: list[ChainServer] = []
    original_post_init = ChainServer.__post_init__

    def record_server(server: ChainServer) -> None:
        servers.append(server)
        original_post_init(server)

    monkeypatch.setattr(ChainServer, "__post_init__", record_server)
    gc.disable()
    yield
    for server in servers:
        vars(server).clear()
    gc.collect(0)
    gc.enable()
