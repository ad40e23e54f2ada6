"""Tests of an embedded server's configuration, timeouts and automatic restart."""

import socket
import threading
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX
from tests.live.embedding.test_blocking_embedding import make_server
from tests.live.embedding.test_embedding import make_config

from multipaxos import (
    BlockingReplicatedValue,
    ConfigError,
    NotReachableError,
    NotRunningError,
    ReplicatedValue,
    StorageError,
)
from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import Address, Config, ServerConfig, built_in_config
from multipaxos.configuration.server_defaults import ServerDefaults
from multipaxos.embedding import supervisor
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.recipes import Configuration, Election, Lock, Queue
from multipaxos.runtime.storage import LogStorage

pytestmark = pytest.mark.live

A, B, _ = built_in_config().servers.values()


@pytest.mark.parametrize(
    "overrides, expected_text",
    [
        ({"cluster": "my shop"}, "cluster must be a name of 1 to 32 letters"),
        ({"servers": {"A": A, "web-1.web": B}}, "not a valid server name"),
        ({"servers": [A, B]}, "servers must be a dict"),
        ({"servers": {"A": replace(A, peer="host:7101")}}, "peer must be an Address"),  # type: ignore[arg-type]
        ({"settings": Settings(lease_seconds="2")}, "lease_seconds must be a number"),  # type: ignore[arg-type]
    ],
)
def test_a_configuration_that_cannot_work_is_refused(
    overrides: dict[str, Any], expected_text: str
) -> None:
    """Otherwise the servers would wait for each other forever, or crash later."""
    with pytest.raises(ConfigError, match=expected_text):
        BlockingReplicatedValue("A", replace(built_in_config(), **overrides))


@pytest.mark.parametrize(
    "overrides, expected_text",
    [
        ({"cluster": "my shop", "servers": {"A": A}}, "cluster must be a name of 1 to 32 letters"),
        ({"servers": {"A": B}}, "has the uid 'B'"),
        ({"servers": {"A": A, "B": replace(B, peer=A.peer)}}, "may be used only once"),
        (
            {"servers": {"A": replace(A, client=Address(host="0.0.0.0", port=1))}},  # noqa: S104
            "means all of them",
        ),
        ({"settings": Settings(lease_seconds=0.2)}, "renewal_head_start_seconds must be below"),
        ({"history_max": -1}, "links_max must be a whole number"),
    ],
)
def test_a_configuration_that_may_work_gets_a_warning(
    overrides: dict[str, Any], expected_text: str, caplog: pytest.LogCaptureFixture
) -> None:
    BlockingReplicatedValue("A", built_in_config())
    assert not caplog.text

    BlockingReplicatedValue("A", replace(built_in_config(), **overrides))

    assert expected_text in caplog.text


def test_the_configuration_chooses_the_master_and_the_machine_unless_arguments_do() -> None:
    options = ServerDefaults(elect_master=True, state_machine="dictionary")
    config = replace(built_in_config(), options=options)

    configured = ReplicatedValue("A", config).options
    overridden = ReplicatedValue("A", config, master=False, state="register").options

    assert (configured.is_master, configured.state) == (True, "dictionary")
    assert (overridden.is_master, overridden.state) == (False, "register")


def test_an_existing_state_keeps_its_machine_against_the_configuration(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = make_config("A")
    with BlockingReplicatedValue("A", config, directory=tmp_path) as store:
        store.set("kept", "yes")
    config = replace(config, options=ServerDefaults(state_machine="dictionary"))

    with BlockingReplicatedValue("A", config, directory=tmp_path) as store:
        assert (store.get("kept"), store.status()["state"]) == ("yes", "register")

    assert "options.state_machine is ignored" in caplog.text
    with pytest.raises(StorageError, match="holds the state machine register"):
        BlockingReplicatedValue("A", config, directory=tmp_path, state="dictionary").start()


def test_state_dir_is_obeyed_unless_an_earlier_release_has_left_a_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Release 0.9.0 kept the state in the default directory, whatever the configuration said."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    default_config = make_config("A")
    state_dir_config = replace(
        default_config, options=ServerDefaults(state_dir=tmp_path / "volume")
    )

    def get_and_set(cluster_config: Config, text: str) -> Any:
        with BlockingReplicatedValue(
            "A", cluster_config, timeout_seconds=WAIT_SECONDS_MAX
        ) as store:
            return store.call("GETSET", "key", text)

    assert get_and_set(state_dir_config, "in the volume") is None
    assert (tmp_path / "volume/A.state").exists()
    assert get_and_set(default_config, "at home") is None
    assert "state_dir" not in caplog.text

    assert get_and_set(state_dir_config, "again") == "at home"
    assert "ignores options.state_dir, because it has a state in" in caplog.text


def test_the_listen_option_overrides_the_configured_address(tmp_path: Path) -> None:
    server_config = make_config("A").server("A")
    peer, client = (
        replace(address, host="127.0.0.2") for address in (server_config.peer, server_config.client)
    )
    servers = {"A": ServerConfig(uid="A", peer=peer, client=client)}
    cluster_config = Config(
        cluster="main", servers=servers, options=ServerDefaults(listen="127.0.0.1")
    )

    with (
        make_server(tmp_path, "A", cluster_config),
        socket.create_connection(server_config.client.endpoint) as connection,
    ):
        connection.sendall(b"PING\r\n")

        assert connection.recv(10) == b"+PONG\r\n"


def test_waiting_until_ready_ends_after_its_timeout(tmp_path: Path) -> None:
    with (
        make_server(tmp_path, "A", make_config()) as store,
        pytest.raises(NotReachableError, match="is waiting for B, C"),
    ):
        store.wait_until_ready(timeout_seconds=0.1)


def test_recipes_carry_on_after_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "RESTART_SECONDS", 0.5)
    halts: SimpleQueue[str] = SimpleQueue()
    seen: SimpleQueue[Any] = SimpleQueue()

    def fail(*_: object) -> None:
        raise StorageError("the disk is full")

    with make_server(tmp_path, "A", make_config("A"), restarts=True, on_halt=halts.put) as store:
        view = Configuration(
            store, "settings/", json=False, on_change=lambda _, text: seen.put(text)
        )
        lock, leader = (
            recipe_class(store, key=recipe_class.__name__, lease_seconds=600)
            for recipe_class in (Lock, Election)
        )
        lock.acquire()
        leader.campaign()
        waits = [
            lambda: Lock(store, key="Lock").acquire(),
            lambda: bool(Election(store, key="Election").campaign()),
            lambda: Queue(store, key="queue").take() is not None,
        ]
        for wait in waits:
            threading.Thread(target=lambda call=wait: seen.put(call()), daemon=True).start()
        # Wait until the lock and the election have wait queues, whose keys end in "#line".
        while len(store.call("KEYS", "*#line")) < 2:
            pass

        with monkeypatch.context() as patch:
            patch.setattr(LogStorage, "save", fail)
            with suppress(NotRunningError):
                store.execute("SET", "settings/colour", "red")
            halts.get(timeout=WAIT_SECONDS_MAX)
        wait_until(lambda: store.is_running, seconds=WAIT_SECONDS_MAX)
        store.set("settings/colour", "blue")
        lock.release()
        leader.resign()
        Queue(store, key="queue").put("item")

        results = [seen.get(timeout=WAIT_SECONDS_MAX) for _ in range(4)]
        assert (sorted(map(str, results)), view["colour"]) == (["True"] * 3 + ["blue"], "blue")
        view.close()
