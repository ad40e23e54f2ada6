"""A server takes up changes of the cluster's keys while it runs."""

from pathlib import Path

import pytest
from twisted.internet.task import Clock

from multipaxos.configuration.cluster_key import NO_KEY, ClusterKey, Keys, written
from multipaxos.configuration.config import ConfigError, load_config
from multipaxos.runtime.node.key_watch import KeyWatch
from multipaxos.runtime.peers.seals import Seals

OLD, NEW = ClusterKey(b"o" * 32), ClusterKey(b"n" * 32)
CLUSTER = """
cluster = "main"
[servers.A]
peer = "127.0.0.1:7101"
client = "127.0.0.1:7001"
"""
NAMED = f'cluster_key_file = "cluster.key"{CLUSTER}'


class Watched:
    """A server's keys, in *directory*, and what it says of them."""

    def __init__(self, directory: Path, config: str, keys: Keys = ()) -> None:
        """Start the server with a configuration, and with a file of *keys* if there are any."""
        self.config = directory / "cluster.toml"
        self.config.write_text(config)
        self.file = directory / "cluster.key"
        if keys:
            self.save(written(keys))
        self.clock = Clock()
        self.seals = Seals("main", "A")
        self.told: list[str] = []
        self.watch = KeyWatch(load_config(self.config), self.seals, self.clock, self.told.append)
        self.watch.start()

    def save(self, text: str) -> None:
        """Write the file of keys."""
        self.file.write_text(text)
        self.file.chmod(0o600)

    def look(self, times: int = 1) -> Keys:
        """Let the server look for changes; return the keys that it has then."""
        for _ in range(times):
            self.clock.advance(KeyWatch.seconds)
        return self.seals.keys


def test_a_changed_key_file_is_reloaded(tmp_path: Path) -> None:
    """Within a second. An unchanged file logs nothing."""
    server = Watched(tmp_path, NAMED, (OLD,))
    assert server.look() == (OLD,)
    assert server.told == []

    server.save(written((OLD, NEW)))

    assert server.look(3) == (OLD, NEW)
    assert server.told == [f"reloaded the cluster's keys: {OLD.name}, {NEW.name}"]


@pytest.mark.parametrize("content", ["", "unsealed", written((NEW,))[:-30]])
def test_a_file_that_cannot_be_used_changes_nothing(tmp_path: Path, content: str) -> None:
    """It is reported once, and not while the file is still being copied."""
    server = Watched(tmp_path, NAMED, (OLD,))

    server.save(content)
    assert server.look() == (OLD,)
    assert server.told == []
    assert server.look(5) == (OLD,)
    (sentence,) = server.told
    trouble = server.watch.trouble
    server.save(written((NEW,)))

    assert sentence == f"keeps its current keys: {trouble}"
    assert trouble.startswith("cluster_key_file: ")
    assert server.look() == (NEW,)
    assert server.watch.trouble == ""


def test_a_running_server_gets_its_first_key(tmp_path: Path) -> None:
    """The configuration may name the file before it exists."""
    server = Watched(tmp_path, CLUSTER)
    assert server.look(2) == NO_KEY

    server.config.write_text(NAMED)
    assert server.look(3) == NO_KEY
    server.save(written((None, NEW)))

    assert server.look() == (None, NEW)
    assert [sentence.partition(":")[0] for sentence in server.told] == [
        "keeps its current keys",
        "reloaded the cluster's keys",
    ]


def test_other_configuration_changes_wait_for_a_restart(tmp_path: Path) -> None:
    """A key stays in use when its setting is removed; an invalid file is reported."""
    server = Watched(tmp_path, NAMED, (NEW,))
    server.config.write_text(CLUSTER)
    assert server.look(3) == (NEW,)

    server = Watched(tmp_path, CLUSTER)
    server.config.write_text("cluster = ")

    assert server.look(3) == NO_KEY
    assert "is not TOML" in server.told[0]


def test_a_server_does_not_start_without_its_key_file(tmp_path: Path) -> None:
    """It would send unencrypted messages, or be ignored."""
    with pytest.raises(ConfigError, match="cluster_key_file: cannot read"):
        Watched(tmp_path, NAMED)


def test_a_stopped_watch_leaves_no_timer(tmp_path: Path) -> None:
    """Nothing is left on the reactor."""
    server = Watched(tmp_path, NAMED, (OLD,))

    server.watch.stop()

    assert server.clock.getDelayedCalls() == []
