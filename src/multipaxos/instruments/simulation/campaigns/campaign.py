"""
A campaign: many seeded simulation runs, at all fault levels and with various protocol features.

A *strategy* is a mixin that adds one feature to the servers' protocol.

A campaign plays the same runs and gives the same totals with any number of processes. Runs are
played in batches, called *generations*. Each run depends only on the campaign's seed, the run's
number, and the results of earlier generations.
"""

import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeAlias

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.composition import MASTER_ONLY
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.search import Search, generation_of
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.instruments.simulation.nemesis.fault_plan import HARD_LEVELS, LEVELS
from multipaxos.instruments.simulation.nemesis.focus import FOCUSES
from multipaxos.instruments.simulation.nemesis.schedule import SERVERS_MAX
from multipaxos.instruments.simulation.nemesis.swarm import VARIETY_MAX
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun, collecting_seldom
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.instruments.simulation.servers.addresses import MessengerFactory
from multipaxos.instruments.simulation.situations import Situation, Witness
from multipaxos.instruments.simulation.statistics import Counting, Sometimes, Statistics
from multipaxos.machines import MACHINES
from multipaxos.machines.dictionary import Dictionary

DisksOf: TypeAlias = Callable[[RunPlan], Callable[[PeerID], SimulatedDisk]]

SEEDS = 1_000_000_000
"""The exclusive upper bound of a run's seed."""

RATES = (0.1, 0.2, 1.0, 4.0)
"""
The choices for a run's request rate, in requests per second.

At the two lowest rates, the cluster is mostly idle. If a server then crashes while proposing a log
entry, the entry stays unfinished until another server times out and takes it over. The third rate
is the default. At the fourth rate, servers compete for the same log entry.
"""

VARIED = 0.75
"""
The fraction of runs that are *varied*. A varied run gets random settings and unusual conditions,
such as tight limits; see ``nemesis.swarm``.
"""

PACES = ((30.0, 0.3), (20.0, 1.0), (12.0, 4.0), (5.0, 15.0), (2.0, 50.0))
"""The choices for a varied run's length in seconds and its requests per second."""

FAULTLESS_LENGTH = 0.25
"""
The factor by which a varied run is shortened if it has no faults, since it soon repeats itself.
"""

FOCUSED = 0.85
"""
The probability that a run which would have no faults is given a *focus*. A focus is a set of faults
aimed at one part of the protocol; see ``nemesis.focus``.
"""
DECIDED_BY_FOCUS = ("focus", "variety", "seconds")
"""
The fields of a run's plan that are determined by a *focus* (faults aimed at one part of the
protocol). If the user has set any of these fields, the campaign gives no run a focus.
"""

SERVICE = 0.45
"""
The probability that an eligible run is a *service* run: simulated Redis clients talk to the real
server and proxy code, instead of simple clients calling the protocol directly.
"""
DECIDED_BY_SERVICE = (*DECIDED_BY_FOCUS, "clients", "spares", "inherited", "extra", "bug")
"""
Names of fields of a run's plan. If the user has set any of these fields, the campaign adds Redis
clients to no run. (Runs with Redis clients take ten times as long as others.)
"""

STATES = ("register", "dictionary", "dictionary", "dictionary")
"""
The choices for a varied run's state machine. The dictionary is favoured, because ordinary runs
already cover the register, which holds a single value.
"""

CROWDS: Final[tuple[tuple[int | None, int], ...]] = ((None, 3), (None, 8), (1, 3), (2, 6), (3, 12))
"""
The choices for a run's clients. Each is a pair: the number of client sessions that the servers
remember (None means all), and the number of clients.
"""

STORAGES = (*["simulated"] * 6, "log", "json")
"""
The choices for a varied run's storage. The real formats, "log" and "json", are rarer because they
are slower to simulate.
"""

SPARES = (0, 0, 0, 1, 2)
"""
The choices for the number of spare servers in a varied run. If there are any, a simulated operator
adds and removes members.
"""

OPERATIONS = 0.1
"""
The fraction of runs in which a simulated operator follows the manual's procedures (a *runbook*).
Runs of the fault level "none" are never picked for this.
"""
DECIDED_BY_OPERATIONS = ("focus", "seconds", "spares", "storage")
"""
Names of fields of a run's plan. If the user has set any of these fields, the campaign does not add
a simulated administrator (an *operator*) who follows the manual's procedures.
"""
OPERATIONS_SECONDS = 40.0
FOUNDERS = (1, 1, 1, 2, 3, 3)
"""
The choices for the initial size of a cluster to which a simulated administrator will add servers.
Small sizes are favoured, so that the original members soon become a minority as the cluster grows.
"""
MACHINES_OF_OPERATOR = 5

