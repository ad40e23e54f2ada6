"""
The plan of a random simulation run: every input of the run, and a command line that repeats it.

The *operator* is a simulated administrator, who carries out one procedure, or *step*, at a time.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cache, cached_property
from random import Random
from typing import TypeVar

from composable_paxos import PeerID
from multipaxos.chain.settings import Settings
from multipaxos.composition import strategy_names
from multipaxos.errors import MultipaxosError
from multipaxos.instruments.invariants.step_coverage import FAULTS, SPEC_STEP_PREREQUISITES, VARIETY
from multipaxos.instruments.simulation.nemesis.fault_plan import (
    FAULT_LEVELS,
    LEVELS_WITH_FAULTS,
    SWITCHABLE_FAULTS,
    FaultPlan,
    PermanentFailure,
    random_fault_plan,
)
from multipaxos.instruments.simulation.nemesis.fault_profiles import (
    FAULT_PROFILES,
    apply_fault_profile,
)
from multipaxos.instruments.simulation.nemesis.schedule import SERVERS_MAX, Fault, generate_faults
from multipaxos.instruments.simulation.nemesis.swarm import SwarmConfig, random_swarm_config
from multipaxos.instruments.simulation.network import CALM
from multipaxos.instruments.simulation.operations.schedule import OperatorStep, generate_steps
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.instruments.simulation.workloads.commands import (
    CommandGenerator,
    NoCommandError,
    command_generator_for,
)
from multipaxos.instruments.simulation.workloads.schedule import (
    Request,
    generate_requests,
    maybe_replace_with_flushdb,
    populate_requests,
    replace_with_mset,
)
from multipaxos.machines import MACHINES, UnknownMachineError, find_machine
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine
from multipaxos.system.platforms import IS_WINDOWS, why_lua_fails
from multipaxos.trace import printable

Numbered = TypeVar("Numbered", Fault, OperatorStep, Request)

STORAGES = ("simulated", "log")
DEFAULT_CLIENTS = 3
CLIENTS_MAX = 100
SESSIONS_MAX = 10_000
RATE_MAX = 1e6
QUOTED_LENGTH_MAX = 40
NUMBER_MAX = 10_000_000
"""
The highest fault or request number that a user may write in a list such as ``1-3,7``. The limit
keeps an expanded range small enough for memory.
"""
REDIS_FAULT_STRIDE = 4
"""
The factor by which faults are thinned out in a run with Redis clients. With all of the faults, few
commands would get through.
"""
LOST_REPLY_PROBABILITIES = (0.001, 0.003, 0.01, 0.02)
"""The choices for the probability that a server's reply to our Redis proxy is lost or delayed."""


class PlanError(MultipaxosError, ValueError):
    """The plan is invalid; the message says why."""


@cache
def why_no_redis_clients() -> str | None:
    """Return why this computer cannot run the real server code in a simulation; None if it can."""
    return "they need Linux or macOS" if IS_WINDOWS else why_lua_fails()


