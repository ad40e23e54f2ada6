"""Tests the client's convenience features: numbers, prefixes, config files, versions, timeouts."""

import asyncio
import inspect
import pickle
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest
from tests.client.fake_cluster import SocketCluster

from multipaxos import (
    AsyncStore,
    BadArgumentError,
    Failure,
    NotReachableError,
    ReplicatedDict,
    Store,
    TransactionError,
    UnknownOutcomeError,
    Version,
    connect,
    connect_async,
)
from multipaxos.client.calls import check_transaction_results
from multipaxos.client.servers import Endpoint, Identity
from multipaxos.client.sessions.pool_builder import build_pool
from multipaxos.client.transport.asyncio_backend import Streams
from multipaxos.client.transport.blocking_backend import BlockingBackend
from multipaxos.configuration.config import built_in_config
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.stores import methods
from multipaxos.stores.methods import AsyncMethods

ENDPOINTS = [("127.0.0.1", port) for port in (7001, 7002, 7003)]
ADDRESSES = [f"{host}:{port}" for host, port in ENDPOINTS]
TOML = """
cluster = "shop"
client_password_file = "password"
[servers.A]
client = "127.0.0.1:7001"
peer = "127.0.0.1:7101"
"""


@pytest.fixture
def cluster() -> Iterator[SocketCluster]:
    cluster = SocketCluster(*ENDPOINTS, machine=Dictionary())
    yield cluster
    cluster.close()


@pytest.fixture
def store(cluster: SocketCluster) -> Iterator[Store]:
    with closing(connect(ADDRESSES, open_socket=cluster.connect, timeout_seconds=60)) as store:
        yield store


def test_numbers_are_stored_as_their_digits(store: Store) -> None:
    store.set("a", 1)
    store.set_many({"b": 0.1, "c": HTTPStatus.OK})

    assert store.call("INCRBY", "a", 5) == 6
    assert store.compare_and_set("a", 6, 7)
    assert store.transaction({"a": 7}, ("INCRBY", "a", -8)) == [-1]
    assert store.get_many("a", "b", "c") == ["-1", "0.1", "200"]


@pytest.mark.parametrize("key", ["stock", b"stock"])
def test_a_transaction_raises_for_a_failed_command(store: Store, key: Any) -> None:
    store.set(key, 3.0)

    with pytest.raises(TransactionError, match=r"command 2 .* integer.* taken effect") as raised:
        store.transaction({}, ("SET", "order", "ann"), ("DECR", key), ("INCR", "sales"))

    failure = Failure("ERR value is not an integer or out of range")
    assert raised.value.results == [True, failure, 1]
    assert pickle.loads(pickle.dumps(raised.value)).results == [True, failure, 1]  # noqa: S301
    assert store.get_many("order", "sales") == ["ann", "1"]


def test_a_result_that_was_too_large_to_keep_is_no_failed_command() -> None:
    with pytest.raises(UnknownOutcomeError, match="it was applied"):
        check_transaction_results([True, RESULT_TOO_LARGE])


def test_errors_about_wrong_calls_name_a_store(store: Any) -> None:
    async_store: Any = AsyncStore(store._pool, timeout_seconds=1)  # noqa: SLF001

    with pytest.raises(AttributeError, match=r"^'Store' object has no attribute 'incr'"):
        store.incr("a")
    with pytest.raises(TypeError, match=r"^Store.increment\(\) missing"):
        store.increment()
    with pytest.raises(TypeError, match=r"^AsyncStore.status\(\) takes"):
        async_store.status(1)


@pytest.mark.parametrize("value", [True, None, [1]])
def test_other_objects_are_refused(store: Store, value: Any) -> None:
    with pytest.raises(TypeError):
        store.set("a", value)

    assert store.size() == 0


def test_calls_without_keys_do_nothing(store: Store) -> None:
    """Callers can pass on the result of keys() even if it is empty."""
    store.set_many({})

    assert (store.delete(), store.exists(), store.get_many()) == (0, 0, [])


