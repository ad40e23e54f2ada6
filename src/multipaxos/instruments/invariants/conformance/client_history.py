"""Builds a history of client operations from server traces, for the linearizability check."""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import chain
from operator import attrgetter
from typing import Any, TypeAlias

from multipaxos.chain.links import Chosen, Link, Outcome, Refused, RequestID, Unknown, Updates
from multipaxos.instruments.invariants.conformance.trace_files import BadTracesError, TraceLine
from multipaxos.instruments.invariants.linearizability import Operation, Status
from multipaxos.instruments.invariants.linearizability.operation import Result, build_operation
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.pipelines import (
    PIPELINE_NAMES,
    PLACEHOLDER_COMMAND,
    SCRIPT,
    commands_of,
    is_script_effects,
)
from multipaxos.machines.register import Register, is_keyless, without_key
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.trace import parse_outcome, parse_request

BEFORE_TRACE_START = -math.inf


def parse_traced_command(line: TraceLine) -> Command:
    """Return the command of a ``called`` or ``returned`` event. Raises BadTracesError."""
    operation = line.event.fields["operation"]
    arguments = line.event.fields["arguments"]
    match operation, arguments:
        case str(), [*_] if all(isinstance(argument, str) for argument in arguments):
            return (operation.upper(), *map(str, arguments))
        case _:
            raise BadTracesError(
                f"{line.location}: {operation!r} with {arguments!r} is not a client operation."
            )


def parse_traced_outcome(line: TraceLine) -> Outcome:
    """Return the outcome of a ``returned`` event. Raises BadTracesError."""
    fields = line.event.fields
    reason = str(fields["reason"])
    match fields["status"]:
        case "ok":
            link = fields["link"]
            result = fields["result"]
            if not isinstance(link, int):
                raise BadTracesError(f"{line.location}: an ok answer needs a link and a result.")
            serialized = {"type": "Chosen", "link": link, "result": result}
            try:
                return parse_outcome(serialized)
            except ValueError as error:
                raise BadTracesError(f"{line.location}: {error}.") from error
        case "refused":
            return Refused(reason=reason)
        case _:
            return Unknown(reason=reason)


@dataclass(slots=True)
class _Attempt:
    """One attempt of a request at one server. It has an *outcome* once it has returned."""

    command: Command
    """Each server may add its own time, random seed or limits to the client's command."""
    called_at: float
    returned_at: float | None = None
    outcome: Outcome | None = None

    def to_operation(self, request_id: RequestID, command: Command, **more: Any) -> Operation:
        times: dict[str, Any] = {"called_at": self.called_at, "returned_at": self.returned_at}
        return build_operation(request_id, command, self.outcome, **times, **more)


@dataclass(slots=True)
class _TracedRequest:
    command: Command
    attempts: list[_Attempt] = field(default_factory=list)
    pending_by_server: dict[str, _Attempt] = field(default_factory=dict)


