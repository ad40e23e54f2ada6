"""
A campaign: many seeded simulation runs, at all fault levels and with various protocol features.

A campaign executes the same runs and gives the same totals with any number of processes. Runs are
executed in batches, called *generations*. Each run depends only on the campaign's seed, the run's
number, and the results of earlier generations.

The strings passed to ``RandomSource`` only seed the choices. Changing them would change the runs.
"""

import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.composition import MASTER_ONLY_STRATEGIES
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.guided_search import GuidedSearch, generation_of
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.instruments.simulation.gc_tuning import collecting_seldom
from multipaxos.instruments.simulation.nemesis.fault_plan import FAULT_LEVELS, LEVELS_WITH_FAULTS
from multipaxos.instruments.simulation.nemesis.fault_profiles import FAULT_PROFILES
from multipaxos.instruments.simulation.nemesis.schedule import SERVERS_MAX
from multipaxos.instruments.simulation.nemesis.swarm import SWARM_SEED_MAX
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.instruments.simulation.rare_states import RareState, RareStateDetector
from multipaxos.instruments.simulation.servers.addresses import MessengerFactory
from multipaxos.instruments.simulation.statistics import (
    CoverageEvent,
    Statistics,
    StatisticsCollector,
)
from multipaxos.machines import MACHINES
from multipaxos.machines.dictionary import Dictionary

DiskFactoryForPlan: TypeAlias = Callable[[RunPlan], Callable[[PeerID], SimulatedDisk]]

SEED_COUNT = 1_000_000_000
"""The exclusive upper bound of a run's seed."""

REQUEST_RATES = (0.1, 0.2, 1.0, 4.0)
"""
The choices for a run's request rate, in requests per second.

At the two lowest rates, the cluster is mostly idle. If a server then crashes while proposing a log
entry, the entry stays unfinished until another server times out and takes it over. The third rate
is the default. At the fourth rate, servers compete for the same log entry.
"""

SWARM_RUN_FRACTION = 0.75
"""The fraction of runs that get random settings and limits; see ``nemesis.swarm``."""

DURATIONS_AND_RATES = ((30.0, 0.3), (20.0, 1.0), (12.0, 4.0), (5.0, 15.0), (2.0, 50.0))
"""The choices for a swarm run's length in seconds and its requests per second."""

FAULT_FREE_DURATION_FACTOR = 0.25
"""The factor by which a swarm run without faults is shortened, since it soon repeats itself."""

FAULT_PROFILE_PROBABILITY = 0.85
"""The probability that a run which would have no faults is given a fault profile."""
FAULT_PROFILE_FIELDS = ("focus", "variety", "seconds")
"""The plan fields that a fault profile sets. If the user has set any, no profile is added."""

REDIS_RUN_PROBABILITY = 0.45
"""
The probability that an eligible run has simulated Redis clients, which talk to the real server and
Redis proxy code. Other runs have simple clients that call the protocol directly.
"""
REDIS_RUN_FIELDS = (*FAULT_PROFILE_FIELDS, "clients", "spares", "inherited", "extra", "bug")
"""
If the user has set any of these plan fields, the campaign adds no Redis clients. Runs with Redis
clients take ten times as long as others.
"""

STATE_MACHINES = ("register", "dictionary", "dictionary", "dictionary")
"""
The choices for a swarm run's state machine. The dictionary is favoured, because ordinary runs
already cover the register, which holds a single value.
"""

SESSION_AND_CLIENT_COUNTS: Final[tuple[tuple[int | None, int], ...]] = (
    (None, 3),
    (None, 8),
    (1, 3),
    (2, 6),
    (3, 12),
)
"""
The choices for a run's clients. Each is a pair: the number of client sessions that the servers
remember (None means all), and the number of clients.
"""

STORAGES = (*["simulated"] * 6, "log", "log")
"""
The choices for a swarm run's storage. The real formats, "log" and "json", are rarer because they
are slower to simulate.
"""

SPARE_SERVER_COUNTS = (0, 0, 0, 1, 2)
"""
The choices for the number of spare servers in a swarm run. If there are any, a simulated operator
adds and removes members.
"""