@dataclass(frozen=True, kw_only=True)
class RunPlan:
    """
    All that a run depends on. Equal plans give equal traces, on every computer.

    Raises PlanError if the plan is invalid.
    """

    seed: int
    servers: int = 3
    seconds: float = 60.0
    """The number of simulated seconds for which faults are injected, from the start of the run."""
    faults: str = "rough"
    """The fault level; one of FAULT_LEVELS."""
    master: bool = False
    """Whether the servers elect a master."""
    without: tuple[str, ...] = ()
    """The names of the strategies to remove from the servers' default set."""
    extra: tuple[str, ...] = ()
    """The names of the strategies to add to the servers' default set."""
    state: str = Register.kind
    """The name of the state machine. The default is a single register."""
    sessions: int | None = None
    """The limit on the number of client sessions; None means use ``settings.sessions_max``."""
    bug: str | None = None
    """The name of a deliberate bug to inject into the servers."""
    storage: str = "simulated"
    """Either "simulated", a model of the disk, or "log", the real storage on a simulated disk."""
    founded: bool = False
    """
    Whether the servers begin with the first log entry, which creates the cluster, already on their
    disks. Otherwise they begin with empty disks.
    """
    inherited: bool = False
    """
    Whether an older release created the cluster, so that its log does not list the members yet.
    """
    clients: int = DEFAULT_CLIENTS
    rate: float = 1.0
    """Requests per second."""
    reads: float = 0.4
    """The fraction of requests that are reads."""
    kept_faults: tuple[int, ...] | None = None
    """
    The numbers of the scheduled faults to keep in the run; None keeps all.

    The simulated operator's steps are numbered too, and are filtered by the same list.
    """
    kept_requests: tuple[int, ...] | None = None
    """The numbers of the requests to keep; None keeps all."""
    switched_off: tuple[str, ...] = ()
    """The disabled kinds of fault, such as "loss"; see SWITCHABLE_FAULTS."""
    settings: Settings = field(default_factory=Settings)
    chances: FaultPlan | None = None
    """Fault probabilities to use instead of those generated for the fault level."""
    traced: bool = False
    """Whether the run records a trace of its events."""
    variety: int | None = None
    """
    The seed from which the run's unusual conditions, such as tight limits, are generated.

    If this field and the field ``focus`` are both None, the run has no unusual conditions. The
    module ``nemesis.swarm`` describes the conditions.
    """
    spares: int = 0
    """The number of extra servers, which an operator adds and removes at random."""
    focus: str | None = None
    """
    The fault profile, which targets one part of the protocol: a key of FAULT_PROFILES, or None.

    Setting it also gives the run unusual conditions, such as tight limits. Those are generated from
    the field ``variety``, or from ``seed`` if ``variety`` is None.
    """
    operations: bool = False
    """
    Whether an operator follows the manual's procedures instead of changing members at random. They
    include restoring a backup, and forced recovery after quorum loss.
    """

    def __post_init__(self) -> None:
        """Validate the plan."""
        spares_max = SERVERS_MAX - self.servers
        sessions = 1 if self.sessions is None else self.sessions
        profile_names = ", ".join(FAULT_PROFILES)
        fault_names = ", ".join(SWITCHABLE_FAULTS)
        checks: list[tuple[object, bool, str]] = [
            (self.servers, 1 <= self.servers <= SERVERS_MAX, f"1 to {SERVERS_MAX} servers"),
            (self.spares, 0 <= self.spares <= spares_max, f"0 to {spares_max} spares"),
            (self.seconds, 0 <= self.seconds < float("inf"), "seconds, zero or more"),
            (self.clients, 1 <= self.clients <= CLIENTS_MAX, f"1 to {CLIENTS_MAX} clients"),
            (self.rate, 0 < self.rate <= RATE_MAX, "requests a second, up to a million"),
            (self.reads, 0 <= self.reads <= 1, "a share of reads from 0 to 1"),
            (self.faults, self.faults in FAULT_LEVELS, f"one of {', '.join(FAULT_LEVELS)}"),
            (self.storage, self.storage in STORAGES, f"one of {', '.join(STORAGES)}"),
            (self.focus, self.focus in (None, *FAULT_PROFILES), f"one of {profile_names}"),
            (sessions, 1 <= sessions <= SESSIONS_MAX, f"1 to {SESSIONS_MAX} sessions"),
        ]
        checks += [
            (name, name in SWITCHABLE_FAULTS, f"one of {fault_names}") for name in self.switched_off
        ]
        for value, is_valid, requirement in checks:
            if not is_valid:
                raise PlanError(f"a run needs {requirement}, not {value!r}")
        try:
            if self.state not in MACHINES:
                command_generator_for(self.machine, Random(0))
        except (UnknownMachineError, NoCommandError) as error:
            raise PlanError(str(error)) from error
        if self.operations and not self.demands_progress:
            raise PlanError("an operator needs the strategies resolution and sync")
        if self.inherited and not self.can_inherit:
            raise PlanError(f"an inherited chain runs version 1, and {self.state} is a later one")

    @property
    def uids(self) -> tuple[PeerID, ...]:
        """The servers' names."""
        return tuple("ABCDEFGHI"[: self.servers + self.spares])

    @property
    def founders(self) -> tuple[PeerID, ...]:
        """The servers that are members from the start."""
        return self.uids[: self.servers]

    @property
    def strategies(self) -> tuple[str, ...]:
        """
        The names of the servers' strategies.

        Raises UnknownStrategyError if the plan names a feature that does not exist.
        """
        return strategy_names(master=self.master, without=self.without, extra=self.extra)

    @property
    def machine(self) -> StateMachine:
        """The state machine that ``state`` names. Raises UnknownMachineError if there is none."""
        return find_machine(self.state)

    @property
    def can_inherit(self) -> bool:
        """
        Whether this state machine can run in a cluster that an older release created.

        Such a cluster begins with version 1 of the machine. So the machine must be at version 1, or
        be a built-in one, which can be upgraded.
        """
        return self.machine.is_built_in or self.machine.version == 1

    @property
    def asked_machine(self) -> StateMachine:
        """
        The state machine for which the clients' commands are generated.

        If an older release created the cluster (``inherited``), this is version 1 of the machine.
        """
        return self.machine.of_version(1) if self.inherited else self.machine

    @property
    def sized_settings(self) -> Settings:
        """The settings, with ``sessions_max`` replaced by ``self.sessions`` unless that is None."""
        if self.sessions is None:
            return self.settings
        return replace(self.settings, sessions_max=self.sessions)

    @property
    def changes_members(self) -> bool:
        """Whether a simulated operator changes the members during the run."""
        return self.spares > 0 or self.operations

    @property
    def wants_redis_clients(self) -> bool:
        """Whether the fault profile calls for Redis clients."""
        return self.focus is not None and FAULT_PROFILES[self.focus].has_redis_clients

    @property
    def has_redis_clients(self) -> bool:
        """Whether Redis clients are both wanted and possible, with this plan on this computer."""
        is_possible = self.state == Dictionary.kind and not (self.inherited or self.changes_members)
        # A Redis client never switches servers, so its server must be able to forward requests to
        # the master, if necessary through another peer ("detours").
        can_forward = not (self.master and {"forwarding", "detours"} & {*self.without})
        return (
            self.wants_redis_clients
            and is_possible
            and can_forward
            and why_no_redis_clients() is None
        )

    @property
    def has_copies(self) -> bool:
        """Whether processes beside the servers keep local copies of a cache."""
        is_possible = self.state == Dictionary.kind and not (
            self.inherited or self.has_redis_clients
        )
        return is_possible and "local-copies" in self.strategies

    @property
    def demands_progress(self) -> bool:
        """
        Whether all requests must be answered by the end of the run.

        That is required only if the servers have two protocol features: "resolution", which drives
        each log entry to a decision, and "sync", which lets a lagging server catch up.
        """
        return not {"resolution", "sync"} & set(self.without)

    @property
    def possible_steps(self) -> tuple[str, ...]:
        """The steps of the formal specification (in spec/) that this run is able to take."""
        features = set(self.strategies)
        if self.faults in LEVELS_WITH_FAULTS:
            features.add(FAULTS)
        if self.variety is not None or self.focus is not None:
            features.add(VARIETY)
        return tuple(
            step for step, needs in SPEC_STEP_PREREQUISITES.items() if features.issuperset(needs)
        )

    def fault_plan(self) -> FaultPlan:
        """Return this run's fault probabilities."""
        plan = self.chances or random_fault_plan(self.seed, self.faults)
        if self.focus is not None and self.faults in LEVELS_WITH_FAULTS and self.chances is None:
            # This run stresses one part of the protocol. The ordinary random faults last for
            # seconds, and would keep that part from running at all. So keep the ordinary faults
            # only if the profile shortens them.
            shortens_faults = FAULT_PROFILES[self.focus].fault_speedup > 1
            probabilities = plan.probabilities if shortens_faults else {}
            plan = replace(plan, network=CALM, probabilities=probabilities)
        swarm = self.swarm
        plan = replace(plan, network=swarm.network_model(plan.network))
        if swarm.servers and self.faults in LEVELS_WITH_FAULTS:
            plan = replace(
                plan,
                hand_over_count=swarm.hand_over_count,
                stale_vote_probability=swarm.stale_vote_probability,
            )
            # Replays of old messages do most harm when the sender is dead. So in a run with
            # replays, a minority of the servers stays dead after the other faults end.
            #
            # Do not replay messages if the operator may restore or recover the cluster, because the
            # new cluster could mistake the old messages for its own. A real operator prevents that
            # by changing the cluster's secret key.
            if swarm.replay_interval_seconds and not self.operations:
                plan = replace(
                    plan,
                    replay_interval_seconds=swarm.replay_interval_seconds,
                    permanent_failure=PermanentFailure.DEAD,
                )
            if swarm.permanent_failure:
                plan = replace(plan, permanent_failure=swarm.permanent_failure)
            if self.has_redis_clients:
                index = self.seed % len(LOST_REPLY_PROBABILITIES)
                plan = replace(plan, lost_reply_probability=LOST_REPLY_PROBABILITIES[index])
        return plan.without(*self.switched_off)

    @property
    def clock_error(self) -> float:
        """The largest drift of a server's clock, as a fraction of the time that passes."""
        return self.settings.clock_rate_error * self.fault_plan().clock_error

    @cached_property
    def swarm(self) -> SwarmConfig:
        """
        The run's unusual conditions, such as tight limits, chosen at random as in swarm testing.

        There are none if the fields ``variety`` and ``focus`` are both None.
        """
        if self.variety is None and self.focus is None:
            return SwarmConfig()
        number = self.seed if self.variety is None else self.variety
        swarm = random_swarm_config(number, self.uids, self.strategies)
        if self.focus is not None:
            source = RandomSource(f"{number}/focus")
            swarm = apply_fault_profile(swarm, FAULT_PROFILES[self.focus], source)
        if self.has_redis_clients:
            # Switch off the conditions that only the simple, non-Redis clients support.
            swarm = replace(
                swarm,
                retry_interval_factor=1,
                has_sticky_clients=False,  # These wait for one server instead of trying another.
                late_retry_fraction=0.0,
                reads_after_writes=False,
            )
        if self.changes_members:
            # Every server must keep the protocol feature "strangers", which makes it listen to
            # members that its configuration file does not name. Otherwise it would ignore the
            # members that are added during the run.
            swarm = swarm.with_strategy_everywhere("strangers")
            # A server that cannot wait for local copies must not be added while they are in use.
            swarm = swarm.with_strategy_everywhere("local-copies")
        if self.faults == "none":
            swarm = replace(swarm, latency_seconds=0.0)
        if self.faults not in LEVELS_WITH_FAULTS:
            swarm = replace(swarm, duplicate_delay_seconds=0.0, fault_speedup=1, message_faults={})
        if "duplication" in self.switched_off:
            swarm = replace(swarm, duplicate_delay_seconds=0.0)
        # A server may never be able to answer its clients if it lacks one of two features:
        # "forwarding" (passing requests to the master) or "courtesy" (using plain Paxos messages
        # with peers that need them). In that case, make clients retry at other servers.
        if not self._all_servers_have(swarm, "forwarding", "courtesy"):
            swarm = replace(swarm, has_sticky_clients=False)
        # `quorum_shift` makes the quorum of one Paxos phase larger than a majority, and that of
        # the other phase smaller. Go back to plain majorities in two cases:
        # 1. The membership changes during the run. Too few members may remain for a larger quorum.
        # 2. The phase 2 quorum is the larger one (shift < 0), and some server does not forward
        #    requests to the master. That server could not gather so large a quorum while the master
        #    holds a lease.
        all_forward = self._all_servers_have(swarm, "forwarding")
        can_shift = not self.changes_members and (swarm.quorum_shift >= 0 or all_forward)
        return swarm if can_shift else replace(swarm, quorum_shift=0)

    def _all_servers_have(self, swarm: SwarmConfig, *strategies: str) -> bool:
        """
        Return whether every server has all of the protocol features named in *strategies*.

        If the run elects no master, return True without checking.
        """
        if not self.master:
            return True
        missing = set(self.without)
        for server in swarm.servers.values():
            missing.update(server.missing_strategies)
        return missing.isdisjoint(strategies)

    def fault_schedule(self) -> tuple[Fault, ...]:
        """Return the run's faults, except those that *kept_faults* leaves out."""
        speedup = self.swarm.fault_speedup
        faults = tuple(
            replace(fault, at=fault.at / speedup, seconds=fault.seconds / speedup)
            for fault in generate_faults(self.seed, self.fault_plan(), self.seconds * speedup)
        )
        if self.has_redis_clients:
            faults = faults[::REDIS_FAULT_STRIDE]
        if self.faults in LEVELS_WITH_FAULTS:
            faults += self.swarm.triggered_faults
        return _filter_by_number(faults, self.kept_faults)

    def step_schedule(self) -> tuple[OperatorStep, ...]:
        """Return the operator's steps, except those that *kept_faults* leaves out."""
        steps = generate_steps(self.seed, self.seconds) if self.operations else ()
        return _filter_by_number(steps, self.kept_faults)

    def commands(self, rng: Random) -> CommandGenerator:
        """Return a generator of the clients' commands."""
        return command_generator_for(self.asked_machine, rng)

    def request_schedule(self) -> tuple[Request, ...]:
        """Return the run's requests, except those that *kept_requests* leaves out."""
        requests = generate_requests(
            self.seed,
            commands=self.commands(Random(f"{self.seed}/commands")),
            rate=self.rate,
            read_fraction=self.reads,
            seconds=self.seconds,
        )
        if self.focus and self.has_redis_clients:
            # This is imported late, because only Redis clients need the libraries of a real server.
            from multipaxos.instruments.simulation.workloads.redis import client_operations  # noqa: PLC0415

            profile = client_operations.WORKLOAD_PROFILES[self.focus]
            requests = tuple(client_operations.generate_operations(requests, self.seed, profile))
            return _filter_by_number(requests, self.kept_requests)
        swarm = self.swarm
        machine = self.machine
        client_machine = self.asked_machine
        if swarm.rewrites_extra_keys:  # Extra keys enlarge the state from the start.
            requests = tuple(
                replace_with_mset(request, machine, swarm.extra_keys) for request in requests
            )
        if swarm.sends_flushdb:
            requests = tuple(
                maybe_replace_with_flushdb(request, client_machine) for request in requests
            )
        requests = (*populate_requests(machine, swarm.extra_keys), *requests)
        kept_requests = _filter_by_number(requests, self.kept_requests)
        if swarm.retry_interval_factor == 1:
            return kept_requests
        return tuple(
            replace(request, retry_seconds=swarm.retry_interval_factor * request.retry_seconds)
            for request in kept_requests
        )

    def command_line(self) -> str:
        """Return the command that repeats this run."""
        arguments = ["multipaxos simulate", f"--seed {self.seed}"]
        arguments.append(f"--servers {self.servers} --seconds {_format_float(self.seconds)}")
        arguments.append(f"--faults {self.faults}")
        if self.master:
            arguments.append("--elect-master")
        arguments.extend(f"--with {name}" for name in self.extra)
        arguments.extend(f"--without {name}" for name in self.without)
        optional_arguments = (
            (self.state != Register.kind, f"--state-machine {self.state}"),
            (self.sessions is not None, f"--sessions {self.sessions}"),
            (self.bug is not None, f"--bug {self.bug}"),
            (self.storage != "simulated", f"--storage {self.storage}"),
            (self.clients != DEFAULT_CLIENTS, f"--clients {self.clients}"),
            (self.rate != 1, f"--rate {_format_float(self.rate)}"),
            (self.founded, "--founded"),
            (self.inherited, "--inherited"),
            (self.spares > 0, f"--spares {self.spares}"),
            (self.operations, "--operations"),
            (self.variety is not None, f"--variety {self.variety}"),
            (self.focus is not None, f"--focus {self.focus}"),
        )
        arguments.extend(argument for is_needed, argument in optional_arguments if is_needed)
        if self.kept_faults is not None:
            arguments.append(f"--keep-faults {render_numbers(self.kept_faults)}")
        if self.kept_requests is not None:
            arguments.append(f"--keep-requests {render_numbers(self.kept_requests)}")
        arguments.extend(f"--switch-off {name}" for name in self.switched_off)
        return " ".join(arguments)


