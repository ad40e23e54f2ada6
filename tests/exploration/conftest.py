"""Speeds up garbage collection in the model checker's tests."""

import gc
from collections.abc import Iterator

import pytest

from multipaxos.instruments.exploration.chain.server import ChainServer


@pytest.fixture(autouse=True)
def _defer_garbage_collection(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """
    Defer garbage collection to the end of the test, because a search keeps all its objects alive.

    Most objects belong to the model's servers. Clearing a server frees them in one pass, where the
    collector needs several.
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