OPERATOR_RUN_FRACTION = 0.1
"""
The fraction of runs in which a simulated operator follows the manual's procedures (a *runbook*).
Runs of the fault level "none" are never picked for this.
"""
OPERATOR_RUN_FIELDS = ("focus", "seconds", "spares", "storage")
"""If the user has set any of these plan fields, the campaign adds no simulated operator."""
OPERATOR_RUN_SECONDS = 40.0
INITIAL_CLUSTER_SIZES = (1, 1, 1, 2, 3, 3)
"""
The choices for the initial size of a cluster to which a simulated operator will add servers.
Small sizes are favoured, so that the original members soon become a minority as the cluster grows.
"""
OPERATOR_RUN_HOSTS = 5

OLD_RELEASE_PROBABILITY = 0.1
"""The probability that a run with random settings starts from a log created by an older release."""

RANDOMIZED_FIELDS = (
    "variety",
    "seconds",
    "sessions",
    "clients",
    "state",
    "storage",
    "spares",
    "inherited",
)
"""The fields of a run's plan that may be given random values, unless the user has set them."""

_DEFAULT_PLAN = RunPlan(seed=0)

COVERAGE_CHECK_RUNS_MIN = 500
"""
A campaign with at least this many runs fails unless it sees every event in ``CoverageEvent``.
Shorter campaigns are exempt, because they may miss some events by chance.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Combination:
    """A cluster size and a set of strategies."""

    servers: int = 3
    master: bool = False
    without: tuple[str, ...] = ()

    def has_master_with(self, *strategies: str) -> bool:
        """Return whether this combination has a master and all the given *strategies*."""
        return self.master and not {*strategies} & {*self.without}

    @property
    def name(self) -> str:
        """A short label for a table."""
        mode = "master" if self.master else "plain"
        words = [mode, str(self.servers)]
        words += [f"no {name}" for name in self.without]
        return ", ".join(words)


COMBINATIONS = (
    Combination(),
    Combination(master=True),
    Combination(servers=5),
    Combination(servers=5, master=True),
    Combination(master=True, without=("reads",)),  # Each read goes through a link.
    Combination(master=True, without=("forwarding",)),  # No forwarding of requests to the master.
    Combination(master=True, without=("master",)),  # No election, but optimizations like batching.
)
"""
The combinations to test: with and without a master, and with single optional strategies left out.

