"""
The scenario commands that configure a simulated cluster. They must precede all other commands.

The strategies and bugs that the docstrings name are arbitrary examples.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

from multipaxos.chain.settings import Settings
from multipaxos.composition import UnknownStrategyError, strategy_names
from multipaxos.instruments.bugs import UnknownBugError, find_bug
from multipaxos.instruments.simulation.nemesis.fault_plan import FAULT_LEVELS
from multipaxos.instruments.simulation.nemesis.schedule import SERVERS_MAX
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.stage.base import BadCommandError, StageBase, as_bad_command
from multipaxos.machines import UnknownMachineError, find_machine

SEED_MAX = 10**12
CLIENTS_MAX = 20
RATE_MAX = 1000.0
SECONDS_MAX = 600.0
REQUESTS_MAX = 5_000


class SettingCommands(StageBase):
    """The commands that change the setup. They must come before all other commands."""

    def servers(self, rest: str) -> None:
        """``servers A B C``: start the cluster with three servers, named A, B and C."""
        names = tuple(rest.split())
        if not names:
            raise BadCommandError("name at least one server, as in: servers A B C")
        _check_names((*names, *self.setup.newcomers))
        self.setup.servers = names

    def seed(self, rest: str) -> None:
        """``seed 7``: set the random seed."""
        self.setup.seed = self._parse_int(rest, minimum=0, maximum=SEED_MAX, description="a seed")

    def master(self, rest: str) -> None:
        """Let the servers elect a leader, which is called the master."""
        self._require_no_arguments(rest)
        self.setup.master = True

    def with_(self, rest: str) -> None:
        """
        ``with fixed-order``, ``with package.module:Class``: add these strategies to the servers.

        A strategy is a mixin that adds one feature to the protocol. The first form names a built-in
        strategy, and the second form names a class of your own.
        """
        self._set_strategies(without=self.setup.without, extra=(*self.setup.extra, *rest.split()))

    def without(self, rest: str) -> None:
        """``without brevity group-commit``: leave out these strategies (protocol features)."""
        self._set_strategies(without=(*self.setup.without, *rest.split()), extra=self.setup.extra)

    def bug(self, rest: str) -> None:
        """
        ``bug own-value``: plant the bug "own-value" in the servers, and run on past violations.

        Without a planted bug, a script normally ends as soon as an invariant is violated.
        """
        with as_bad_command(UnknownBugError):
            self.setup.bug = find_bug(rest).name

    def quorums(self, rest: str) -> None:
        """``quorums 3 1``: make Paxos require promises from 3 servers, and acceptance by 1."""
        match rest.split():
            case [promises, acceptances]:
                size = partial(
                    self._parse_int, minimum=1, maximum=SERVERS_MAX, description="a quorum's size"
                )
                self.setup.quorums = size(promises), size(acceptances)
            case _:
                raise BadCommandError("write: quorums PROMISES ACCEPTANCES")

    def newcomers(self, rest: str) -> None:
        """``newcomers D E``: run spare servers D and E, which can be added to the cluster later."""
        names = tuple(rest.split())
        _check_names((*self.setup.servers, *names))
        self.setup.newcomers = names

    def newborn(self, rest: str) -> None:
        """Start the servers with empty disks, so that they must create the cluster."""
        self._require_no_arguments(rest)
        self.setup.founded = False  # The cluster is not bootstrapped yet.

    def automatic(self, rest: str) -> None:
        """Deliver messages automatically and without faults, as ``advance`` lets time pass."""
        self._require_no_arguments(rest)
        self.setup.manual = False

    def faults(self, rest: str) -> None:
        """
        ``faults rough 20s``: inject "rough" random faults for 20 s; messages flow automatically.

        "rough" is one of the FAULT_LEVELS. No message waits for the script to deliver it.
        """
        match rest.split():
            case [level, duration] if level in FAULT_LEVELS:
                seconds = self._parse_bounded_duration(duration)
            case _:
                raise BadCommandError(f"write: faults LEVEL 20s; levels: {', '.join(FAULT_LEVELS)}")
        self.setup.faults = RunPlan(seed=0, faults=level, seconds=seconds)
        self.setup.manual = False

    def clients(self, rest: str) -> None:
        """``clients 3 2 20s``: 3 clients send a total of 2 requests a second for 20 s."""
        match rest.split():
            case [count, rate, duration]:
                number = self._parse_int(count, 1, CLIENTS_MAX, "the number of clients")
                requests_per_second = self._parse_float(rate)
                seconds = self._parse_bounded_duration(duration)
            case _:
                raise BadCommandError("write: clients COUNT REQUESTS-A-SECOND 20s")
        if not 0 < requests_per_second <= RATE_MAX:
            raise BadCommandError(f"requests a second are above 0 and at most {RATE_MAX:g}")
        if requests_per_second * seconds > REQUESTS_MAX:
            raise BadCommandError(f"clients make at most {REQUESTS_MAX:,} requests")
        self.setup.clients = RunPlan(
            seed=0, clients=number, rate=requests_per_second, seconds=seconds
        )

    def state(self, rest: str) -> None:
        """``state dictionary``: replicate this kind of state instead of a single value."""
        with as_bad_command(UnknownMachineError):
            find_machine(rest)
        self.setup.state = rest

    def set(self, rest: str) -> None:
        """``set lease_seconds 10``: give the servers' setting ``lease_seconds`` the value 10."""
        name, _, number = rest.partition(" ")
        if name not in Settings.__dataclass_fields__:
            raise BadCommandError(f"there is no setting {name!r}")
        requested = self._parse_float(number)
        if requested < 0:
            raise BadCommandError(f"a setting is 0 or more, not {number!r}")
        setting_type = type(getattr(Settings(), name))
        value = setting_type(requested)
        if value != requested:
            raise BadCommandError(f"{name} is a whole number, not {number!r}")
        changed: dict[str, Any] = {**self.setup.settings, name: value}
        with as_bad_command(ValueError):
            Settings(**changed)
        self.setup.settings[name] = value

    def _set_strategies(self, *, without: Sequence[str], extra: Sequence[str]) -> None:
        with as_bad_command(UnknownStrategyError):
            strategy_names(master=True, without=without, extra=extra)
        self.setup.without = tuple(dict.fromkeys(without))
        self.setup.extra = tuple(dict.fromkeys(extra))

    def _parse_bounded_duration(self, duration: str) -> float:
        seconds = self._parse_seconds(duration)
        if seconds > SECONDS_MAX:
            raise BadCommandError(f"random faults and clients last at most {SECONDS_MAX:g} s")
        return seconds


def _check_names(names: Sequence[str]) -> None:
    duplicate = next((name for name in names if names.count(name) > 1), None)
    if duplicate is not None:
        raise BadCommandError(f"name each server once: {duplicate!r} is there more than once")
    if len(names) > SERVERS_MAX:
        raise BadCommandError(f"there are at most {SERVERS_MAX} servers, not {len(names)}")
