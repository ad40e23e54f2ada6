"""
Estimates what a request will cost, for :mod:`.admission`.

Most commands cost the same whatever the state is, so their names are enough. For the others, the
server does a dry run: it applies the request to its own immutable state, and discards the outcome.
An estimate decides only when a request is proposed, and whether it is proposed at all, so the
servers' estimates need not agree.

The other servers are its *followers*.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from math import inf
from operator import itemgetter
from typing import NamedTuple, cast

from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.commands.publishing import PUBLISHING
from multipaxos.machines.execution.applying import sized_state_after
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.execution.running import run
from multipaxos.machines.internal_errors import contain
from multipaxos.machines.keyed import COMMANDS, HEAVY, KeyedMachine
from multipaxos.machines.keyspace.databases import entries_of, untagged
from multipaxos.machines.keyspace.entries import text_at
from multipaxos.machines.keyspace.pages import HEAD, Head
from multipaxos.machines.keyspace.work import AbandonedError, TooCostlyError, abandoning
from multipaxos.machines.pipelines import (
    EXPECT,
    NAMES,
    SCRIPT,
    LongRequest,
    commands_of,
    names_in,
    parts_of,
)
from multipaxos.machines.state_machine import Command, State
from multipaxos.machines.versions.earlier import FIFTH
from multipaxos.runtime.node.reserve import NOTHING, share_of
from multipaxos.thresholds import (
    DRY_RUN_SECONDS,
    DRY_RUN_WORK,
    FREE_WORK,
    LONG_WORDS,
    SENDING_WORK,
    WORK_UNDER_WAY,
)

_ADDED_AFTER_VERSION_5 = frozenset(COMMANDS.keys() - FIFTH.keys() - {*PUBLISHING})
"""
The commands that were added after version 5 of the state machine, except for publishing.

Nearly all of them work on collections (lists, hashes, sets and so on), which version 5 lacked. Such
a command may return an element, which can be as long as a value.
"""
_FETCHING = frozenset({"GET", "MGET"})
"""
The commands that read whole string values.

They count as costly only on a follower, because the master may have to send it the values.
"""
_SPENDING = HEAVY | {EXPECT}
"""
The commands that may take more processor time as the state grows.