All include "resolution" (retries) and "sync" (catch-up), without which a cluster may never answer.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class CampaignPlan:
    """
    Everything that determines a campaign, such as the number of *runs* and their *seed*.

    *pattern* is the template for each run's plan. The fault level, the combination of strategies
    and the request rate differ from run to run.

    Most runs also get a random value for each of the RANDOMIZED_FIELDS that the user has not set. A
    field counts as set if its value in *pattern* is not the default, or if *settled* lists it.
    """

    seed: int
    runs: int
    levels: Sequence[str] = FAULT_LEVELS
    combinations: Sequence[Combination] = COMBINATIONS
    rates: Sequence[float] = REQUEST_RATES
    pattern: RunPlan = field(default_factory=lambda: RunPlan(seed=0))
    settled: frozenset[str] = frozenset()
    has_service: bool = True
    """Whether some runs may have Redis clients, which exercise the real server and proxy code."""
    first_seed: int | None = None
    """A fixed seed for the first run; None to generate it like the others."""

    def plan_run(self, number: int, search: GuidedSearch | None = None) -> "CampaignRun":
        """
        Return the run with the given *number*, counting from zero.

        If *search* is given, it may make the run imitate an earlier one that hit a rare state.
        """
        source = RandomSource(f"{self.seed}/campaign/{number}")
        quotient, level_index = divmod(number, len(self.levels))
        quotient, combination_index = divmod(quotient, len(self.combinations))
        combination = self.combinations[combination_index]
        if number == 0 and self.first_seed is not None:
            seed = self.first_seed
        else:
            seed = source.choice("seed", range(SEED_COUNT))
        plan = replace(
            self.pattern,
            seed=seed,
            faults=self.levels[level_index],
            servers=combination.servers,
            master=combination.master,
            without=combination.without,
            founded=self.pattern.founded or quotient % 2 == 1,
            rate=source.choice("rate", self.rates),
        )
        if self._should_add_operator(plan, source):
            plan = self._with_operator(plan, source)
        elif self._should_add_redis_clients(plan, source):
            plan = self._with_redis_clients(plan)
        elif source.happens("focused", FAULT_PROFILE_PROBABILITY):
            plan = self._with_fault_profile(plan, source)
        if plan.focus is not None or source.happens("varied", SWARM_RUN_FRACTION):
            plan = self._with_random_fields(plan, source)
        if search is not None and not (plan.operations or plan.has_redis_clients):
            plan = search.choose_plan(number, plan, source.stream("search"))
        return CampaignRun(number=number, combination=_totals_label(plan), plan=plan)

    def _should_add_operator(self, plan: RunPlan, source: RandomSource) -> bool:
        if plan.operations:
            return True
        options_allow = plan.demands_progress and all(map(self._is_unset, OPERATOR_RUN_FIELDS))
        return (
            options_allow
            and plan.faults != "none"
            and source.happens("operations", OPERATOR_RUN_FRACTION)
        )

    def _with_operator(self, plan: RunPlan, source: RandomSource) -> RunPlan:
        """
        Return *plan* with a simulated operator added.

        Also choose suitable servers, storage and duration, unless the user has set them.
        """
        servers = plan.servers
        if self._is_unset("servers"):
            servers = source.choice("founders", INITIAL_CLUSTER_SIZES)
        random_values: dict[str, Any] = {
            "servers": servers,
            "spares": min(max(1, OPERATOR_RUN_HOSTS - servers), SERVERS_MAX - servers),
            "storage": "log",
            "seconds": OPERATOR_RUN_SECONDS,
        }
        overrides: dict[str, Any] = {
            name: random_values[name] for name in random_values if self._is_unset(name)
        }
        rate = min(plan.rate, 1.0) if self.rates == REQUEST_RATES else plan.rate
        return replace(plan, operations=True, rate=rate, **overrides)

    @property
    def adds_redis_clients(self) -> bool:
        """Whether the user's options allow some runs of this campaign to have Redis clients."""
        options_allow = self.rates == REQUEST_RATES and all(map(self._is_unset, REDIS_RUN_FIELDS))
        options_allow &= self._is_unset("state") or self.pattern.state == Dictionary.kind
        return self.has_service and options_allow

    def _should_add_redis_clients(self, plan: RunPlan, source: RandomSource) -> bool:
        has_all_strategies = not plan.without or self._with_all_strategies(plan) != plan
        return (
            self.adds_redis_clients
            and has_all_strategies
            and source.happens("service", REDIS_RUN_PROBABILITY)
        )

    def _with_redis_clients(self, plan: RunPlan) -> RunPlan:
        """
        Return *plan* with Redis clients added, which the fault profile "service" does.

        If the plan has no faults, raise its fault level to "rough", the lowest with faults,
        provided that the campaign includes that level.
        """
        needs_faults = plan.faults == "none" and "rough" in self.levels
        faults = "rough" if needs_faults else plan.faults
        return replace(
            self._with_all_strategies(plan), faults=faults, focus="service", founded=True
        )

    def _with_all_strategies(self, plan: RunPlan) -> RunPlan:
        """
        Return a copy of *plan* whose list of disabled protocol features (``without``) is empty.

        The copy is made only if the campaign tests clusters of this size that have an elected
        master and no feature disabled. Otherwise, return *plan* unchanged.
        """
        is_allowed = Combination(servers=plan.servers, master=True) in self.combinations
        return replace(plan, without=()) if is_allowed else plan

    def _with_random_fields(self, plan: RunPlan, source: RandomSource) -> RunPlan:
        """Return *plan* with random values in the fields that the user has not set."""
        seconds, rate = source.choice("pace", DURATIONS_AND_RATES)
        sessions, clients = source.choice("crowd", SESSION_AND_CLIENT_COUNTS)
        if plan.faults not in LEVELS_WITH_FAULTS:
            seconds *= FAULT_FREE_DURATION_FACTOR
        random_values: dict[str, Any] = {
            "variety": source.choice("variety", range(SWARM_SEED_MAX + 1)),
            "seconds": seconds,
            "rate": rate,
            "sessions": sessions,
            "clients": clients,
            "state": source.choice("state", STATE_MACHINES),
            "storage": source.choice("storage", STORAGES),
            "spares": source.choice("spares", SPARE_SERVER_COUNTS),
            "inherited": source.happens("inherited", OLD_RELEASE_PROBABILITY) and plan.can_inherit,
        }
        if plan.focus is not None:
            random_values |= {
                "storage": "simulated",
                "spares": 0,
                **FAULT_PROFILES[plan.focus].plan_overrides,
            }
        fixed_fields = OPERATOR_RUN_FIELDS if plan.operations else ()
        overrides = {
            name: random_values[name]
            for name in RANDOMIZED_FIELDS
            if self._is_unset(name) and name not in fixed_fields
        }
        if "seconds" in overrides and self.rates == REQUEST_RATES:
            overrides["rate"] = random_values["rate"]
        return replace(plan, **overrides)

    def _with_fault_profile(self, plan: RunPlan, source: RandomSource) -> RunPlan:
        """
        Return *plan* with a random fault profile added.

        Return *plan* unchanged if it already has faults, or if the user's options forbid a profile.
        """
        faulty_levels = [level for level in self.levels if level in LEVELS_WITH_FAULTS]
        if (
            not faulty_levels
            or plan.faults in faulty_levels
            or not all(map(self._is_unset, FAULT_PROFILE_FIELDS))
        ):
            return plan
        enabled_strategies = set(plan.strategies)
        weighted_names: list[str] = []
        for name, profile in FAULT_PROFILES.items():
            if enabled_strategies.issuperset(profile.strategies):
                weighted_names += [name] * profile.weight
        profile_name = source.choice("focus", weighted_names)
        if FAULT_PROFILES[profile_name].needs_all_strategies:
            plan = self._with_all_strategies(plan)
        return replace(plan, faults=faulty_levels[0], focus=profile_name, founded=True)

    def _is_unset(self, name: str) -> bool:
        if name in self.settled:
            return False
        is_default: bool = getattr(self.pattern, name) == getattr(_DEFAULT_PLAN, name)
        return is_default

    def generations(
        self, search: GuidedSearch, first: int = 0
    ) -> Iterator[Iterator["CampaignRun"]]:
        """
        Yield the runs one generation at a time, starting with run number *first*.

        *search* makes some runs imitate runs of earlier generations. So report the results of a
        whole generation to *search* before requesting the next generation.
        """
        while first < self.runs:
            end = min(generation_of(first).stop, self.runs)
            yield (self.plan_run(number, search) for number in range(first, end))
            first = end

    @property
    def required_events(self) -> tuple[CoverageEvent, ...]:
        """The events that must occur at least once in this campaign."""
        has_faults = any(level in LEVELS_WITH_FAULTS for level in self.levels)
        if self.pattern.bug is not None or self.runs < COVERAGE_CHECK_RUNS_MIN or not has_faults:
            return ()
        large_combinations = [
            combination
            for combination in self.combinations
            if combination.servers >= COVERAGE_CHECK_SERVERS_MIN
        ]
        has_leases = any(
            combination.has_master_with(*MASTER_ONLY_STRATEGIES)
            for combination in large_combinations
        )
        has_forwarding = any(
            combination.has_master_with("forwarding", "master")
            for combination in large_combinations
        )
        possible = {
            CoverageEvent.LEASE_LOSS: has_leases,
            CoverageEvent.LOCAL_READ: has_leases,
            CoverageEvent.FORWARDED: has_forwarding,
            # Demand a failed conditional command only from the built-in state machines, because a
            # custom one may have no conditional commands.
            CoverageEvent.FAILED_CONDITION: self.pattern.state in MACHINES,
        }
        return tuple(
            event for event in CoverageEvent if large_combinations and possible.get(event, True)
        )


