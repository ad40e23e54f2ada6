"""A server in virtual time with user accounts, for tests of authentication and permissions."""

from functools import cache
from pathlib import Path
from typing import Any

from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster

from multipaxos.configuration.config import load_config
from multipaxos.configuration.password_hash import hash_password
from multipaxos.configuration.users import User, Users, format_users_file

SERVER_TOML = '\n[servers.A]\npeer = "127.0.0.1:7101"\nclient = "127.0.0.1:7001"\n'
RELOAD_SECONDS = 2


@cache
def cheap_hash(password: str) -> str:
    """Return a hash of *password* that is quick to check."""
    return hash_password(password, cost=1)


def make_user(*passwords: str, **rights: Any) -> User:
    """Return a user with these *passwords*; by default ``pw``."""
    return User(passwords=tuple(map(cheap_hash, passwords or ["pw"])), **rights)


class ServerWithUsers(Cluster):
    """One server that reads its configuration and its users from files."""

    def __init__(
        self, directory: Path, users: Users | None, settings: str = "", state: str = "register"
    ) -> None:
        """Start it in *directory* with *users*, and with further top-level *settings*."""
        self.directory = directory
        self.write_file("password", "root")
        if users is not None:
            self.write_file("users.toml", format_users_file(users))
            settings += '\nusers_file = "users.toml"'
        config_path = self.write_file("cluster.toml", f'cluster = "main"\n{settings}{SERVER_TOML}')
        config = load_config(config_path)
        options = {"config": config, "state": state}
        super().__init__(directory, uids="A", has_master=False, options=options)

    def write_file(self, name: str, text: str) -> Path:
        """Write a file that only its owner can access."""
        path = self.directory / name
        path.write_text(text)
        path.chmod(0o600)
        return path

    def replace_users(self, users: Users) -> None:
        """Replace the users file, and wait for the documented reload interval."""
        self.write_file("users.toml", format_users_file(users))
        self.run(RELOAD_SECONDS)

    def log_in(self, name: str, password: str = "pw") -> Client:  # noqa: S107 - a test's
        """Return a connection of the user *name*."""
        client = self.connect()
        assert client.ask("AUTH", name, password) == "OK"
        return client
