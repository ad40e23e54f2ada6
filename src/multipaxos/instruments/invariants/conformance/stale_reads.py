"""
Checks that the order of the chain linearizes a history, even if its keys expire.

A search for some order cannot judge such a history, because it knows neither when a command ran,
nor what the servers did by themselves. But the chain records both. APPLIED_ONCE has shown that each
request in the chain got the result that the chain gives. Its link was chosen between its call and
its answer. So only the reads outside the chain remain: each must show the effect of every link
that an answer had named before the read was called.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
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
    newest_calls = [*accumulate(answered, lambda *calls: max(calls, key=_link_of))]
    for read in answered:
        if not model.machine.is_read(read.command):
            continue
        earlier_count = bisect_left(answered, read.called_at, key=attrgetter("returned_at"))
        own_link = links.get(_link_of(read), Nothing())
        is_in_chain = contains_request(own_link, parse_request(read.name))
        earlier = newest_calls[earlier_count - 1] if earlier_count and not is_in_chain else None
        if earlier is not None and _link_of(earlier) >= _link_of(read):
            _check_result(read, model, earlier)
        elif depends_on_time(model.machine, read.command):
            _check_result(read, model, None)  # APPLIED_ONCE skips all of such a pipeline.


def count_calls_beyond(history: History, model: ReferenceModel) -> int:
    """Return how many calls were answered with a link that *model* lacks."""
    return sum(_link_of(call) >= model.length for call in _answered(history))


def keys_of_timed_reads(history: History, machine: StateMachine) -> list[str]:
    """Return the keys of the reads that depend on their server's clock, as TTL does."""
    reads = (call.command for call in _answered(history) if machine.is_read(call.command))
    commands = (command for read in reads for command in commands_of(read))
    timed = (command for command in commands if depends_on_time(machine, command))
    return sorted({key for command in timed for key in machine.keys(command)})


def _check_result(read: Operation, model: ReferenceModel, earlier: Operation | None) -> None:
    """Compare *read* with the state after the link of an *earlier* call, or else with its own."""
    link = _link_of(earlier or read)
    results = [*model.possible_read_results(link, read.command, is_after_link=earlier is not None)]
    if any(_agree(model.machine, read, result) for result in results):
        return
    expected = f"link {link} gives {format_result(results[0])}"
    if earlier is None:
        raise InvariantViolation(LINEARIZABLE, link, f"{read}, but {expected}", calls=[read.name])
    reason = f"{read} is stale: {expected}, and was decided before the call, as {earlier} shows"
    raise InvariantViolation(LINEARIZABLE, read.link, reason, calls=[read.name, earlier.name])


def _agree(machine: StateMachine, read: Operation, expected: object) -> bool:
    """Return whether *read* has the *expected* result, apart from what depends on a clock."""
    commands = commands_of(read.command)
    compared: Iterable[tuple[Command, object, object]] = [(read.command, read.result, expected)]
    is_pipeline = commands != (read.command,)
    if is_pipeline and isinstance(read.result, tuple) and isinstance(expected, tuple):
        if len(read.result) != len(expected):
            return False
        compared = zip(commands, read.result, expected, strict=True)
    return all(
        depends_on_time(machine, command) or results_equal(first, second)
        for command, first, second in compared
    )


def _answered(history: History) -> Iterator[Operation]:
    return (call for call in history if call.status is Status.OK)


def _link_of(call: Operation) -> int:
    assert call.link is not None, "a successful answer names its link"
    return call.link
