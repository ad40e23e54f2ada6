"""
The configuration of simulated servers and our Redis proxies, and fakes for their operating system.

After the run, a checker verifies the clients' replies by repeating their commands on a reference
model. So it must be able to reproduce the servers' wall clocks and random numbers.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial
from os import devnull
from pathlib import Path
from random import Random
from types import SimpleNamespace

from multipaxos.configuration.config import built_in_config
from multipaxos.configuration.users import User
from multipaxos.instruments.invariants.patching import patch_globals
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.redis.reactor import SimulatedEpoll
from multipaxos.instruments.simulation.redis.threads import in_thread
from multipaxos.instruments.simulation.servers.assembly import CLUSTER
from multipaxos.instruments.simulation.workloads.redis.command_generator import NOW_MILLISECONDS
from multipaxos.instruments.simulation.workloads.redis.thresholds import choose_thresholds
from multipaxos.machines import internal_errors
from multipaxos.machines.keyspace.databases import DATABASES
from multipaxos.machines.state_machine import State
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.runtime.node.operator_log import LOGGER
from multipaxos.runtime.serving.backups import backup_entries
from multipaxos.runtime.storage.backup_file import Entry
from multipaxos.system.usage import ProcessUsage

WALL_CLOCKS = (NOW_MILLISECONDS, NOW_MILLISECONDS - 500, NOW_MILLISECONDS - 3_600_000)
"""
The Unix times, in milliseconds, that a server's wall clock may show.

A wall clock stands still during a run, so the checker only has to try these values.
"""
MEMORY_BYTES = 8 * 2**30

PASSWORD = "secret"  # noqa: S105 - of simulated users
USERS: Mapping[str, User] = {
    "app": User(passwords=(PASSWORD,), write=("",), databases=tuple(DATABASES), admin=True),
    "limited": User(passwords=(PASSWORD,), read=("b",), write=("a", "c", "q/"), databases=(0, 1)),
}
"""The simulated users, with their key prefixes. Passwords are not hashed, since hashing is slow."""
USERS_PROBABILITY = 0.3
"""The probability that the servers of a run have users."""
AUDIT_LOG_PROBABILITY = 0.2
"""The probability that the servers of a run keep an audit log."""


class RunEnvironment:
    """The configuration, lowered constants, wall clocks and random numbers that one run uses."""

    def __init__(self, plan: RunPlan, current_server: Callable[[], str]) -> None:
        """
        Choose everything at random, from the seed of *plan*.

        *current_server* returns the name of the server whose code is running right now.
        """
        self._rng = rng = Random(f"{plan.seed}/surroundings")
        # Small values make rare code paths common. Clients may notice limits, but not thresholds.
        self.thresholds, self.limits = choose_thresholds(plan.seed)
        self.users = USERS if rng.random() < USERS_PROBABILITY else None
        audit_file = Path(devnull) if rng.random() < AUDIT_LOG_PROBABILITY else None
        value_limits = (limit.value_bytes_max for limit in self.limits)
        self.config = replace(
            built_in_config(len(plan.uids), cluster=CLUSTER),
            audit_file=audit_file,
            value_bytes_max=min(value_limits, default=VALUE_LIMIT_DEFAULT),
        )
        wall_clocks = {uid: rng.choice(WALL_CLOCKS) for uid in plan.uids}
        self._wall_clock: Callable[[], int] = lambda: wall_clocks[current_server()]
        self._fixed_random_number = rng.getrandbits(32)
        """
        The random number that servers give to commands with a random result, such as SPOP.

        It is fixed for the whole run, so that the checker can reproduce those results.
        """

    @contextmanager
    def patch_for_servers(self) -> Iterator[None]:
        """Patch the code of servers and proxies to use this environment while the block runs."""
        rng = self._rng
        secrets = SimpleNamespace(
            token_hex=lambda count: rng.randbytes(count).hex(),
            token_bytes=rng.randbytes,
            randbits=lambda _: self._fixed_random_number,
        )
        system_patches = {
            "front_end.requests.ids.secrets": secrets,
            "system.clock.wall_microseconds": lambda: 1000 * self._wall_clock(),
            "system.memory.memory_limit_bytes": lambda: MEMORY_BYTES,
            "system.usage.process_usage": lambda: ProcessUsage(0, 0, 0.0, 0.0),
            "runtime.node.slow_link_thread.thread_time": lambda: 0.0,
            "loop.worker_thread.in_thread": partial(in_thread, rng),
            "runtime.node.logins.threading": SimpleNamespace(Thread=_synchronous_thread),
            "runtime.node.logins.verify_password": lambda password, stored: (
                password == stored.encode()
            ),
            # The order of a backup's entries would otherwise depend on Python's random hashes.
            "runtime.serving.backups.backup_entries": partial(_sorted_entries, backup_entries),
            "front_end.port.io_worker.select": SimpleNamespace(epoll=SimulatedEpoll, EPOLLIN=None),
            "front_end.port.file_limit.allowed_connections": lambda connections: connections,
        }
        was_disabled = LOGGER.disabled
        LOGGER.disabled = True
        # Each server adds itself to this global list, which would keep the whole run in memory.
        observers = [*internal_errors.observers]
        try:
            with patch_globals(system_patches | self.thresholds):
                yield
        finally:
            LOGGER.disabled = was_disabled
            internal_errors.observers[:] = observers

    def patch_for_checker(self) -> AbstractContextManager[None]:
        """
        Return a context in which the checker uses the same fixed random number as the servers did.

        That number decides the result of commands such as SPOP.
        """
        secrets = SimpleNamespace(randbits=lambda _: self._fixed_random_number)
        return patch_globals({"front_end.commands.multipaxos_commands.secrets": secrets})


def _sorted_entries(entries_of: Callable[[State], Iterable[Entry]], state: State) -> list[Entry]:
    return sorted(entries_of(state))


def _synchronous_thread(
    *, target: Callable[..., None], args: tuple[object, ...], **_: object
) -> object:
    return SimpleNamespace(start=partial(target, *args))