def _totals_label(plan: RunPlan) -> str:
    if plan.has_redis_clients:
        return "with Redis clients"
    if plan.operations:
        return "with an operator"
    return Combination(servers=plan.servers, master=plan.master, without=plan.without).name


COVERAGE_CHECK_SERVERS_MIN = 3
"""
The smallest cluster size at which a campaign must see the events in ``CoverageEvent``. A smaller
cluster tolerates no failure and rarely refuses a proposal.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class CampaignRun:
    """One run of a campaign. *combination* is the label under which its results are totalled."""

    number: int
    combination: str
    plan: RunPlan

    @override
    def __str__(self) -> str:
        """Return the run's number and the command that repeats it."""
        return f"run {self.number + 1}: {self.plan.command_line()}"


@dataclass(frozen=True, slots=True, kw_only=True)
class RunReport:
    """The result of one run of a campaign."""

    run: CampaignRun
    statistics: Statistics
    rare_states: tuple[RareState, ...] = ()
    """The rare states that the run reached."""
    violation: InvariantViolation | None = None
    """The invariant that the run broke, if any."""
    exception_traceback: str | None = None
    """The traceback of an unexpected exception, if there was one."""
    inconclusive_reason: str | None = None
    """Why the linearizability check gave up, if it did."""
    machine_error: str | None = None
    """The first traceback from a user's state machine, if there was one."""

    @property
    def failed(self) -> bool:
        """Whether the run violated an invariant or raised an exception."""
        return self.violation is not None or self.exception_traceback is not None