class HistoryBuilder:
    """
    Collects calls and returns in chronological order.

    Retries keep their request id. A write is one operation, from the first call to the first
    successful return. A read changes nothing, so each attempt is a separate operation.
    """

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.lines_by_request: dict[str, list[TraceLine]] = {}
        """The trace lines of each request."""
        self.return_count = 0
        self._requests: dict[RequestID, _TracedRequest] = {}

    def record_call(self, line: TraceLine) -> None:
        """Record a ``called`` event."""
        request = self._request(line)
        attempt = _Attempt(parse_traced_command(line), line.event.seconds)
        request.pending_by_server[line.event.server] = attempt
        request.attempts.append(attempt)

    def record_return(self, line: TraceLine) -> Outcome | None:
        """Record a ``returned`` event; return the request's earlier chosen outcome, if any."""
        request = self._request(line)
        self.return_count += 1
        outcomes = (previous.outcome for previous in request.attempts)
        earlier = next((outcome for outcome in outcomes if isinstance(outcome, Chosen)), None)
        attempt = request.pending_by_server.pop(line.event.server, None)
        if attempt is None:
            # The call was made before the trace began.
            attempt = _Attempt(parse_traced_command(line), BEFORE_TRACE_START)
            request.attempts.append(attempt)
        attempt.outcome = parse_traced_outcome(line)
        attempt.returned_at = line.event.seconds
        return earlier

    def called_at(self, line: TraceLine) -> float:
        """Return when the request of *line* was first called."""
        return min(attempt.called_at for attempt in self._request(line).attempts)

    @property
    def unanswered_count(self) -> int:
        """The number of unanswered requests."""
        return sum(
            all(attempt.outcome is None for attempt in request.attempts)
            for request in self._requests.values()
        )

    def history(self, links: Mapping[int, Link]) -> list[Operation]:
        """Return the clients' history; the committed *links* show what became of each request."""
        chosen_requests = _chosen_requests(links)
        operations: list[Operation] = []
        for request_id, request in self._requests.items():
            operations += self._operations(request_id, request, chosen_requests.get(request_id))
        return operations

    @property
    def are_keyless(self) -> bool:
        """Whether no request uses a key: each is administrative, or uses only the register."""
        commands = (commands_of(request.command) for request in self._requests.values())
        return all(
            command[0] == MULTIPAXOS or is_keyless(without_key(command))
            for command in chain.from_iterable(commands)
        )

    def untraced_writes(
        self, links: Mapping[int, Link], *, covers_whole_chain: bool
    ) -> list[Operation]:
        """
        Return the writes that may explain a read but have no call in the traces.

        These are requests found in *links* and, unless the traces start with the chain, register
        values that must have been written earlier. Their times are unknown.
        """
        untraced = [
            _untraced_operation(str(request_id), command, link)
            for request_id, (link, command) in _chosen_requests(links).items()
            if request_id not in self._requests and not self.machine.is_read(command)
        ]
        if covers_whole_chain:
            return untraced
        assert isinstance(unwrap_machine(self.machine), Register), (
            "the earlier values of the others are unknown"
        )
        results: list[tuple[Command, Result]] = []
        for operation in (*self.history(links), *untraced):
            for command, result in _commands_with_results(operation):
                results.append((without_key(command), result))
        written = {command[-1] for command, _ in results if len(command) > 1}
        observed = {result for command, result in results if command == ("GET",)}
        observed |= {
            command[1] for command, result in results if command[0] == "CAS" and result is True
        }
        unexplained = sorted(value for value in observed - written if isinstance(value, str))
        earlier_writes = [
            _untraced_operation(f"before/{n}", ("SET", value))
            for n, value in enumerate(unexplained)
        ]
        return [*untraced, *earlier_writes]

    def _operations(
        self, request_id: RequestID, request: _TracedRequest, chosen: "_ChosenRequest | None"
    ) -> Iterable[Operation]:
        if self.machine.is_read(request.command):
            return [
                read_attempt.to_operation(request_id, read_attempt.command)
                for read_attempt in request.attempts
            ]
        if request.command[0] == SCRIPT and chosen is None:
            return []  # Only the chosen link records the effects (the writes) of a Lua script.
        successful = [
            attempt for attempt in request.attempts if isinstance(attempt.outcome, Chosen)
        ]
        is_refused = all(isinstance(attempt.outcome, Refused) for attempt in request.attempts)
        last = min(successful, key=attrgetter("returned_at"), default=request.attempts[-1])
        combined = replace(last, called_at=min(attempt.called_at for attempt in request.attempts))
        # With more than one try, a final refusal leaves the outcome unknown.
        tries = 2
        if successful or is_refused:
            tries = 1
        link = None
        command = request.command
        if chosen is not None:
            link, chosen_command = chosen
            if _is_noop_placeholder(chosen_command) or is_script_effects(chosen_command):
                command = chosen_command
        return [combined.to_operation(request_id, command, tries=tries, link=link)]

    def _request(self, line: TraceLine) -> _TracedRequest:
        name = str(line.event.fields["request"])
        self.lines_by_request.setdefault(name, []).append(line)
        request_id = parse_request(name)
        command = parse_traced_command(line)
        request = self._requests.setdefault(request_id, _TracedRequest(command))
        if not (self._is_same_request(request.command, command) or _is_noop_placeholder(command)):
            raise BadTracesError(
                f"{line.location}: request {name} is {command}, "
                f"and it was {request.command} before."
            )
        return request

    def _is_same_request(self, first: Command, second: Command) -> bool:
        """Compare two attempts, apart from the time, seed or limits that a server may add."""
        if first == second or is_keyless(first):
            return first == second
        return self._names_and_keys(first) == self._names_and_keys(second)

    def _names_and_keys(self, request: Command) -> list[Command]:
        return [(command[0], *self.machine.keys(command)) for command in commands_of(request)]


_ChosenRequest: TypeAlias = tuple[int, Command]
"""The first link that holds a request, and its command."""


def _is_noop_placeholder(command: Command) -> bool:
    """Return whether *command* is a no-op, which a server may substitute for a request."""
    return command == PLACEHOLDER_COMMAND or not commands_of(command)


def _chosen_requests(links: Mapping[int, Link]) -> dict[RequestID, _ChosenRequest]:
    requests: dict[RequestID, _ChosenRequest] = {}
    for number, link in sorted(links.items(), key=lambda item: item[0]):
        if isinstance(link, Updates):
            for update in link.updates:
                requests.setdefault(update.request_id, (number, update.command))
    return requests


def _commands_with_results(operation: Operation) -> Iterable[tuple[Command, Result]]:
    """Yield the command of *operation* with its result, or each command of a pipeline."""
    commands = commands_of(operation.command)
    result = operation.result
    if (
        operation.command[0] in PIPELINE_NAMES
        and isinstance(result, tuple)
        and not is_script_effects(operation.command)
    ):
        return zip(commands, result, strict=False)
    return ((command, result) for command in commands)


def _untraced_operation(name: str, command: Command, link: int | None = None) -> Operation:
    return Operation(
        name=name, command=command, status=Status.UNKNOWN, called_at=BEFORE_TRACE_START, link=link
    )
