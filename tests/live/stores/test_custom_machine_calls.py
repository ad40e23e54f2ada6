"""With a custom state machine, each client method works or says that it needs the built-in one."""

import inspect
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX
from tests.runtime.test_custom_machine import Seats, WithoutChanges

from multipaxos import (
    BlockingReplicatedValue,
    CommandError,
    ReplicatedDict,
    ReplicatedValue,
    connect,
    recipes,
)
from multipaxos.configuration.config import Config
from multipaxos.embedding.replicated_value import EmbeddedOptions
from multipaxos.instruments.cli.server_harness import loopback_servers
from multipaxos.testing import SINGLE_SERVER_SETTINGS

pytestmark = pytest.mark.live

SINGLE_KEY_METHODS = (
    "get delete exists seconds_left increment get_many get_versions get_prefix delete_prefix"
)
ARGUMENTS_BY_METHOD = {
    **dict.fromkeys([*SINGLE_KEY_METHODS.split(), "keys", "scan", "stale_get"], ("k",)),
    **dict.fromkeys(["set", "append", "expire", "compare_and_set"], ("k", 1)),
    "set_many": ({"k": 1},),
    "transaction": ({}, ("BOOK", "1A", "5")),
    "size": (),
}


@pytest.fixture(scope="module", params=["embedded", "client"])
def store(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Any]:
    """Yield a store of one server that runs Seats."""
    config = Config(cluster="main", servers=loopback_servers("A"), settings=SINGLE_SERVER_SETTINGS)
    options: EmbeddedOptions = {"directory": tmp_path_factory.mktemp("state"), "state": Seats}
    with BlockingReplicatedValue(
        "A", config, timeout_seconds=WAIT_SECONDS_MAX, **options
    ) as server:
        server.wait_until_ready()
        with connect(config, timeout_seconds=WAIT_SECONDS_MAX) as client:
            yield server if request.param == "embedded" else client


def test_key_methods_and_recipes_require_the_built_in_state_machine(store: Any) -> None:
    counts = ReplicatedDict(store, "dict/", type=int)
    queue = recipes.Queue(store, key="k")
    lock_classes = recipes.Lock, recipes.ReadLock, recipes.WriteLock, recipes.Election
    calls: list[Callable[[], Any]] = [
        *(
            partial(getattr(store, name), *arguments)
            for name, arguments in ARGUMENTS_BY_METHOD.items()
        ),
        *(lock_class(store, key="k").__enter__ for lock_class in lock_classes),
        recipes.Semaphore(store, key="k", permits=2).__enter__,
        partial(recipes.Configuration, store, prefix="k", json=False),
        recipes.Barrier(store, key="k", parties=2).wait,
        recipes.Party(store, key="k").join,
        recipes.Counter(store, key="k").add,
        partial(recipes.Session(store).hold, "k"),
        partial(queue.put, "item"),
        queue.take,
        partial(counts.update, k=1),
        store.atomic(counts.copy),
    ]

    for call in calls:
        with pytest.raises(CommandError, match="needs the built-in state machine"):
            list(call())


@pytest.mark.parametrize("watched", [{}, {"key": "1A"}, {"prefix": "1"}])
def test_watches_and_admin_calls_work_with_a_custom_state_machine(
    store: Any, watched: dict[str, str]
) -> None:
    with store.watch(**watched) as changes:
        store.call("BOOK", "1A", str(watched))
        assert changes.next(WAIT_SECONDS_MAX).value == str(watched)

    store.set_rule("quota_mib", 7)
    assert (store.status()["state"], store.members()[0].uid) == ("seats", "A")
    assert store.rules()["quota_mib"] == 7


def test_a_key_watch_is_refused_if_the_state_machine_has_no_changes_method(tmp_path: Path) -> None:
    config = Config(cluster="main", servers=loopback_servers("A"), settings=SINGLE_SERVER_SETTINGS)
    with BlockingReplicatedValue("A", config, directory=tmp_path, state=WithoutChanges) as server:
        server.wait_until_ready()
        with connect(config, timeout_seconds=WAIT_SECONDS_MAX) as client:
            for store in (server, client):
                with pytest.raises(CommandError, match="no method `changes`"):
                    store.watch("1A").next(WAIT_SECONDS_MAX)
                store.watch().close()


def test_both_embedded_servers_declare_the_same_arguments() -> None:
    """Otherwise mypy would reject valid keyword arguments."""
    _, _, *keywords = inspect.signature(ReplicatedValue).parameters.values()

    annotations = {parameter.name: parameter.annotation for parameter in keywords}
    assert annotations == EmbeddedOptions.__annotations__
