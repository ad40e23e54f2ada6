"""``multipaxos simulate``: run whole clusters in virtual time, each from a seed."""

import os
import sys
from dataclasses import fields, replace
from random import SystemRandom
from typing import Any

import click

from multipaxos.chain.settings import Settings
from multipaxos.cli.framework.entry_point import BadInputError, as_bad_input
from multipaxos.cli.framework.parameters import (
    FilePath,
    ParsedType,
    elect_master_option,
    file_option,
    float_type,
    is_given,
    machine_option,
    number_option,
    option,
    refuse_options,
    seconds_option,
)
from multipaxos.cli.framework.strategy_options import (
    check_strategies,
    reporting_strategy_errors,
    strategy_options,
)
from multipaxos.composition import dependencies_of, strategy_names
from multipaxos.instruments.bugs import Bug
from multipaxos.instruments.bugs.seeds import FIRST_SEED_BY_BUG
from multipaxos.instruments.cli.options import bug_option, require_bug
from multipaxos.instruments.cli.printer import Printer
from multipaxos.instruments.cli.simulate_run import check_machine_determinism, simulate_one
from multipaxos.instruments.simulation.campaigns.campaign import (
    COMBINATIONS,
    RANDOMIZED_FIELDS,
    REQUEST_RATES,
    CampaignPlan,
    Combination,
)
from multipaxos.instruments.simulation.nemesis.fault_plan import FAULT_LEVELS, SWITCHABLE_FAULTS
from multipaxos.instruments.simulation.nemesis.fault_profiles import FAULT_PROFILES
from multipaxos.instruments.simulation.nemesis.schedule import SERVERS_MAX
from multipaxos.instruments.simulation.nemesis.swarm import SWARM_SEED_MAX
from multipaxos.instruments.simulation.plan import (
    CLIENTS_MAX,
    SESSIONS_MAX,
    STORAGES,
    PlanError,
    RunPlan,
    parse_numbers,
    why_no_redis_clients,
)
from multipaxos.system.calls import optional_call

SEED_MAX = 999_999_999
RUNS_MAX = 999_999_999
JOBS_MAX = 256
RATE_MAX = 10_000.0
BUG_SEARCH_RUNS = 2_000
"""The number of runs to try to find a bug, if there is no seed."""
RECIPE_OPTIONS = ("recipes", "seed", "runs", "jobs", "bug")
"""The options for simulating the client's recipes."""

request_rate = float_type(
    f"a number of requests per second above 0 and at most {RATE_MAX:.0f}",
    lambda r: 0 < r <= RATE_MAX,
)


@ParsedType
def number_ranges(text: str, _name: str) -> tuple[int, ...]:
    """Parse the numbers of some of a run's faults or requests."""
    with as_bad_input(PlanError):
        return parse_numbers(text)