INHERITED = 0.1
"""The probability that a run with random settings starts from a log created by an older release."""

FREE = ("variety", "seconds", "sessions", "clients", "state", "storage", "spares", "inherited")
"""The fields of a run's plan that may be given random values, unless the user has set them."""

_USUAL = RunPlan(seed=0)

DEMANDING_RUNS_MIN = 500
"""
A campaign with at least this many runs fails unless it sees every event in ``Sometimes``. Shorter
campaigns are exempt, because they may miss some events by chance.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Combination:
    """A cluster size and a set of strategies."""

    servers: int = 3
    master: bool = False
    without: tuple[str, ...] = ()

    def has(self, *strategies: str) -> bool:
        """Tell whether this combination has a master (a leader) and all the given *strategies*."""
        return self.master and not {*strategies} & {*self.without}

    @property
    def name(self) -> str:
        """A short label for a table."""
        words = ["master" if self.master else "plain", str(self.servers)]
        words += [f"no {name}" for name in self.without]
        return ", ".join(words)


COMBINATIONS = (
    Combination(),
    Combination(master=True),
    Combination(servers=5),
    Combination(servers=5, master=True),
    Combination(master=True, without=("reads",)),
    Combination(master=True, without=("forwarding",)),
    Combination(master=True, without=("master",)),
)
"""
The combinations to test: with and without a master, and with single optional strategies left out.

