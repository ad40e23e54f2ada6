"""
Replays a simulated cluster's log on one state machine, and keeps every state for the checkers.

A link holds requests, and a request holds one or more commands. Each link also determines the
cluster's time, by which keys expire, and the version of the state machine.
"""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, cast

from multipaxos.chain.links import RequestID, updates_in
from multipaxos.instruments.invariants.applied_state import AppliedStateChecker
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.commands import stream_groups
from multipaxos.machines.commands.waits import BLOCKING_COMMANDS
from multipaxos.machines.execution.arguments import decode_command
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.injected_arguments import (
    InjectedArguments,
    inject_arguments,
    split_injected,
)
from multipaxos.machines.pipelines import AT_TIME, PIPELINE, is_script_effects, split_request
from multipaxos.machines.state_machine import EXPIRED, Command, Failure, Result, State, StateMachine
from multipaxos.machines.texts import bytes_of
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT


class HistoryPoint(NamedTuple):
    """A point in the history, between two writes."""

    machine: KeyedMachine
    """The state machine, with the version and the time that the cluster has at this point."""
    state: State

    def execute(self, command: Command) -> tuple["HistoryPoint", Result, Sequence[str]]:
        """Run *command* here. Return the new point, the result, and the keys that were written."""
        keyspace = self.machine.keyspace_of(self.state)
        result = self.machine.run_command(keyspace, command)
        after = HistoryPoint(self.machine, self.machine.state_after(self.state, keyspace))
        return after, result, keyspace.written_keys


class Transition(NamedTuple):
    """A step from one point to the next: a write, or a change of the time or the version."""

    link: int
    request: RequestID | None = None
    """The request that holds the write. One request may hold the writes of many clients."""
    command: Command = ()
    """The write; empty if only the time or the version changes."""
    result: Result = None
    written_keys: Sequence[str] = ()
    """The keys in which the write has stored a value. Each has the prefix of its database."""

    @property
    def requires_client_call(self) -> bool:
        """Whether this step is a write that exactly one client must have asked for."""
        return bool(self.command) and requires_client_call(self.command, self.result)

    @property
    def is_ignored_by_watch(self) -> bool:
        """Whether the step only changes a stream's groups or counters, which WATCH ignores."""
        return bool(self.command) and self.command[0] in (*stream_groups.COMMANDS, "XSETID")


def requires_client_call(write: Command, result: Result) -> bool:
    """
    Return whether a client must have requested a *write* with this *result*.

    That is true of all writes except these:

    - The removal of expired keys, which servers do by themselves.
    - A blocking pop that found nothing, which servers may try any number of times.
    - A write that failed, and so changed nothing.
    """
    has_found_nothing = write[0] in BLOCKING_COMMANDS and result is None
    return not (isinstance(result, Failure) or has_found_nothing or write[0] == EXPIRED)


class History:
    """All states of the replay, and the transitions between them."""

    def __init__(self, applied: AppliedStateChecker, machine: StateMachine) -> None:
        """Replay the links in *applied*."""
        self._applied = applied
        self._machine = machine
        self.transitions: list[Transition] = []
        """``transitions[i]`` leads from ``points[i]`` to ``points[i + 1]``."""
        self.points = [HistoryPoint(self._machine_after(0), machine.initial())]
        self.failed_writes: list[Command] = []
        """The writes that failed on the servers, as when the store was full. Replay skips them."""
        for link in range(1, applied.model.length):
            self._replay_link(link)

    def index_after_links(self, link_count: int) -> int:
        """Return the index in ``points`` of the state after the first *link_count* links."""
        for index, transition in enumerate(self.transitions):
            if transition.link >= link_count:
                return index
        return len(self.transitions)

    def is_script_write(self, transition: Transition) -> bool:
        """Return whether *transition* is a write by a Lua script."""
        updates = updates_in(self._applied.votes.chosen[transition.link].value)
        return any(
            update.request_id == transition.request and is_script_effects(update.command)
            for update in updates
        )

    def _machine_after(self, link: int) -> KeyedMachine:
        prefix = self._applied.model.state_before(link + 1)
        return cast("KeyedMachine", unwrap_machine(self._machine).at(prefix.time))

    def _replay_link(self, link: int) -> None:
        """Replay the log entry number *link*, and append the resulting steps and states."""
        old = self.points[-1].machine
        new = self._machine_after(link)
        for request, time, write in self._writes_in(link):
            write_time = new.time if time is None else time
            self._set_machine(link, old.at(write_time))
            if not old.is_read(write):
                point, result, written = self.points[-1].execute(write)
                self.transitions.append(Transition(link, request, write, result, written))
                self.points.append(point)
        self._set_machine(link, new)

    def _set_machine(self, link: int, machine: KeyedMachine) -> None:
        """Switch to *machine*, and record that as a step, if the time has changed."""
        old, state = self.points[-1]
        if old.time != machine.time:
            self.transitions.append(Transition(link))
            self.points.append(HistoryPoint(machine, state))

    def _writes_in(self, link: int) -> Iterator[tuple[RequestID, int | None, Command]]:
        """
        Yield a (request id, time, command) triple for each command applied by log entry *link*.

        The time is None unless the request specifies the time at which it must run. Only a script's
        request specifies a time.

        Commands that failed are not yielded. They are added to :attr:`failed_writes`.
        """
        # A request that was retried may occur twice in a link. Only the first is applied.
        unique_requests: dict[RequestID, Command] = {}
        for update in updates_in(self._applied.votes.chosen[link].value):
            unique_requests.setdefault(update.request_id, update.command)
        for request_id, request in unique_requests.items():
            execution = self._applied.model.applied_requests.get(request_id)
            # MULTIPAXOS commands administer the cluster, and write no keys.
            if execution is None or execution.link != link or request[0] == MULTIPAXOS:
                continue
            # Conditions are a transaction's preconditions, such as its watched keys.
            conditions, commands = split_request(request)
            if conditions and execution.result is None:
                continue  # The transaction was aborted.
            times = (int(condition[1]) for condition in conditions if condition[0] == AT_TIME)
            time = next(times, None)
            has_result_per_command = request[0] == PIPELINE and isinstance(execution.result, tuple)
            results: Any = execution.result
            if not has_result_per_command:
                results = [execution.result] * len(commands)
            for command, result in zip(map(self._to_client_form, commands), results, strict=True):
                if isinstance(result, Failure):
                    self.failed_writes.append(command)
                else:
                    yield request_id, time, command

    def _to_client_form(self, command: Command) -> Command:
        """
        Convert a *command* from the log so that it can be compared with what a client sent.

        The result has the form into which the checker parses a client's request. The form in the
        log may differ in two ways:

        - A server may have added an argument: the number of bytes by which the command may exceed
          the storage quota.
        - A server encodes binary values differently while it does not yet know which version of the
          state machine the cluster runs.
        """
        if command[0] == EXPIRED:
            return command
        (name, *arguments), injected = split_injected(command)
        bytes_max = None if injected.bytes_max == VALUE_LIMIT_DEFAULT else injected.bytes_max
        client_command = decode_command(self.points[-1].machine, name, map(bytes_of, arguments))
        return inject_arguments(client_command, InjectedArguments(injected.database, bytes_max))