@click.command()
@number_option(
    "--seed", within=(0, SEED_MAX), metavar="S", help="The random seed. Default: a new one."
)
@number_option(
    "--servers",
    within=(1, SERVERS_MAX),
    help=f"The number of servers, 1 to {SERVERS_MAX}. Default: 3; in a campaign, 3 and 5.",
)
@seconds_option("--seconds", metavar="T", help="The length of the phase with faults. Default: 60.")
@click.option(
    "--faults",
    type=click.Choice(FAULT_LEVELS),
    help="The level of faults. Default: rough; in a campaign, all levels.",
)
@elect_master_option(help="Let the servers elect a master.")
@strategy_options
@machine_option(
    help="What the servers replicate: register (the default), dictionary, or your own "
    "package.module:Class."
)
@number_option(
    "--sessions",
    within=(1, SESSIONS_MAX),
    help=f"The number of clients that the chain remembers. Default: {Settings().sessions_max}.",
)
@bug_option
@option(
    "--storage",
    type=click.Choice(STORAGES),
    default="simulated",
    help="The storage: simulated, or the real log on simulated disks.",
)
@click.option(
    "--recipes",
    is_flag=True,
    help="Let programs contend for locks, elections and queues. Takes only --seed, --runs, --jobs "
    "and --bug.",
)
@click.option("--founded", is_flag=True, help="Start with an existing chain.")
@click.option("--inherited", is_flag=True, help="Start with a chain from an older version.")
@number_option(
    "--spares",
    within=(0, SERVERS_MAX - 1),
    default=0,
    help="Add N spare servers, and an operator who changes the members.",
)
@click.option(
    "--operations",
    is_flag=True,
    help="Add an operator who also stops, moves, wipes, restores and recovers servers, and use the "
    "real codec and address book. Goes well with --spares and --storage log.",
)
@click.option(
    "--rate",
    metavar="R",
    type=request_rate,
    help="Requests per second. Default: 1; in a campaign, several rates.",
)
@number_option("--clients", within=(1, CLIENTS_MAX), default=3, help="The number of clients.")
@number_option(
    "--variety",
    within=(0, SWARM_SEED_MAX),
    metavar="V",
    help="The seed of unusual limits, settings, and strategies of single servers.",
)
@click.option(
    "--focus",
    type=click.Choice(tuple(FAULT_PROFILES)),
    help="Concentrate the limits, delays and faults on one part of the protocol or the service.",
)
@click.option(
    "--keep-faults",
    "kept_faults",
    metavar="LIST",
    type=number_ranges,
    help="Keep only these faults and operator's steps, as in 1-3,7.",
)
@click.option(
    "--keep-requests",
    "kept_requests",
    metavar="LIST",
    type=number_ranges,
    help="Keep only these requests, as in 1-3,7.",
)
@click.option(
    "--switch-off",
    "switched_off",
    type=click.Choice(SWITCHABLE_FAULTS),
    multiple=True,
    help="Switch off one kind of random event. Can be repeated.",
)
@file_option("--trace", help="Write all events to FILE, one JSON object per line.")
@number_option("--runs", within=(1, RUNS_MAX), help="Run a campaign of N runs.")
@click.option(
    "--protocol-only",
    is_flag=True,
    help="Leave out the campaign's runs with Redis clients, which take most of its time.",
)
@number_option(
    "--jobs",
    within=(1, JOBS_MAX),
    metavar="J",
    help="Run the campaign in J processes. Default: one per processor.",
)
@click.option(
    "--keep",
    metavar="FOLDER",
    type=FilePath(what="folder", file_okay=False),
    help="Save the campaign in FOLDER, so that it can resume, and continue after failed runs. "
    "Each failed run gets a file run-N.txt, which begins with the command that repeats it.",
)
@click.option("--dask", metavar="ADDRESS", help="Run the campaign on the Dask cluster at ADDRESS.")
@reporting_strategy_errors()
def simulate(**options: Any) -> None:
    """
    Run a whole cluster and its clients in virtual time, with random faults from a seed.

    First come the faults, during which no invariant may break. Then the faults end, and every
    request must be answered. The same seed gives the same run. --runs starts a campaign: many runs
    with all levels of faults and combinations of strategies. If an invariant breaks, the run is
    shrunk and drawn as a diagram.

    Exit code 0: no invariant broke. Exit code 1: an invariant broke, or a campaign covered too
    little.
    """
    if options["recipes"]:
        sys.exit(_simulate_recipes(options))
    _reject_conflicting_options(options)
    bug = None if options["bug"] is None else require_bug(options["bug"])
    if bug is not None and bug.not_simulated:
        raise BadInputError(f"The simulator cannot find the bug {bug.name}: {bug.not_simulated}")
    is_bug_search = bug is not None and options["seed"] is None and options["trace"] is None
    if options["runs"] is not None or is_bug_search:
        sys.exit(_simulate_campaign(bug, options))
    plan = _build_run_plan(_seed_or_random(options["seed"]), bug, options)
    if plan.wants_redis_clients:
        _warn_if_no_redis_clients()
    exit_code = simulate_one(Printer(), plan, options["trace"])
    sys.exit(exit_code or check_machine_determinism(Printer(), plan))


def _warn_if_no_redis_clients() -> None:
    if reason := why_no_redis_clients():
        click.echo(f"No run has Redis clients, because {reason}.", err=True)


def _seed_or_random(seed: int | None) -> int:
    return SystemRandom().randrange(SEED_MAX + 1) if seed is None else seed


def _simulate_campaign(bug: Bug | None, options: dict[str, Any]) -> int:
    from multipaxos.instruments.cli.campaign_folder import CampaignFolder
    from multipaxos.instruments.cli.server_harness import interrupt_on_termination
    from multipaxos.instruments.cli.simulate_campaign import simulate_many

    seed = options["seed"]
    folder = None if options["keep"] is None else CampaignFolder(options["keep"])
    if seed is None and folder is not None:
        seed = folder.progress.seed
    interrupt_on_termination()
    plan = _build_campaign_plan(_seed_or_random(seed), bug, options)
    base_plan = plan.pattern
    if plan.adds_redis_clients or base_plan.wants_redis_clients:
        _warn_if_no_redis_clients()
    jobs = options["jobs"] or _cpu_count()
    exit_code = simulate_many(Printer(), plan, jobs=jobs, dask=options["dask"], folder=folder)
    return exit_code or check_machine_determinism(Printer(), base_plan)