def _filter_by_number(
    items: tuple[Numbered, ...], numbers: Sequence[int] | None
) -> tuple[Numbered, ...]:
    if numbers is None:
        return items
    wanted = set(numbers)
    return tuple(item for item in items if item.number in wanted)


def render_numbers(numbers: Sequence[int]) -> str:
    """Format the sorted *numbers* as ``1-3,7``, or as ``none`` if there are none."""
    groups: list[list[int]] = []
    for number in numbers:
        if groups and number == groups[-1][-1] + 1:
            groups[-1].append(number)
        else:
            groups.append([number])
    spans = []
    for group in groups:
        if len(group) == 1:
            spans.append(f"{group[0]}")
        else:
            spans.append(f"{group[0]}-{group[-1]}")
    return ",".join(spans) or "none"


def parse_numbers(text: str) -> tuple[int, ...]:
    """
    Return the numbers that *text* lists, in a form such as ``1-3,7`` or ``none``.

    :func:`render_numbers` writes that form. Raises PlanError if *text* is invalid.
    """
    if text == "none":
        return ()
    numbers: list[int] = []
    for span in text.split(","):
        # The digits are checked here, because int() accepts non-ASCII digits and rejects very long
        # numbers.
        match = re.fullmatch("0*([0-9]+)(?:-0*([0-9]+))?", span)
        if match is None:
            raise PlanError(f"{_quote(text)} is not a list of numbers: write 1-3,7, or none")
        first = match[1]
        last = match[2] or match[1]
        for digits in (first, last):
            if len(digits) > len(str(NUMBER_MAX)) or int(digits) > NUMBER_MAX:
                raise PlanError(f"no run has as many as {_quote(digits)}")
        if int(first) > int(last):
            raise PlanError(f"{_quote(span)} counts down: write {last}-{first}")
        numbers.extend(range(int(first), int(last) + 1))
    return tuple(numbers)


def _quote(text: str) -> str:
    return f'"{printable(text, length_max=QUOTED_LENGTH_MAX)}"'


def _format_float(number: float) -> str:
    return f"{float(number)!r}".removesuffix(".0")
