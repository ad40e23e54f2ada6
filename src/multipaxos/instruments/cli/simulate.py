"""``multipaxos simulate``: run whole clusters in virtual time, each from a seed."""

import os
import sys
from dataclasses import fields, replace
from random import SystemRandom
from typing import Any

import click

from multipaxos.chain.settings import Settings
from multipaxos.cli.entry import BadInputError, refusing
from multipaxos.cli.parameters import (
    FilePath,
    Parsed,
    elect_master_option,
    file_option,
    is_given,
    machine_option,
    number_option,
    option,
    real_number,
    refuse_options,
    seconds_option,
)
from multipaxos.cli.strategies import check_strategies, reporting_strategy_errors, strategy_options
from multipaxos.composition import needs_of, strategy_names
from multipaxos.instruments.bugs import Bug
from multipaxos.instruments.bugs.seeds import FIRST_SEEDS
from multipaxos.instruments.cli.options import bug_named, bug_option
from multipaxos.instruments.cli.page import Page
from multipaxos.instruments.cli.simulate_run import compare_processes, simulate_one
from multipaxos.instruments.simulation.campaigns.campaign import (
    COMBINATIONS,
    FREE,
    RATES,
    CampaignPlan,
    Combination,
)
from multipaxos.instruments.simulation.nemesis.fault_plan import LEVELS, PARTS
from multipaxos.instruments.simulation.nemesis.focus import FOCUSES
from multipaxos.instruments.simulation.nemesis.schedule import SERVERS_MAX
from multipaxos.instruments.simulation.nemesis.swarm import VARIETY_MAX
from multipaxos.instruments.simulation.plan import (
    CLIENTS_MAX,
    SESSIONS_MAX,
    STORAGES,
    PlanError,
    RunPlan,
    parse_numbers,
    why_no_redis_clients,
)

SEED_MAX = 999_999_999
RUNS_MAX = 999_999_999
JOBS_MAX = 256
RATE_MAX = 10_000.0
BUG_RUNS = 2_000
"""The number of runs to try to find a bug, if there is no seed."""
RECIPE_OPTIONS = ("recipes", "seed", "runs", "jobs", "bug")

rate = real_number(
    f"a number of requests per second above 0 and at most {RATE_MAX:.0f}",
    lambda r: 0 < r <= RATE_MAX,
)