def test_a_prefix_is_not_a_pattern(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(methods, "KEYS_PER_DELETE", 2)
    store.set_many({"a*/1": "x", "a*/2": "y", "a*/3": "z", "ab/1": "other"})
    store.set(b"\xff/1", b"\xfe")

    assert store.get_prefix("a*/") == {"a*/1": "x", "a*/2": "y", "a*/3": "z"}
    assert store.get_prefix(b"\xff") == {b"\xff/1": b"\xfe"}
    assert (store.delete_prefix("a*/"), store.delete_prefix(b"\xff")) == (3, 1)
    assert store.keys() == ["ab/1"]


@pytest.mark.parametrize("link", [-1, "5", 1.5, 2**63])
def test_a_watch_refuses_an_invalid_link(store: Store, link: Any) -> None:
    with pytest.raises(BadArgumentError, match="from_link"):
        store.watch(from_link=link)


def test_blocking_and_asyncio_stores_have_the_same_methods() -> None:
    for name in (name for name in vars(AsyncMethods) if not name.startswith("_")):
        blocking = getattr(Store, name)
        awaited = getattr(AsyncStore, name)
        assert not inspect.iscoroutinefunction(blocking)
        assert inspect.signature(blocking).parameters == inspect.signature(awaited).parameters


def test_a_configuration_gives_addresses_names_and_the_password(tmp_path: Path) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(TOML)

    def identities_and_password(config: Any, password: str | None = None) -> tuple[object, ...]:
        files = (None, None, None)
        pool = build_pool(
            config, lambda _: BlockingBackend(), name="c", password=password, tls_files=files
        )
        identities = {
            endpoint: pool.servers.expected_identity(endpoint)
            for endpoint in pool.servers.endpoints
        }
        return identities, pool.password

    assert identities_and_password(path, "mine") == ({ENDPOINTS[0]: Identity("shop", "A")}, "mine")
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "password").chmod(0o600)
    assert identities_and_password(str(path)) == ({ENDPOINTS[0]: Identity("shop", "A")}, "secret")
    assert identities_and_password(built_in_config(servers=1)) == (
        {ENDPOINTS[0]: Identity("main", "A")},
        None,
    )
    with pytest.raises(BadArgumentError, match=r"cannot read missing\.toml"):
        connect("missing.toml")


def test_a_replicated_dict_behaves_like_a_dict(store: Store) -> None:
    store.set("s1/other", "not JSON")
    results = []
    for mapping in (dict[str, Any](), ReplicatedDict(store, "s?/")):
        mapping.update(a={"b": [1, 2.5, None, "é"]})
        mapping.update({"": None, "*": 0}, z=False)
        del mapping["z"]
        observed = [
            mapping.setdefault("", 1),
            mapping.setdefault("n", 2),
            mapping.pop("*"),
            mapping.pop("*", 9),
        ]
        observed += [
            len(mapping),
            sorted(mapping),
            "" in mapping,
            "q" in mapping,
            mapping.get("q"),
            mapping.copy(),
        ]
        mapping.update(a="é")
        results.append([*observed, sorted(mapping.items()), len(mapping.values())])
        mapping.clear()
        mapping.update(last=1)
        assert mapping.popitem() == ("last", 1)
        for missing in (mapping.__getitem__, mapping.__delitem__, mapping.pop):
            with pytest.raises(KeyError):
                missing("q")
        with pytest.raises(KeyError):
            mapping.popitem()

    assert results[0] == results[1]
    assert store.keys() == ["s1/other"]


def test_an_atomic_call_of_a_replicated_dict_is_one_request(
    cluster: SocketCluster, store: Store
) -> None:
    shared = ReplicatedDict(store, "dict/")
    calls: list[Callable[[], object]] = [
        lambda: shared.update(a=1, b=2),
        lambda: shared.setdefault("c", 3),
        lambda: shared.set("a", 4),
        lambda: shared["b"],
        lambda: list(shared.items()),
        lambda: list(shared.values()),
        shared.copy,
    ]

    for count, call in enumerate(calls, 1):
        call()

        assert sum(len(server.received_proposals()) for server in cluster.servers.values()) == count