All include the strategies "resolution" and "sync", without which a cluster may never answer.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class CampaignPlan:
    """
    Everything that determines a campaign, such as the number of *runs* and their *seed*.

    *pattern* is the template for each run's plan. The fault level, the combination of strategies
    and the request rate differ from run to run.

    Most runs also get a random value for each field in FREE that the user has not set. A field
    counts as set if its value in *pattern* is not the default, or if *settled* lists it.
    """

    seed: int
    runs: int
    levels: Sequence[str] = LEVELS
    combinations: Sequence[Combination] = COMBINATIONS
    rates: Sequence[float] = RATES
    pattern: RunPlan = field(default_factory=lambda: RunPlan(seed=0))
    settled: frozenset[str] = frozenset()
    has_service: bool = True
    """Whether some runs may have Redis clients, which exercise the real server and proxy code."""
    first_seed: int | None = None
    """The seed of the first run, if it is not to be drawn like the others."""

    def run(self, number: int, search: Search | None = None) -> "CampaignRun":
        """
        Return the run with the given *number*, counting from zero.

        If *search* is given, it may make the run imitate an earlier one that hit a rare situation.
        """
        source = RandomSource(f"{self.seed}/campaign/{number}")
        rest, place = divmod(number, len(self.levels))
        rest, which = divmod(rest, len(self.combinations))
        combination = self.combinations[which]
        given = self.first_seed if number == 0 else None
        plan = replace(
            self.pattern,
            seed=source.choice("seed", range(SEEDS)) if given is None else given,
            faults=self.levels[place],
            servers=combination.servers,
            master=combination.master,
            without=combination.without,
            founded=self.pattern.founded or rest % 2 == 1,
            rate=source.choice("rate", self.rates),
        )
        if self._draws_operations(plan, source):
            plan = self._operate(plan, source)
        elif self._draws_service(plan, source):
            plan = self._serve(plan)
        elif source.happens("focused", FOCUSED):
            plan = self._focus(plan, source)
        if plan.focus is not None or source.happens("varied", VARIED):
            plan = self._vary(plan, source)
        if search is not None and not (plan.operations or plan.has_redis_clients):
            plan = search.lead(number, plan, source.stream("search"))
        combination = Combination(servers=plan.servers, master=plan.master, without=plan.without)
        name = "with an operator" if plan.operations else combination.name
        name = "with Redis clients" if plan.has_redis_clients else name
        return CampaignRun(number=number, combination=name, plan=plan)

    def _draws_operations(self, plan: RunPlan, source: RandomSource) -> bool:
        if plan.operations:
            return True
        is_free = plan.demands_progress and all(map(self._is_free, DECIDED_BY_OPERATIONS))
        return is_free and plan.faults != "none" and source.happens("operations", OPERATIONS)

    def _operate(self, plan: RunPlan, source: RandomSource) -> RunPlan:
        """
        Return *plan* with a simulated administrator (an *operator*) added.

        Also choose suitable servers, storage and duration, unless the user has set them.
        """
        servers = source.choice("founders", FOUNDERS) if self._is_free("servers") else plan.servers
        drawn: dict[str, Any] = {
            "servers": servers,
            "spares": min(max(1, MACHINES_OF_OPERATOR - servers), SERVERS_MAX - servers),
            "storage": source.choice("storage", ("log", "log", "log", "json")),
            "seconds": OPERATIONS_SECONDS,
        }
        free: dict[str, Any] = {name: drawn[name] for name in drawn if self._is_free(name)}
        rate = min(plan.rate, 1.0) if self.rates == RATES else plan.rate
        return replace(plan, operations=True, rate=rate, **free)

    @property
    def adds_redis_clients(self) -> bool:
        """Whether the user's options allow some runs of this campaign to have Redis clients."""
        is_free = self.rates == RATES and all(map(self._is_free, DECIDED_BY_SERVICE))
        is_free &= self._is_free("state") or self.pattern.state == Dictionary.kind
        return self.has_service and is_free

    def _draws_service(self, plan: RunPlan, source: RandomSource) -> bool:
        has_all = not plan.without or self._completed(plan) != plan
        return self.adds_redis_clients and has_all and source.happens("service", SERVICE)

    def _serve(self, plan: RunPlan) -> RunPlan:
        """
        Return *plan* with Redis clients added.

        If the plan has no faults, raise its fault level to "rough", provided that the campaign
        includes that level.
        """
        is_idle = plan.faults == "none" and "rough" in self.levels
        faults = "rough" if is_idle else plan.faults
        return replace(self._completed(plan), faults=faults, focus="service", founded=True)

    def _completed(self, plan: RunPlan) -> RunPlan:
        """
        Return a copy of *plan* whose list of disabled protocol features (``without``) is empty.

        The copy is made only if the campaign tests clusters of this size that have an elected
        leader and no feature disabled. Otherwise, return *plan* unchanged.
        """
        is_allowed = Combination(servers=plan.servers, master=True) in self.combinations
        return replace(plan, without=()) if is_allowed else plan

    def _vary(self, plan: RunPlan, source: RandomSource) -> RunPlan:
        """Return *plan* with random values in the fields that the user has not set."""
        seconds, rate = source.choice("pace", PACES)
        sessions, clients = source.choice("crowd", CROWDS)
        drawn: dict[str, Any] = {
            "variety": source.choice("variety", range(VARIETY_MAX + 1)),
            "seconds": seconds if plan.faults in HARD_LEVELS else FAULTLESS_LENGTH * seconds,
            "rate": rate,
            "sessions": sessions,
            "clients": clients,
            "state": source.choice("state", STATES),
            "storage": source.choice("storage", STORAGES),
            "spares": source.choice("spares", SPARES),
            "inherited": source.happens("inherited", INHERITED) and plan.can_inherit,
        }
        if plan.focus is not None:
            drawn |= {"storage": "simulated", "spares": 0, **FOCUSES[plan.focus].plan}
        kept = DECIDED_BY_OPERATIONS if plan.operations else ()
        free = {name: drawn[name] for name in FREE if self._is_free(name) and name not in kept}
        if "seconds" in free and self.rates == RATES:
            free["rate"] = drawn["rate"]
        return replace(plan, **free)

    def _focus(self, plan: RunPlan, source: RandomSource) -> RunPlan:
        """
        Return *plan* with a *focus* added: faults that are aimed at one part of the protocol.

        Return *plan* unchanged if it already has faults, or if the user's options forbid a focus.
        """
        hard = [level for level in self.levels if level in HARD_LEVELS]
        if not hard or plan.faults in hard or not all(map(self._is_free, DECIDED_BY_FOCUS)):
            return plan
        present = set(plan.strategies)
        names = [name for name, focus in FOCUSES.items() if present.issuperset(focus.strategies)]
        names = [name for name in names for _ in range(FOCUSES[name].weight)]
        focus = source.choice("focus", names)
        if FOCUSES[focus].is_complete:
            plan = self._completed(plan)
        return replace(plan, faults=hard[0], focus=focus, founded=True)

    def _is_free(self, name: str) -> bool:
        return name not in self.settled and getattr(self.pattern, name) == getattr(_USUAL, name)

    def generations(self, search: Search, first: int = 0) -> Iterator[Iterator["CampaignRun"]]:
        """
        Yield the runs one generation at a time, starting with run number *first*.

        A *generation* is a group of runs that may be played in parallel. *search* makes some runs
        imitate those of earlier generations. So report the results of a whole generation to
        *search* before requesting the next generation.
        """
        while first < self.runs:
            end = min(generation_of(first).stop, self.runs)
            yield (self.run(number, search) for number in range(first, end))
            first = end

    @property
    def demanded(self) -> tuple[Sometimes, ...]:
        """The events that must occur at least once in this campaign."""
        is_hard = any(level in HARD_LEVELS for level in self.levels)
        if self.pattern.bug is not None or self.runs < DEMANDING_RUNS_MIN or not is_hard:
            return ()
        stacks = [c for c in self.combinations if c.servers >= RIVALS_MIN]
        possible = {
            Sometimes.LEASE_LOSS: any(c.has(*MASTER_ONLY) for c in stacks),
            Sometimes.LOCAL_READ: any(c.has(*MASTER_ONLY) for c in stacks),
            Sometimes.FORWARDED: any(c.has("forwarding", "master") for c in stacks),
            # Demand a failed conditional command only from the built-in state machines, because a
            # custom one may have no conditional commands.
            Sometimes.FAILED_CONDITION: self.pattern.state in MACHINES,
        }
        return tuple(each for each in Sometimes if stacks and possible.get(each, True))


