"""Builds a history of client operations from traces."""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import chain
from operator import attrgetter
from typing import Any, TypeAlias

from multipaxos.chain.links import Chosen, Link, Outcome, Refused, RequestID, Unknown, Updates
from multipaxos.instruments.invariants.conformance.source import BadTracesError, Line
from multipaxos.instruments.invariants.linearizability import Operation, Status
from multipaxos.instruments.invariants.linearizability.operation import Result, operation_of
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.pipelines import LEFT_OUT, NAMES, SCRIPT, commands_of, is_effects
from multipaxos.machines.register import Register, is_bare
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.trace import parse_outcome, parse_request

BEFORE_ALL = -math.inf


def command_of(line: Line) -> Command:
    """Return the command that a ``called`` or ``returned`` is about. Raises BadTracesError."""
    operation, arguments = line.event.fields["operation"], line.event.fields["arguments"]
    match operation, arguments:
        case str(), [*_] if all(isinstance(argument, str) for argument in arguments):
            return (operation.upper(), *map(str, arguments))
        case _:
            raise BadTracesError(
                f"{line.place}: {operation!r} with {arguments!r} is not a client operation."
            )


def outcome_of(line: Line) -> Outcome:
    """Return what a ``returned`` says. Raises BadTracesError."""
    fields = line.event.fields
    reason = str(fields["reason"])
    match fields["status"]:
        case "ok":
            link, result = fields["link"], fields["result"]
            if not isinstance(link, int):
                raise BadTracesError(f"{line.place}: an ok answer needs a link and a result.")
            told = {"type": "Chosen", "link": link, "result": result}
            try:
                return parse_outcome(told)
            except ValueError as error:
                raise BadTracesError(f"{line.place}: {error}.") from error
        case "refused":
            return Refused(reason=reason)
        case _:
            return Unknown(reason=reason)


@dataclass(slots=True)
class _Try:
    """One attempt of a request at one server. It has an *outcome* once it has returned."""

    called_at: float
    returned_at: float | None = None
    outcome: Outcome | None = None

    def operation(self, request_id: RequestID, command: Command, **more: Any) -> Operation:
        times: dict[str, Any] = {"called_at": self.called_at, "returned_at": self.returned_at}
        return operation_of(request_id, command, self.outcome, **times, **more)


@dataclass(slots=True)
class _Request:
    command: Command
    tries: list[_Try] = field(default_factory=list)
    open_at: dict[str, _Try] = field(default_factory=dict)