def test_a_replicated_dict_names_what_is_not_json(store: Store) -> None:
    shared: Any = ReplicatedDict(store, "dict/")
    store.set("dict/raw", "hello")

    with pytest.raises(ValueError, match="'dict/raw' does not hold JSON"):
        shared["raw"]
    with pytest.raises(TypeError, match="keys of a ReplicatedDict are strings"):
        shared.set(1, 2)
    with pytest.raises(TypeError, match="not JSON serializable"):
        shared.update(good=1, bad={2})
    assert store.keys() == ["dict/raw"]


def test_a_replicated_dict_never_converts_a_value_silently(store: Store) -> None:
    """JSON would turn other keys into strings."""
    shared = ReplicatedDict(store, "dict/")

    for key in (80, None, True, 0.5):
        with pytest.raises(TypeError, match=f"only strings as keys: write {key} as a string"):
            shared.set("ports", [{"open": {key: "web"}}])

    assert shared.copy() == {}


def test_an_asyncio_store_has_prefix_calls_but_no_dict(cluster: SocketCluster) -> None:
    """The syntax of a dict cannot await."""

    async def open_streams(server: Endpoint) -> Streams:
        return await asyncio.open_connection(sock=cluster.connect(server))

    async def main() -> None:
        async with connect_async(ADDRESSES, open_streams=open_streams) as store:
            await store.set("a/1", 1)
            assert await store.get_prefix("a/") == {"a/1": "1"}
            assert await store.delete_prefix("a/") == 1
            with pytest.raises(TypeError, match="needs type="):
                ReplicatedDict(store, "dict/")  # type: ignore[arg-type]

    asyncio.run(main())


def test_a_version_detects_a_change_that_was_reverted(store: Store) -> None:
    store.set("n", 1)
    versions = store.get_versions("n")
    assert store.get_versions("n") == versions
    assert versions["n"].value == "1"

    store.increment("n")
    store.increment("n", -1)

    assert store.transaction(versions, ("SET", "n", 2)) is None
    assert store.transaction({"n": "1"}) == []
    assert store.transaction(store.get_versions("n"), ("SET", "n", 2)) == [True]


def test_the_version_of_a_missing_key_requires_that_it_is_missing(store: Store) -> None:
    """A newly created key has no version stamp either, but must not match."""
    versions = store.get_versions(b"\xff")
    store.set(b"\xff", b"\xfe")

    assert versions == {b"\xff": Version(None, None)}
    assert store.transaction(versions) is None
    versions = store.get_versions(b"\xff")
    assert versions[b"\xff"].value == b"\xfe"
    assert store.transaction(versions) == []


@pytest.mark.parametrize(
    "call",
    [
        *("set k v", "get k", "compare_and_set k a b", "delete k", "exists k", "expire k 1"),
        *("seconds_left k", "increment k", "append k v", "set_many {}", "get_many k"),
        *("get_versions k", "get_prefix k", "delete_prefix k", "transaction {}", "keys", "scan"),
        *("size", "call GET k", "stale_get k", "status"),
    ],
)
def test_a_call_has_a_timeout_of_its_own(cluster: SocketCluster, call: str) -> None:
    name, *words = call.split()
    arguments = [{"{}": {"k": "v"}, "1": 1}.get(word, word) for word in words]
    with connect(ADDRESSES, open_socket=cluster.connect, timeout_seconds=3600) as store:
        for server in cluster.servers.values():
            server.is_hung = True

        with pytest.raises((UnknownOutcomeError, NotReachableError)):
            list(getattr(store, name)(*arguments, timeout_seconds=0.01))


def test_a_timeout_includes_the_lookup_of_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    has_given_up = threading.Event()

    def look_up(*_: object, flags: int = 0, **__: object) -> None:
        if not flags & socket.AI_NUMERICHOST:
            has_given_up.wait()
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)

    with pytest.raises(NotReachableError, match="no answer in time"):
        connect("server.invalid:7001", timeout_seconds=0.05)
    has_given_up.set()
    with pytest.raises(NotReachableError, match="unknown name"):
        connect("server.invalid:7001", timeout_seconds=0.3)
