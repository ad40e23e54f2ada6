"""A running server reloads the shared keys that encrypt the messages between servers."""

from pathlib import Path

import pytest
from twisted.internet.task import Clock

from multipaxos.configuration.cluster_key import NO_KEY, ClusterKey, ClusterKeys, format_key_file
from multipaxos.configuration.config import ConfigError, load_config
from multipaxos.runtime.node.reloading.cluster_key_reloader import ClusterKeyReloader
from multipaxos.runtime.peers.encryption import PeerEncryption

OLD_KEY = ClusterKey(b"o" * 32)
NEW_KEY = ClusterKey(b"n" * 32)
CONFIG_WITHOUT_KEY = """
cluster = "main"
[servers.A]
peer = "127.0.0.1:7101"
client = "127.0.0.1:7001"
"""
CONFIG_WITH_KEY = f'cluster_key_file = "cluster.key"{CONFIG_WITHOUT_KEY}'


class ReloaderHarness:
    """A running reloader with its files in *directory*, and the messages that it has logged."""

    def __init__(self, directory: Path, config: str, keys: ClusterKeys = ()) -> None:
        self.config = directory / "cluster.toml"
        self.config.write_text(config)
        self.file = directory / "cluster.key"
        if keys:
            self.write_key_file(format_key_file(keys))
        self.clock = Clock()
        self.encryption = PeerEncryption("main", "A")
        self.logged: list[str] = []
        self.reloader = ClusterKeyReloader(
            load_config(self.config), self.encryption, self.clock, self.logged.append
        )
        self.reloader.start()

    def write_key_file(self, text: str) -> None:
        self.file.write_text(text)
        self.file.chmod(0o600)

    def poll(self, times: int = 1) -> ClusterKeys:
        """Advance the clock by *times* poll intervals, and return the keys in use."""
        for _ in range(times):
            self.clock.advance(ClusterKeyReloader.poll_seconds)
        return self.encryption.keys


def test_a_changed_key_file_is_reloaded(tmp_path: Path) -> None:
    server = ReloaderHarness(tmp_path, CONFIG_WITH_KEY, (OLD_KEY,))
    assert server.poll() == (OLD_KEY,)
    assert server.logged == []

    server.write_key_file(format_key_file((OLD_KEY, NEW_KEY)))

    assert server.poll(3) == (OLD_KEY, NEW_KEY)
    assert server.logged == [
        f"reloaded the cluster's keys: {OLD_KEY.fingerprint}, {NEW_KEY.fingerprint}"
    ]


@pytest.mark.parametrize("content", ["", "unsealed", format_key_file((NEW_KEY,))[:-30]])
def test_a_file_that_cannot_be_used_changes_nothing(tmp_path: Path, content: str) -> None:
    """The first failed poll logs nothing, because the file may still be being copied."""
    server = ReloaderHarness(tmp_path, CONFIG_WITH_KEY, (OLD_KEY,))

    server.write_key_file(content)
    assert server.poll() == (OLD_KEY,)
    assert server.logged == []
    assert server.poll(5) == (OLD_KEY,)
    (message,) = server.logged
    reload_error = server.reloader.reload_error
    server.write_key_file(format_key_file((NEW_KEY,)))

    assert message == f"keeps its current keys: {reload_error}"
    assert reload_error.startswith("cluster_key_file: ")
    assert server.poll() == (NEW_KEY,)
    assert server.reloader.reload_error == ""


def test_a_running_server_gets_its_first_key(tmp_path: Path) -> None:
    """The configuration may name the file before it exists."""
    server = ReloaderHarness(tmp_path, CONFIG_WITHOUT_KEY)
    assert server.poll(2) == NO_KEY

    server.config.write_text(CONFIG_WITH_KEY)
    assert server.poll(3) == NO_KEY
    server.write_key_file(format_key_file((None, NEW_KEY)))

    assert server.poll() == (None, NEW_KEY)
    assert [message.partition(":")[0] for message in server.logged] == [
        "keeps its current keys",
        "reloaded the cluster's keys",
    ]


def test_other_configuration_changes_wait_for_a_restart(tmp_path: Path) -> None:
    server = ReloaderHarness(tmp_path, CONFIG_WITH_KEY, (NEW_KEY,))
    server.config.write_text(CONFIG_WITHOUT_KEY)
    assert server.poll(3) == (NEW_KEY,)

    server = ReloaderHarness(tmp_path, CONFIG_WITHOUT_KEY)
    server.config.write_text("cluster = ")

    assert server.poll(3) == NO_KEY
    assert "is not TOML" in server.logged[0]


def test_a_server_does_not_start_without_its_key_file(tmp_path: Path) -> None:
    """Without the key, the server would send unencrypted messages, or be ignored by its peers."""
    with pytest.raises(ConfigError, match="cluster_key_file: cannot read"):
        ReloaderHarness(tmp_path, CONFIG_WITH_KEY)


def test_a_stopped_reloader_leaves_no_timer(tmp_path: Path) -> None:
    server = ReloaderHarness(tmp_path, CONFIG_WITH_KEY, (OLD_KEY,))

    server.reloader.stop()

    assert server.clock.getDelayedCalls() == []