class Calls:
    """
    Gathers calls and returns, in the order of time.

    Retries keep their request id. A write is one operation, from the first call to the first
    successful return. A read changes nothing, so each attempt is a separate operation.
    """

    def __init__(self, machine: StateMachine) -> None:
        """Begin with an empty history for *machine*."""
        self.machine = machine
        self.lines: dict[str, list[Line]] = {}
        """The trace lines of each request."""
        self.returns = 0
        self._requests: dict[RequestID, _Request] = {}

    def called(self, line: Line) -> None:
        """Take a ``called``."""
        request = self._request(line)
        request.open_at[line.event.server] = started = _Try(line.event.seconds)
        request.tries.append(started)

    def returned(self, line: Line) -> Outcome | None:
        """Record a ``returned``; return the request's earlier chosen outcome, if any."""
        request = self._request(line)
        self.returns += 1
        earlier = next((t.outcome for t in request.tries if isinstance(t.outcome, Chosen)), None)
        started = request.open_at.pop(line.event.server, None)
        if started is None:
            # The call was made before the trace began.
            started = _Try(BEFORE_ALL)
            request.tries.append(started)
        started.returned_at, started.outcome = line.event.seconds, outcome_of(line)
        return earlier

    def called_at(self, line: Line) -> float:
        """Return when the request of *line* was first called."""
        return min(one.called_at for one in self._request(line).tries)

    @property
    def open_count(self) -> int:
        """The number of unanswered requests."""
        return sum(all(t.outcome is None for t in r.tries) for r in self._requests.values())

    def history(self, links: Mapping[int, Link]) -> list[Operation]:
        """Return the clients' history; the chosen *links* show what became of each request."""
        held = _held_by(links)
        return [
            operation
            for request_id, request in self._requests.items()
            for operation in self._operations(request_id, request, held.get(request_id))
        ]

    @property
    def are_bare(self) -> bool:
        """Whether none of the requests names a key."""
        commands = (commands_of(request.command) for request in self._requests.values())
        return all(map(is_bare, chain.from_iterable(commands)))

    def unseen(self, links: Mapping[int, Link], *, begins_anew: bool) -> list[Operation]:
        """
        Return the writes that may explain a read but have no call in the traces.

        These are requests found in *links* and, unless the traces start with the chain, register
        values that must have been written earlier. Their times are unknown.
        """
        found = [
            _ancient(str(request_id), command, link)
            for request_id, (link, command) in _held_by(links).items()
            if request_id not in self._requests and not self.machine.is_read(command)
        ]
        if begins_anew:
            return found
        assert isinstance(inner(self.machine), Register), (
            "the earlier values of the others are unknown"
        )
        done = [one for o in (*self.history(links), *found) for one in _one_by_one(o)]
        written = {command[-1] for command, _ in done if len(command) > 1}
        met = {result for command, result in done if command == ("GET",)}
        met |= {command[1] for command, result in done if command[0] == "CAS" and result is True}
        strange = sorted(value for value in met - written if isinstance(value, str))
        before = [_ancient(f"before/{n}", ("SET", value)) for n, value in enumerate(strange)]
        return [*found, *before]

    def _operations(
        self, request_id: RequestID, request: _Request, held: "_Held | None"
    ) -> Iterable[Operation]:
        if self.machine.is_read(request.command):
            return [one.operation(request_id, request.command) for one in request.tries]
        if request.command[0] == SCRIPT and held is None:
            return []  # Only its link says what a script has done.
        good = [t for t in request.tries if isinstance(t.outcome, Chosen)]
        is_refused = all(isinstance(t.outcome, Refused) for t in request.tries)
        last = min(good, key=attrgetter("returned_at"), default=request.tries[-1])
        whole = replace(last, called_at=min(t.called_at for t in request.tries))
        tries = 1 if good or is_refused else 2
        link = None if held is None else held[0]
        is_replaced = held is not None and (_withdraws(held[1]) or is_effects(held[1]))
        command = held[1] if held is not None and is_replaced else request.command
        return [whole.operation(request_id, command, tries=tries, link=link)]

    def _request(self, line: Line) -> _Request:
        name = str(line.event.fields["request"])
        self.lines.setdefault(name, []).append(line)
        request_id, command = parse_request(name), command_of(line)
        request = self._requests.setdefault(request_id, _Request(command))
        if request.command != command and not _withdraws(command):
            raise BadTracesError(
                f"{line.place}: request {name} is {command}, and it was {request.command} before."
            )
        return request


_Held: TypeAlias = tuple[int, Command]
"""The first link that holds a request, and its command."""


def _withdraws(command: Command) -> bool:
    """Tell whether *command* asks for nothing. A server puts that in place of a request."""
    return command == LEFT_OUT or not commands_of(command)


def _held_by(links: Mapping[int, Link]) -> dict[RequestID, _Held]:
    held: dict[RequestID, _Held] = {}
    for number, link in sorted(links.items(), key=lambda one: one[0]):
        if isinstance(link, Updates):
            for update in link.updates:
                held.setdefault(update.request_id, (number, update.command))
    return held


def _one_by_one(operation: Operation) -> Iterable[tuple[Command, Result]]:
    """Yield the command of *operation* with its result, or each command of a pipeline."""
    commands, result = commands_of(operation.command), operation.result
    if (
        operation.command[0] in NAMES
        and isinstance(result, tuple)
        and not is_effects(operation.command)
    ):
        return zip(commands, result, strict=False)
    return ((command, result) for command in commands)


def _ancient(name: str, command: Command, link: int | None = None) -> Operation:
    return Operation(
        name=name, command=command, status=Status.UNKNOWN, called_at=BEFORE_ALL, link=link
    )
