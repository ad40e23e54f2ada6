"""
Estimates what a request will cost, for admission control (:mod:`.admission`).

Most commands cost the same whatever the state is, so their names are enough. For the others, the
server does a dry run: it applies the request to its own immutable state, and discards the outcome.
An estimate decides only when a request is proposed, and whether it is proposed at all, so the
servers' estimates need not agree.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import filterfalse
from math import inf
from operator import itemgetter
from typing import NamedTuple, cast

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.commands.publishing import PUBLISH_COMMANDS
from multipaxos.machines.execution.applying import sized_state_after
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.execution.running import run_request
from multipaxos.machines.internal_errors import report_bug
from multipaxos.machines.keyed_machine import (
    COMMANDS,
    EXPENSIVE_COMMANDS,
    STRING_COMMANDS,
    KeyedMachine,
)
from multipaxos.machines.keyspace.cost import AbandonedError, TooCostlyError, abandonable_context
from multipaxos.machines.keyspace.databases import database_entries, split_database
from multipaxos.machines.keyspace.entries import value_at_time
from multipaxos.machines.keyspace.pages import HEADER_PREFIX, CollectionHeader
from multipaxos.machines.pipelines import (
    EXPECT,
    PIPELINE_NAMES,
    SCRIPT,
    LargeRequest,
    commands_of,
    possible_command_names,
    split_request,
)
from multipaxos.machines.state_machine import Command, State
from multipaxos.runtime.node.requests.quota_reserve import NO_RESERVE, reserve_fraction
from multipaxos.thresholds import (
    CHEAP_COST_MAX,
    DRY_RUN_COST_MAX,
    DRY_RUN_SECONDS,
    IN_FLIGHT_COST_MAX,
    LARGE_ARGUMENT_COUNT,
    SEND_COST_PER_CHARACTER,
)

_COLLECTION_COMMANDS = frozenset(COMMANDS.keys() - STRING_COMMANDS - {*PUBLISH_COMMANDS})
"""
The commands on collections (lists, hashes, sets and so on), and a few others that came with them.

Such a command may return an element, which can be as long as a value.
"""
_STRING_READS = frozenset({"GET", "MGET"})
"""
The commands that read whole string values.

They count as costly only on a follower, because the master may have to send it the values.
"""
_CPU_HEAVY = EXPENSIVE_COMMANDS | {EXPECT}
"""
The commands that may take more processor time as the state grows.