@Parsed
def numbers(text: str, _name: str) -> tuple[int, ...]:
    """Parse the numbers of some of a run's faults or requests."""
    with refusing(PlanError):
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
    type=click.Choice(LEVELS),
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
    help="The storage: simulated, or a real one on simulated disks.",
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
    type=rate,
    help="Requests per second. Default: 1; in a campaign, several rates.",
)
@number_option("--clients", within=(1, CLIENTS_MAX), default=3, help="The number of clients.")
@number_option(
    "--variety",
    within=(0, VARIETY_MAX),
    metavar="V",
    help="The seed of unusual limits, settings, and strategies of single servers.",
)
@click.option(
    "--focus",
    type=click.Choice(tuple(FOCUSES)),
    help="Concentrate the limits, delays and faults on one part of the protocol or the service.",
)
@click.option(
    "--keep-faults",
    "kept_faults",
    metavar="LIST",
    type=numbers,
    help="Keep only these faults and operator's steps, as in 1-3,7.",
)
@click.option(
    "--keep-requests",
    "kept_requests",
    metavar="LIST",
    type=numbers,
    help="Keep only these requests, as in 1-3,7.",
)
@click.option(
    "--switch-off",
    "switched_off",
    type=click.Choice(PARTS),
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
    _refuse_contradictions(options)
    bug = None if options["bug"] is None else bug_named(options["bug"])
    if bug is not None and bug.not_simulated:
        raise BadInputError(f"The simulator cannot find the bug {bug.name}: {bug.not_simulated}")
    searches = bug is not None and options["seed"] is None and options["trace"] is None
    if options["runs"] is not None or searches:
        sys.exit(_simulate_campaign(bug, options))
    plan = _run_plan(_given_or_drawn(options["seed"]), bug, options)
    if plan.wants_redis_clients:
        _say_if_no_redis_clients()
    sys.exit(simulate_one(Page(), plan, options["trace"]) or compare_processes(Page(), plan))


def _say_if_no_redis_clients() -> None:
    if why_not := why_no_redis_clients():
        click.echo(f"No run has Redis clients, because {why_not}.", err=True)


def _given_or_drawn(seed: int | None) -> int:
    return SystemRandom().randrange(SEED_MAX + 1) if seed is None else seed


def _simulate_campaign(bug: Bug | None, options: dict[str, Any]) -> int:
    from multipaxos.instruments.cli.campaign_folder import CampaignFolder
    from multipaxos.instruments.cli.processes import interrupt_at_end
    from multipaxos.instruments.cli.simulate_campaign import simulate_many

    seed = options["seed"]
    folder = None if options["keep"] is None else CampaignFolder(options["keep"])
    if seed is None and folder is not None:
        seed = folder.progress.seed
    interrupt_at_end()
    plan = _campaign_plan(_given_or_drawn(seed), bug, options)
    if plan.adds_redis_clients or plan.pattern.wants_redis_clients:
        _say_if_no_redis_clients()
    jobs = options["jobs"] or _processors()
    code = simulate_many(Page(), plan, jobs=jobs, dask=options["dask"], folder=folder)
    return code or compare_processes(Page(), plan.pattern)


def _simulate_recipes(options: dict[str, Any]) -> int:
    from multipaxos.instruments.cli.simulate_recipes import simulate_recipes

    others = [name for name in options if name not in RECIPE_OPTIONS]
    refuse_options(others, "{option} does not go with --recipes: leave it out.")
    seed, bug = options["seed"], options["bug"]
    runs = options["runs"] or (BUG_RUNS if bug is not None and seed is None else 1)
    return simulate_recipes(
        Page(),
        seed=_given_or_drawn(seed),
        runs=runs,
        jobs=options["jobs"] or _processors(),
        bug=bug,
    )


def _processors() -> int:
    # Not every system has sched_getaffinity.
    allowed = getattr(os, "sched_getaffinity", None)
    return len(allowed(0)) if allowed else os.cpu_count() or 1


def _refuse_contradictions(options: dict[str, Any]) -> None:
    selections = ["kept_faults", "kept_requests"]
    if options["runs"] is None:
        searches = options["bug"] is not None and options["seed"] is None
        of_campaigns = ["dask", "keep"] if searches else ["dask", "keep", "jobs", "protocol_only"]
        refuse_options(of_campaigns, "{option} is for a campaign: give --runs, too.")
    else:
        of_one_run = ["trace", *selections, "switched_off"]
        refuse_options(of_one_run, "{option} is for a single run: leave out --runs.")
    if options["dask"] is not None and options["jobs"] is not None:
        raise BadInputError(
            "--jobs sets the number of processes here, but --dask runs the campaign elsewhere: "
            "leave out one of the two."
        )
    if options["dask"] == "":
        raise BadInputError("--dask is empty: give the HOST:PORT of its scheduler.")
    if options["seed"] is None:
        why = "{option} selects faults or requests of one seed: give --seed, too."
        refuse_options(selections, why)
    check_strategies(master=True, without=options["without"], extra=options["extra"])


def _run_plan(seed: int, bug: Bug | None, options: dict[str, Any]) -> RunPlan:
    """Return the plan of a run: the given options, then the bug's own, then the defaults."""
    planned = {field.name for field in fields(RunPlan)} - {"seed"}
    given = {name: value for name, value in options.items() if name in planned and is_given(name)}
    brings_master = "master" in strategy_names(master=False, extra=options["extra"])
    given["master"] = options["master"] or brings_master or (bug is not None and bug.master)
    # A command with a seed must repeat the run, so it lists every deviation from the defaults.
    searches = bug is not None and options["seed"] is None and options["runs"] is None
    usual: dict[str, Any] = dict(bug.plan) if bug is not None and searches else {}
    if bug is not None and bug.plant is not None and options["runs"] is None:
        # No other run has a client port to plant it in.
        usual |= {name: bug.plan[name] for name in ("focus", "state")}
    with refusing(PlanError):
        return RunPlan(seed=seed, **{**usual, **given})


def _campaign_plan(seed: int, bug: Bug | None, options: dict[str, Any]) -> CampaignPlan:
    """Return a campaign that varies everything no option fixes; for a bug, only the seeds."""
    pattern = _run_plan(seed, bug, options)
    if options["runs"] is None:
        stack = Combination(servers=pattern.servers, master=pattern.master, without=pattern.without)
        return CampaignPlan(
            seed=seed,
            runs=BUG_RUNS,
            levels=(pattern.faults,),
            combinations=(stack,),
            rates=(pattern.rate,),
            pattern=pattern,
            settled=frozenset((*FREE, "servers")),
            first_seed=FIRST_SEEDS.get(pattern.bug or ""),
        )
    combinations = [each for each in COMBINATIONS if each.master or not pattern.master]
    if options["without"]:
        combinations = [replace(each, without=options["without"]) for each in combinations]
    if options["servers"] is not None:
        combinations = [replace(each, servers=pattern.servers) for each in combinations]
    needed = {name for extra in pattern.strategies for name in needs_of(extra)}
    combinations = [each for each in combinations if not needed & {*each.without}]
    return CampaignPlan(
        seed=seed,
        runs=options["runs"],
        levels=LEVELS if options["faults"] is None else (pattern.faults,),
        combinations=tuple(dict.fromkeys(combinations)),
        rates=RATES if options["rate"] is None else (pattern.rate,),
        pattern=pattern,
        settled=frozenset(name for name in (*FREE, "servers") if is_given(name)),
        has_service=not options["protocol_only"],
    )