def _simulate_recipes(options: dict[str, Any]) -> int:
    from multipaxos.instruments.cli.simulate_recipes import simulate_recipes

    other_options = [name for name in options if name not in RECIPE_OPTIONS]
    refuse_options(other_options, "{option} does not go with --recipes: leave it out.")
    seed = options["seed"]
    bug = options["bug"]
    is_bug_search = bug is not None and seed is None
    default_runs = BUG_SEARCH_RUNS if is_bug_search else 1
    runs = options["runs"] or default_runs
    return simulate_recipes(
        Printer(),
        seed=_seed_or_random(seed),
        runs=runs,
        jobs=options["jobs"] or _cpu_count(),
        bug=bug,
    )


def _cpu_count() -> int:
    if sys.platform == "linux":
        with optional_call:
            return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def _reject_conflicting_options(options: dict[str, Any]) -> None:
    selections = ["kept_faults", "kept_requests"]
    if options["runs"] is None:
        is_bug_search = options["bug"] is not None and options["seed"] is None
        campaign_options = ["dask", "keep"]
        if not is_bug_search:
            campaign_options += ["jobs", "protocol_only"]
        refuse_options(campaign_options, "{option} is for a campaign: give --runs, too.")
    else:
        single_run_options = ["trace", *selections, "switched_off"]
        refuse_options(single_run_options, "{option} is for a single run: leave out --runs.")
    if options["dask"] is not None and options["jobs"] is not None:
        raise BadInputError(
            "--jobs sets the number of processes here, but --dask runs the campaign elsewhere: "
            "leave out one of the two."
        )
    if options["dask"] == "":
        raise BadInputError("--dask is empty: give the HOST:PORT of its scheduler.")
    if options["seed"] is None:
        message = "{option} selects faults or requests of one seed: give --seed, too."
        refuse_options(selections, message)
    check_strategies(master=True, without=options["without"], extra=options["extra"])


def _build_run_plan(seed: int, bug: Bug | None, options: dict[str, Any]) -> RunPlan:
    """Return the plan of a run. Options override the bug's settings, which override defaults."""
    plan_fields = {field.name for field in fields(RunPlan)} - {"seed"}
    overrides = {
        name: value for name, value in options.items() if name in plan_fields and is_given(name)
    }
    implies_master = "master" in strategy_names(master=False, extra=options["extra"])
    overrides["master"] = options["master"] or implies_master or (bug is not None and bug.master)
    # A command with a seed must repeat the run, so it lists every deviation from the defaults.
    is_bug_search = bug is not None and options["seed"] is None and options["runs"] is None
    bug_defaults: dict[str, Any] = {}
    if bug is not None and is_bug_search:
        bug_defaults = dict(bug.plan)
    if bug is not None and bug.plant is not None and options["runs"] is None:
        # `plant` injects the bug into the Redis front end, which runs only with the bug's fault
        # profile ("focus") and state machine ("state").
        bug_defaults |= {name: bug.plan[name] for name in ("focus", "state")}
    with as_bad_input(PlanError):
        return RunPlan(seed=seed, **{**bug_defaults, **overrides})


def _build_campaign_plan(seed: int, bug: Bug | None, options: dict[str, Any]) -> CampaignPlan:
    """Return a campaign that varies everything no option fixes; for a bug, only the seeds."""
    base_plan = _build_run_plan(seed, bug, options)
    if options["runs"] is None:
        only_combination = Combination(
            servers=base_plan.servers, master=base_plan.master, without=base_plan.without
        )
        return CampaignPlan(
            seed=seed,
            runs=BUG_SEARCH_RUNS,
            levels=(base_plan.faults,),
            combinations=(only_combination,),
            rates=(base_plan.rate,),
            pattern=base_plan,
            # These fields are not randomized.
            settled=frozenset((*RANDOMIZED_FIELDS, "servers")),
            first_seed=FIRST_SEED_BY_BUG.get(base_plan.bug or ""),
        )
    combinations = [
        combination for combination in COMBINATIONS if combination.master or not base_plan.master
    ]
    if options["without"]:
        combinations = [
            replace(combination, without=options["without"]) for combination in combinations
        ]
    if options["servers"] is not None:
        combinations = [
            replace(combination, servers=base_plan.servers) for combination in combinations
        ]
    needed = {name for extra in base_plan.strategies for name in dependencies_of(extra)}
    combinations = [
        combination for combination in combinations if not needed & {*combination.without}
    ]
    levels = FAULT_LEVELS if options["faults"] is None else (base_plan.faults,)
    rates = REQUEST_RATES if options["rate"] is None else (base_plan.rate,)
    allows_redis_clients = not options["protocol_only"]
    return CampaignPlan(
        seed=seed,
        runs=options["runs"],
        levels=levels,
        combinations=tuple(dict.fromkeys(combinations)),
        rates=rates,
        pattern=base_plan,
        settled=frozenset(name for name in (*RANDOMIZED_FIELDS, "servers") if is_given(name)),
        has_service=allows_redis_clients,
    )
