"""A server accepts its password with and without the trailing space in the password file."""

from pathlib import Path

import pytest
import redis
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, stop_and_check_servers

from multipaxos.client import AuthenticationError, Client
from multipaxos.configuration.config import load_config

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


def test_a_password_with_a_trailing_space_works_in_both_forms(tmp_path: Path) -> None:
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
        cluster.start("C")

        for password in (config.client_password, "secret ", "secret", "secret\n"):
            assert can_log_in("C", password)
        assert not can_log_in("C", "secre")
        address = config.server("C").client
        with redis.Redis(address.host, address.port, password="secret ") as redis_client:
            assert redis_client.ping()
    finally:
        stop_and_check_servers(cluster.all_processes)
