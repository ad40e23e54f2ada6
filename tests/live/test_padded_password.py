"""
Logins work across releases when the password file has a trailing space.

Release 0.2.0 (server A) treats the space as part of the password, and 0.3.0 (server B) strips it.
Server C runs the current code, which accepts both forms.
"""

from pathlib import Path

import pytest
import redis
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, stop_and_check_servers
from tests.live.test_upgrade import program_at_commit

from multipaxos.client import AuthenticationError, Client
from multipaxos.configuration.config import load_config

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


def test_a_password_with_a_trailing_space_works_with_each_release(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    (tmp_path / "password").touch(mode=0o600)
    (tmp_path / "password").write_text("secret \n")
    text = cluster.config_path.read_text()
    cluster.config_path.write_text(f'client_password_file = "password"\n{text}')
    config = load_config(cluster.config_path)

    def can_log_in(uid: str, password: str | None) -> bool:
        address = config.server(uid).client
        try:
            with Client([(address.host, address.port)], password=password) as client:
                return bool(client.status(timeout_seconds=WAIT_SECONDS_MAX))
        except AuthenticationError:
            return False

    try:
        for uid, commit in (("A", "e476841d"), ("B", "c5f5b02c")):
            (tmp_path / uid).mkdir()
            cluster.start(uid, program=program_at_commit(commit, tmp_path / uid))
        cluster.start("C")

        for password in (config.client_password, "secret "):
            assert [can_log_in(uid, password) for uid in "ABC"] == [True] * 3
        assert [can_log_in(uid, "secret") for uid in "ABC"] == [False, True, True]
        assert not can_log_in("C", "secre")
        address = config.server("C").client
        with redis.Redis(address.host, address.port, password="secret ") as redis_client:
            assert redis_client.ping()
    finally:
        stop_and_check_servers(cluster.all_processes)
