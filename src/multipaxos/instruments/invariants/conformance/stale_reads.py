"""
Checks that the order of the chain linearizes a history, even if its keys expire.

A search for some order cannot judge such a history, because it knows neither when a command ran,
nor what the servers did by themselves. But the chain records both. APPLIED_ONCE has shown that each
request in the chain got the result that the chain gives. Its link was chosen between its call and
its answer. So only the reads outside the chain remain: each must show the effect of every link
that an answer had named before the read was called.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from itertools import accumulate, starmap
from operator import attrgetter

from multipaxos.chain.links import Link, Nothing
from multipaxos.instruments.invariants.formatting import format_result
from multipaxos.instruments.invariants.linearizability import History, Operation, Status
from multipaxos.instruments.invariants.names import LINEARIZABLE
from multipaxos.instruments.invariants.reference_model import ReferenceModel, contains_request
from multipaxos.instruments.invariants.results import results_equal
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.requests import depends_on_time
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.trace import parse_request


def check_reads(history: History, model: ReferenceModel, links: Mapping[int, Link]) -> None:
    """Raise InvariantViolation if a read is stale. Calls beyond the *model* are left out."""
    answered = [call for call in _answered(history) if _link_of(call) < model.length]
    answered.sort(key=attrgetter("returned_at"))
    # For each answer, the call with the newest link so far.
    newest_calls = list(accumulate(answered, _with_newer_link))

    def newest_call_before(read: Operation) -> Operation | None:
        """Return the call with the newest link, of those answered before *read* was called."""
        earlier_count = bisect_left(answered, read.called_at, key=attrgetter("returned_at"))
        return newest_calls[earlier_count - 1] if earlier_count else None

    for read in answered:
        if not model.machine.is_read(read.command):
            continue
        earlier = None if _is_in_chain(read, links) else newest_call_before(read)
        if earlier is not None and _link_of(earlier) >= _link_of(read):
            _check_not_stale(read, model, earlier)
        elif depends_on_time(model.machine, read.command):
            # APPLIED_ONCE skips a whole pipeline if any of its commands depends on the time.
            _check_against_own_link(read, model)


def count_calls_beyond(history: History, model: ReferenceModel) -> int:
    """Return how many calls were answered with a link that *model* lacks."""
    return sum(_link_of(call) >= model.length for call in _answered(history))


def keys_of_timed_reads(history: History, machine: StateMachine) -> list[str]:
    """Return the keys of the reads that depend on their server's clock, as TTL does."""
    reads = (call.command for call in _answered(history) if machine.is_read(call.command))
    commands = (command for read in reads for command in commands_of(read))
    timed = (command for command in commands if depends_on_time(machine, command))
    return sorted({key for command in timed for key in machine.keys(command)})


def _check_not_stale(read: Operation, model: ReferenceModel, earlier: Operation) -> None:
    """Compare *read* with the state after the link of an *earlier* call."""
    link = _link_of(earlier)
    if expected := _describe_mismatch(read, model, link, is_after_link=True):
        reason = f"{read} is stale: {expected}, and was decided before the call, as {earlier} shows"
        raise InvariantViolation(LINEARIZABLE, read.link, reason, calls=[read.name, earlier.name])


def _check_against_own_link(read: Operation, model: ReferenceModel) -> None:
    """Compare *read* with the states in and after the link that its answer names."""
    link = _link_of(read)
    if expected := _describe_mismatch(read, model, link, is_after_link=False):
        raise InvariantViolation(LINEARIZABLE, link, f"{read}, but {expected}", calls=[read.name])


def _describe_mismatch(
    read: Operation, model: ReferenceModel, link: int, *, is_after_link: bool
) -> str | None:
    """Say what *read* should have returned as of *link*; return None if its result is possible."""
    results = list(model.possible_read_results(link, read.command, is_after_link=is_after_link))
    if any(_has_result(model.machine, read, result) for result in results):
        return None
    return f"link {link} gives {format_result(results[0])}"


def _has_result(machine: StateMachine, read: Operation, expected: object) -> bool:
    """Return whether *read* has the *expected* result, apart from what depends on a clock."""

    def matches(command: Command, result: object, expected_result: object) -> bool:
        return depends_on_time(machine, command) or results_equal(result, expected_result)

    commands = commands_of(read.command)
    is_pipeline = commands != (read.command,)
    if not (is_pipeline and isinstance(read.result, tuple) and isinstance(expected, tuple)):
        return matches(read.command, read.result, expected)
    if len(read.result) != len(expected):
        return False
    return all(starmap(matches, zip(commands, read.result, expected, strict=True)))


def _is_in_chain(read: Operation, links: Mapping[int, Link]) -> bool:
    """Return whether *read* was ordered as a request in the link that its answer names."""
    own_link = links.get(_link_of(read), Nothing())
    return contains_request(own_link, parse_request(read.name))


def _with_newer_link(first: Operation, second: Operation) -> Operation:
    return max(first, second, key=_link_of)


def _answered(history: History) -> Iterator[Operation]:
    return (call for call in history if call.status is Status.OK)


def _link_of(call: Operation) -> int:
    assert call.link is not None, "a successful answer names its link"
    return call.link
