"""A three-server multipaxos cluster for benchmarks, with a master and the key-value store."""

from collections.abc import Sequence
from importlib.metadata import version
from pathlib import Path
from typing import ClassVar

from benchmarks.rivals.system import LOOPBACK, System
from harness.latency import FAR
from typing_extensions import override

from multipaxos.configuration import users
from multipaxos.configuration.cluster_key import format_key_file, make_key
from multipaxos.configuration.password_hash import hash_password, make_password
from multipaxos.instruments.bench.admin_client import AdminClient
from multipaxos.instruments.bench.credentials import BenchCredentials
from multipaxos.instruments.bench.plan import KEY_PREFIX, DataSet
from multipaxos.instruments.bench.reply_stats import LoadResult
from multipaxos.instruments.bench.runner import Target
from multipaxos.instruments.cli.bench_cluster import BenchCluster
from multipaxos.instruments.cli.server_harness import PROGRAM

DISTANT_OPTIONS = ("--listen=0.0.0.0", "--trusted-network")
"""Distant servers run in a network namespace of their own."""


class MultipaxosSystem(System):
    """multipaxos."""

    name: ClassVar = "multipaxos"

    def __init__(
        self,
        directory: Path,
        *,
        options: Sequence[str] = (),
        has_key: bool = False,
        has_users: bool = False,
        is_distant: bool = False,
        program: Sequence[str] = PROGRAM,
    ) -> None:
        """*has_key* encrypts peer traffic, *is_distant* delays it, and *has_users* adds a login."""
        key_file = None
        if has_key:
            key_file = directory / "cluster.key"
            key_file.touch(mode=0o600)
            key_file.write_text(format_key_file([make_key()]), encoding="utf-8")
        self._cluster = BenchCluster(
            directory,
            3,
            machine_kind="dictionary",
            options=[*options, *(DISTANT_OPTIONS if is_distant else [])],
            key_file=key_file,
            peer_host=FAR if is_distant else LOOPBACK,
            program=program,
        )
        if has_users:
            self._cluster.credentials = _add_users(directory)
        self.endpoints = self._cluster.endpoints
        self.credentials = self._cluster.credentials
        """The credentials with which clients log in."""

    @override
    def __exit__(self, *_: object) -> None:
        self._cluster.__exit__()

    @classmethod
    @override
    def version(cls) -> str:
        return version("multipaxos")

    @override
    def start(self) -> None:
        self._cluster.start()

    @property
    @override
    def target(self) -> Target:
        return self._cluster.target

    @override
    def leader_name(self) -> str:
        self._cluster.find_master()
        return self._cluster.master

    @override
    def fill(self, content: DataSet) -> None:
        with AdminClient(self.leader(), self.credentials) as admin:
            admin.fill(content)

    @override
    def check_counters(self, content: DataSet, results: Sequence[LoadResult]) -> list[str]:
        return self._cluster.check_counters(content, results)

    @override
    def kill_leader(self) -> str:
        return self._cluster.kill_master()


def _add_users(directory: Path) -> BenchCredentials:
    """Add a user for the benchmark, whose keys match the last of four permitted prefixes."""
    password = make_password()
    prefixes = ("billing/", "reports/", "shared/", KEY_PREFIX)
    users_by_name = {"bench": users.User(passwords=(hash_password(password),), write=prefixes)}
    path = directory / "users.toml"
    config = directory / "cluster.toml"
    path.touch(mode=0o600)
    path.write_text(users.format_users_file(users_by_name), encoding="utf-8")
    config.write_text(f'users_file = "{path.name}"\n{config.read_text("utf-8")}', encoding="utf-8")
    return BenchCredentials(user="bench", password=password)