RIVALS_MIN = 3
"""
The smallest cluster size at which a campaign must see the events in ``Sometimes``. A smaller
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
    situations: tuple[Situation, ...] = ()
    """The rare situations that the run reached."""
    violation: InvariantViolation | None = None
    """The invariant that the run broke, if any."""
    fault: str | None = None
    """The traceback of an unexpected exception, if there was one."""
    undecided: str | None = None
    """Why the linearizability check gave up, if it did."""
    machine_error: str | None = None
    """The first traceback from a user's state machine, if there was one."""

    @property
    def failed(self) -> bool:
        """Whether anything was wrong."""
        return self.violation is not None or self.fault is not None


@collecting_seldom()
def play(
    run: CampaignRun,
    *,
    disks_of: DisksOf,
    messengers: MessengerFactory | None = None,
) -> RunReport:
    """
    Play *run* and report on it. Campaign workers call this.

    *disks_of* takes a plan and returns a factory for the servers' disks. *messengers* is a factory
    for the servers' real message encoders and address books. It is used only in runs that have a
    simulated administrator.
    """
    counting = Counting()
    random_run = RandomRun(
        run.plan,
        observers=(counting,),
        disks=disks_of(run.plan),
        messengers=messengers,
    )
    witness = Witness(random_run.cluster)
    random_run.cluster.watch(witness)
    violation: InvariantViolation | None = None
    fault: str | None = None
    try:
        violation = random_run.violation()
    except Exception:  # noqa: BLE001 - any error is reported as this run's failure
        fault = traceback.format_exc()
    statistics = counting.result(random_run.cluster.invariants.chosen, random_run.result())
    return RunReport(
        run=run,
        statistics=statistics,
        situations=tuple(situation for situation, count in witness.counts.items() if count),
        violation=violation,
        fault=fault,
        undecided=random_run.undecided,
        machine_error=random_run.machine_error,
    )


def in_order(reports: Iterable[RunReport], first: int = 0) -> Iterator[RunReport]:
    """Yield *reports* by run number, starting at *first*, whatever order they arrive in."""
    early: dict[int, RunReport] = {}
    expected = first
    for report in reports:
        early[report.run.number] = report
        while expected in early:
            yield early.pop(expected)
            expected += 1


@dataclass(slots=True)
class Tally:
    """A campaign's running totals: overall, by fault level, and by combination."""

    total: Statistics = field(default_factory=Statistics)
    by_level: dict[str, Statistics] = field(default_factory=dict)
    by_combination: dict[str, Statistics] = field(default_factory=dict)
    undecided: int = 0
    """The number of runs on which the linearizability check gave up."""
    machine_error: str | None = None
    """The first traceback from a user's state machine in any run."""

    def add(self, report: RunReport) -> None:
        """Add one run."""
        statistics = report.statistics
        self.total += statistics
        self.undecided += report.undecided is not None
        self.machine_error = self.machine_error or report.machine_error
        for sums, key in (
            (self.by_level, report.run.plan.faults),
            (self.by_combination, report.run.combination),
        ):
            sums[key] = sums.get(key, Statistics()) + statistics