EXPECT, which states a condition for a transaction, is included because it may wrap such a command.
"""
_MAY_COST = _SPENDING | _ADDED_AFTER_VERSION_5
_MAY_COST_AT_FOLLOWER = _MAY_COST | _FETCHING


class Estimate(NamedTuple):
    """What a request is expected to cost."""

    work: int = 0
    """The processor time, in units of about a nanosecond."""
    growth: int = 0
    """The number of bytes that the request adds to the state, as far as a dry run has shown."""
    shares: tuple[float, ...] = ()
    """
    How much of the reserve the request may use, as fractions.

    The reserve is extra space beyond the state's size limit; see :mod:`.reserve`. A pipeline has
    one fraction for each command, and any other request has a single fraction. The tuple is empty
    unless the state is nearly full.
    """
    is_complete: bool = True
    """False if the request is too long for a quick dry run, or if the dry run was cut short."""
    held: int = 0
    """The bytes of memory that a command held when the dry run was cut short."""


FREE = Estimate()


def estimate_of(
    replica: BaseReplicatedValue,
    request: Command,
    stopwatch: Callable[[], float],
    *,
    is_near_limit: bool = False,
    protected_bytes: int = 0,
) -> Estimate:
    """
    Estimate the cost of *request* quickly.

    If *is_near_limit* is true, the state is nearly full, and even a simple write gets a dry run.
    """
    is_follower = replica.lease is None and replica.master is not None
    names = names_in(request) if request[0] in NAMES else request[:1]
    is_long = len(request) > LONG_WORDS or type(request) is LongRequest
    may_cost = _MAY_COST_AT_FOLLOWER if is_follower else _MAY_COST
    if may_cost.isdisjoint(names) and not (is_long or is_near_limit):
        return FREE
    if request[0] == SCRIPT or not isinstance(inner(replica.machine), KeyedMachine):
        # Do not estimate a script, because the server that runs it enforces its limits. Do not
        # estimate a request to a user-defined state machine either, because its cost is unknown.
        return FREE
    if is_long:
        return Estimate(WORK_UNDER_WAY, is_complete=False)
    conditions, commands = parts_of(request)
    estimate = FREE
    if is_near_limit or not _SPENDING.isdisjoint(map(itemgetter(0), conditions + commands)):
        work_max = min(WORK_UNDER_WAY, DRY_RUN_WORK * len(conditions + commands))
        deadline = stopwatch() + DRY_RUN_SECONDS
        attempt = dry_run(
            replica,
            request,
            work_max,
            inf,
            finds_shares=is_near_limit,
            protected_bytes=protected_bytes,
        )
        estimate = abandoning(lambda: stopwatch() > deadline).run(attempt)
    state = replica.snapshot.value
    characters = _element_characters(state, commands)
    characters += _fetched_characters(state, commands) if is_follower else 0
    work = estimate.work + SENDING_WORK * characters
    return estimate._replace(work=work) if characters else estimate


def dry_run(
    replica: BaseReplicatedValue,
    request: Command,
    work_max: int,
    held_max: float,
    *,
    finds_shares: bool,
    protected_bytes: int = 0,
) -> Callable[[], Estimate]:
    """
    Return a function that measures the cost of *request* by trying it on the present state.

    Any thread may call that function. It gives up after *work_max* units of work, if a command
    holds more than *held_max* bytes, or when its caller aborts it through ``abandoning``. If
    *finds_shares* is true, it also computes :attr:`Estimate.shares`: how far the request may exceed
    the quota. Database 0 may always grow to *protected_bytes*.
    """
    whole, first = replica.machine, replica.snapshot.tally()
    machine = cast("KeyedMachine", inner(whole.at(replica.time_to_read_at())))

    def attempt() -> Estimate:
        if request[0] in NAMES and whole.refusal(request) is not None:
            return FREE
        before, work, growth, shares = first, 0, 0, list[float]()
        # To find how far the request may exceed the quota, split it as the quota check does: a
        # pipeline into its single commands, while a transaction stays whole.
        for step in whole.steps(request) if finds_shares else (request,):
            keys = machine.keyspace_of(before.state, before)
            keys.work_max, keys.held_max = work_max - work, held_max
            try:
                run(machine, keys, step)
                if finds_shares:
                    named = whole.keys_of_all([step]) or ()
                    shares.append(share_of(before, keys, commands_of(step), named, protected_bytes))
                    before = sized_state_after(machine, before, keys)
            except (TooCostlyError, AbandonedError):
                return Estimate(
                    WORK_UNDER_WAY, growth + keys.growth, is_complete=False, held=keys.held
                )
            except Exception as error:  # noqa: BLE001 - a bug must fail only this command
                contain(error)
                shares += [NOTHING] * finds_shares
                continue  # The real run will fail this step too, and go on with the others.
            work, growth = work + keys.spent, growth + keys.growth - keys.exempt
        return Estimate(work, growth, tuple(shares))

    return attempt


def _element_characters(state: State, commands: Iterable[Command]) -> int:
    """
    Estimate how many characters *commands* return from large collections.

    Each command on such a collection is assumed to return one element of average length.
    """
    counts = Counter(
        (one[1], untagged(one)[1])
        for one in commands
        if one[0] in _ADDED_AFTER_VERSION_5 and one[1:]
    )
    total = 0
    for (key, database), count in counts.items():
        text = text_at(0, entries_of(state, database).get(key))
        # Skip collections whose elements cannot be long. *text* is the collection's header, which
        # is stored under its key. The elements may be long in two cases:
        # - The header is long. A small collection keeps its elements inside the header.
        # - The header ends with a space, which means that the elements are stored separately.
        is_large = text and (SENDING_WORK * len(text) > FREE_WORK or text[-1] == " ")
        if text and is_large and text.startswith(HEAD):
            head = Head.parse(text)
            total += count * (head.characters // head.records)
    return total


def _fetched_characters(state: State, commands: Iterable[Command]) -> int:
    """Return the length of the values that GET and MGET fetch."""
    total = 0
    for command in commands:
        if command[0] in _FETCHING:
            entries = entries_of(state, untagged(command)[1])
            for key in command[1:]:
                total += len(text_at(0, entries.get(key)) or "")
    return total