@collecting_seldom()  # Runs the garbage collector less often.
def execute_run(
    run: CampaignRun,
    *,
    disk_factory_for: DiskFactoryForPlan,
    messengers: MessengerFactory | None = None,
) -> RunReport:
    """
    Execute *run* and report on it. Campaign workers call this.

    *disk_factory_for* takes a plan and returns a factory for the servers' disks. *messengers* is a
    factory for the servers' real message encoders and address books. It is used only in runs that
    have a simulated operator.
    """
    collector = StatisticsCollector()
    random_run = RandomRun(
        run.plan,
        observers=(collector,),
        disks=disk_factory_for(run.plan),
        messengers=messengers,
    )
    detector = RareStateDetector(random_run.cluster)
    random_run.cluster.watch(detector)
    violation: InvariantViolation | None = None
    exception_traceback: str | None = None
    try:
        violation = random_run.violation()
    except Exception:  # noqa: BLE001 - any error is reported as this run's failure
        exception_traceback = traceback.format_exc()
    statistics = collector.result(random_run.cluster.invariants.chosen, random_run.result())
    return RunReport(
        run=run,
        statistics=statistics,
        rare_states=tuple(rare_state for rare_state, count in detector.counts.items() if count),
        violation=violation,
        exception_traceback=exception_traceback,
        inconclusive_reason=random_run.undecided,
        machine_error=random_run.machine_error,
    )


def in_run_order(reports: Iterable[RunReport], first: int = 0) -> Iterator[RunReport]:
    """Yield *reports* by run number, starting at *first*, whatever order they arrive in."""
    out_of_order: dict[int, RunReport] = {}
    expected = first
    for report in reports:
        out_of_order[report.run.number] = report
        while expected in out_of_order:
            yield out_of_order.pop(expected)
            expected += 1


@dataclass(slots=True)
class CampaignTotals:
    """A campaign's running totals: overall, by fault level, and by combination."""

    total: Statistics = field(default_factory=Statistics)
    by_level: dict[str, Statistics] = field(default_factory=dict)
    by_combination: dict[str, Statistics] = field(default_factory=dict)
    inconclusive_runs: int = 0
    """The number of runs on which the linearizability check gave up."""
    machine_error: str | None = None
    """The first traceback from a user's state machine in any run."""

    def add(self, report: RunReport) -> None:
        """Add one run."""
        statistics = report.statistics
        self.total += statistics
        if report.inconclusive_reason is not None:
            self.inconclusive_runs += 1
        self.machine_error = self.machine_error or report.machine_error
        for sums, key in (
            (self.by_level, report.run.plan.faults),
            (self.by_combination, report.run.combination),
        ):
            sums[key] = sums.get(key, Statistics()) + statistics