EXPECT, which states a condition for a transaction, is included because it may wrap such a command.
"""
_SHORT_READS = frozenset({"EXISTS", "ZCARD", "ZSCORE", "ZMSCORE"})
"""Cheap reads with short results. An EXPECT that wraps one of them is cheap too."""
_POSSIBLY_COSTLY = _CPU_HEAVY | _COLLECTION_COMMANDS
_POSSIBLY_COSTLY_AT_FOLLOWER = _POSSIBLY_COSTLY | _STRING_READS


class CostEstimate(NamedTuple):
    """What a request is expected to cost."""

    cost: int = 0
    """The processor time, in units of about a nanosecond."""
    growth_bytes: int = 0
    """The number of bytes that the request adds to the state, as far as a dry run has shown."""
    reserve_fractions: tuple[float, ...] = ()
    """
    How much of the reserve the request may use, as fractions.

    The reserve is extra space beyond the state's size limit; see :mod:`.quota_reserve`. A pipeline
    has one fraction for each command, and any other request has a single fraction. The tuple is
    empty unless the state is nearly full.
    """
    is_complete: bool = True
    """False if the request is too large for a quick dry run, or if the dry run was cut short."""
    memory_bytes: int = 0
    """The bytes of memory that a command held when the dry run was cut short."""


NO_COST = CostEstimate()


def estimate_cost(
    replica: BaseReplicatedValue,
    request: Command,
    stopwatch: Callable[[], float],
    *,
    is_near_limit: bool = False,
    protected_bytes: int = 0,
) -> CostEstimate:
    """
    Estimate the cost of *request* quickly.

    If *is_near_limit* is true, the state is nearly full, and even a simple write gets a dry run.
    """
    is_follower = replica.lease is None and replica.master is not None
    names = possible_command_names(request) if request[0] in PIPELINE_NAMES else request[:1]
    is_large = len(request) > LARGE_ARGUMENT_COUNT or type(request) is LargeRequest
    possibly_costly = _POSSIBLY_COSTLY_AT_FOLLOWER if is_follower else _POSSIBLY_COSTLY
    if possibly_costly.isdisjoint(names) and not (is_large or is_near_limit):
        return NO_COST
    if request[0] == SCRIPT or not isinstance(unwrap_machine(replica.machine), KeyedMachine):
        # Do not estimate a script, because the server that runs it enforces its limits. Do not
        # estimate a request to a user-defined state machine (not our key-value KeyedMachine)
        # either, because its cost is unknown.
        return NO_COST
    if is_large:
        # Charge the whole budget of the requests in flight.
        return CostEstimate(IN_FLIGHT_COST_MAX, is_complete=False)
    conditions, commands = split_request(request)
    estimate = NO_COST
    parts = [*filterfalse(_expects_short_result, conditions), *commands]
    if is_near_limit or not _CPU_HEAVY.isdisjoint(map(itemgetter(0), parts)):
        cost_max = min(IN_FLIGHT_COST_MAX, DRY_RUN_COST_MAX * len(conditions + commands))
        deadline = stopwatch() + DRY_RUN_SECONDS
        measure = prepare_dry_run(
            replica,
            request,
            cost_max,
            memory_bytes_max=inf,
            computes_reserve=is_near_limit,
            protected_bytes=protected_bytes,
        )
        estimate = abandonable_context(lambda: stopwatch() > deadline).run(measure)
    state = replica.snapshot.value
    characters = 0
    if not _COLLECTION_COMMANDS.isdisjoint(names):
        characters += _element_characters(state, commands)
    if is_follower:
        characters += _fetched_characters(state, commands)
    cost = estimate.cost + SEND_COST_PER_CHARACTER * characters
    return estimate._replace(cost=cost) if characters else estimate


def _expects_short_result(condition: Command) -> bool:
    return condition[0] == EXPECT and not _SHORT_READS.isdisjoint(condition[2:3])


def prepare_dry_run(
    replica: BaseReplicatedValue,
    request: Command,
    cost_max: int,
    memory_bytes_max: float,
    *,
    computes_reserve: bool,
    protected_bytes: int = 0,
) -> Callable[[], CostEstimate]:
    """
    Return a function that measures the cost of *request* by a dry run on the current state.

    Any thread may call that function. It gives up if the cost exceeds *cost_max*, if a command
    holds more than *memory_bytes_max* bytes, or when it is aborted through ``abandonable_context``.

    If *computes_reserve* is true, it also computes :attr:`CostEstimate.reserve_fractions`: how far
    the request may exceed the quota. Database 0 may always grow to *protected_bytes*.
    """
    outer_machine = replica.machine  # The wrapper that handles pipelines and transactions.
    initial_state = replica.snapshot.tally()  # The state, with its size counters.
    machine = cast("KeyedMachine", unwrap_machine(outer_machine.at(replica.time_to_read_at())))

    def measure() -> CostEstimate:
        if request[0] in PIPELINE_NAMES and outer_machine.refusal(request) is not None:
            return NO_COST
        before = initial_state
        cost = 0
        growth = 0
        reserve_fractions: list[float] = []
        # To find how far the request may exceed the quota, split it as the quota check does: a
        # pipeline into its single commands, while a transaction stays whole.
        steps = outer_machine.steps(request) if computes_reserve else (request,)
        for step in steps:
            keyspace = machine.keyspace_of(before.state, before)
            keyspace.cost_max = cost_max - cost
            keyspace.memory_bytes_max = memory_bytes_max
            try:
                run_request(machine, keyspace, step)
                if computes_reserve:
                    step_keys = outer_machine.keys_of_all([step]) or ()
                    fraction = reserve_fraction(
                        before, keyspace, commands_of(step), step_keys, protected_bytes
                    )
                    reserve_fractions.append(fraction)
                    before = sized_state_after(machine, before, keyspace)
            except (TooCostlyError, AbandonedError):
                return CostEstimate(
                    IN_FLIGHT_COST_MAX,
                    growth + keyspace.growth_bytes,
                    is_complete=False,
                    memory_bytes=keyspace.memory_bytes,
                )
            except Exception as error:  # noqa: BLE001 - a bug must fail only this command
                report_bug(error)
                if computes_reserve:
                    reserve_fractions.append(NO_RESERVE)
                continue  # The real run will fail this step too, and continue with the next.
            cost += keyspace.total_cost
            growth += keyspace.growth_bytes - keyspace.quota_exempt_bytes
        return CostEstimate(cost, growth, tuple(reserve_fractions))

    return measure


def _element_characters(state: State, commands: Iterable[Command]) -> int:
    """
    Estimate how many characters *commands* return from large collections.

    Each command on such a collection is assumed to return one element of average length.
    """
    counts = Counter(
        (command[1], split_database(command)[1])
        for command in commands
        if command[0] in _COLLECTION_COMMANDS and command[1:]
    )
    total = 0
    for (key, database), count in counts.items():
        # At time 0, no key has expired.
        raw_header = value_at_time(0, database_entries(state, database).get(key))
        if not raw_header:
            continue
        # Skip collections whose elements cannot be long. A collection's header is stored under its
        # key. The elements may be long in two cases:
        # - The header is long. A small collection keeps its elements inside the header.
        # - The header ends with a space, which means that the elements are stored separately.
        has_long_header = SEND_COST_PER_CHARACTER * len(raw_header) > CHEAP_COST_MAX
        is_large = has_long_header or raw_header[-1] == " "
        if is_large and raw_header.startswith(HEADER_PREFIX):
            header = CollectionHeader.parse(raw_header)
            total += count * (header.characters // header.record_count)
    return total


def _fetched_characters(state: State, commands: Iterable[Command]) -> int:
    """Return the length of the values that GET and MGET fetch."""
    total = 0
    for command in commands:
        if command[0] in _STRING_READS:
            _, database = split_database(command)
            entries = database_entries(state, database)
            for key in command[1:]:
                total += len(value_at_time(0, entries.get(key)) or "")
    return total
