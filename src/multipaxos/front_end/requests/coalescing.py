"""
Coalescing: the commands of several clients are submitted together, as one pipeline.

They then share the overhead of a request, such as its id and its place in the server's queue. A
client that gives its request an id may retry under that id, so such requests are never coalesced.

Nothing here knows how long a command takes. If the back end finds a pipeline too costly, it rejects
it, and each of its commands is then submitted by itself.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Generic, TypeVar

from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.front_end.requests.ids import RequestIDPool, new_client_id
from multipaxos.front_end.requests.interface import ClientKind, Requests, must_split_pipeline
from multipaxos.loop.reactor import Scheduler
from multipaxos.machines import pipelines
from multipaxos.machines.keyed_machine import POP_LIKE_COMMANDS
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX, PIPELINE_COMMANDS_MAX
from multipaxos.machines.state_machine import Command, Result, StateMachine
from multipaxos.thresholds import CLIENT_SLICE_SECONDS

Caller = TypeVar("Caller")

COALESCED_ID_PREFIX = "coalesced"
"""The prefix of the client ids under which coalesced requests are submitted."""


class CommandCoalescer(Generic[Caller]):
    """Submits the commands of many callers (clients). Each has at most one command in flight."""

    def __init__(
        self,
        requests: Requests,
        machine: StateMachine,
        clock: Scheduler,
        deliver_outcome: Callable[[dict[Caller, Command], Outcome], None],
    ) -> None:
        """*deliver_outcome* gets each finished request's commands, by caller, and its outcome."""
        self._requests = requests
        self._clock = clock
        self._deliver_outcome = deliver_outcome
        command_names = machine.forms
        self._read_command_names = {name for name in command_names if machine.is_read((name,))}
        self._writes: dict[Caller, Command] = {}
        """Maps each caller to its write command that has not been submitted yet."""
        self._reads: dict[Caller, Command] = {}
        """
        The reads that wait to be submitted. They never share a request with writes, because the
        master can answer a read-only request without adding to the replicated log.
        """
        self._unbatched: dict[Caller, Command] = {}
        """The waiting commands that must not share a request."""
        self._in_flight: dict[RequestID, tuple[dict[Caller, Command], set[Caller]]] = {}
        """For each submitted request: its commands by caller, and the callers that have left."""
        self._ids = RequestIDPool(partial(new_client_id, COALESCED_ID_PREFIX))
        self._is_flush_scheduled = False

    def add(self, commands: dict[Caller, Command]) -> None:
        """Queue *commands*, to be submitted by the next :meth:`flush`."""
        read_names = self._read_command_names
        for caller, command in commands.items():
            if command[0] in read_names:
                self._reads[caller] = command
            elif command[0] in POP_LIKE_COMMANDS:
                # Submit each pop by itself. The servers remember a result for retries only up to a
                # certain size. The elements of many pops together could exceed that size, and would
                # then be lost after a retry.
                self._unbatched[caller] = command
            else:
                self._writes[caller] = command

    def flush_soon(self) -> None:
        """Flush in the next event loop iteration, so that more commands can arrive until then."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._clock.callLater(0, self._run_scheduled_flush)

    def _run_scheduled_flush(self) -> None:
        self._is_flush_scheduled = False
        self.flush()

    def flush(self) -> None:
        """Submit the waiting commands for as long as the server or proxy is ready for more."""
        requests = self._requests
        deadline = self._clock.seconds() + CLIENT_SLICE_SECONDS  # Then yield to the event loop.
        for waiting in (self._writes, self._reads, self._unbatched):
            while waiting and requests.is_ready(for_reads=waiting is self._reads):
                self._submit(waiting)
                has_more = self._writes or self._reads or self._unbatched
                if has_more and self._clock.seconds() > deadline:
                    self.flush_soon()
                    break
        requests.flush()

    def remove_caller(self, caller: Caller) -> Command | None:
        """
        Remove a *caller* that has given up, and return its command, or None if it has none here.

        If the command is already part of a submitted request, there are three cases:

        - No other caller waits for that request. The request is withdrawn.
        - Other callers wait, and the request has reached no server yet. The request is cancelled,
          and their commands are submitted again.
        - Other callers wait, and the request has reached a server. The request continues.
        """
        for request_id, (commands, departed) in self._in_flight.items():
            if caller in commands and caller not in departed:
                departed.add(caller)
                if len(departed) == len(commands):
                    # Do not release the request id for reuse, because the withdrawn request may
                    # still be applied.
                    del self._in_flight[request_id]
                    self._requests.withdraw(request_id)
                elif self._requests.cancel_if_unsent(request_id, is_shared=True):
                    del self._in_flight[request_id]
                    self._resubmit_unbatched(commands, departed)
                return commands[caller]
        for queue in (self._writes, self._reads, self._unbatched):
            if command := queue.pop(caller, None):
                return command
        return None

    def _resubmit_unbatched(self, commands: dict[Caller, Command], departed: set[Caller]) -> None:
        for caller, command in commands.items():
            if caller not in departed:
                self._unbatched[caller] = command
        self.flush_soon()

    def _submit(self, waiting: dict[Caller, Command]) -> None:
        """Take the oldest commands out of *waiting*, and submit them as one request."""
        if len(waiting) == 1 or waiting is self._unbatched:
            caller = next(iter(waiting))
            request = waiting.pop(caller)
            commands = {caller: request}
        else:
            commands = _take_pipeline(waiting)
            batch = tuple(commands.values())
            if len(batch) > 1:
                request = pipelines.pack_pipeline(batch, reads=waiting is self._reads)
            else:
                request = batch[0]
        request_id = self._ids.take()
        self._in_flight[request_id] = commands, set()
        self._requests.submit(
            request_id,
            request,
            partial(self._on_outcome, request_id),
            is_divisible=len(commands) > 1,  # Whether the back end may ask us to split it.
            will_flush=True,
            client_kind=ClientKind.REDIS_CLIENT,
        )

    def _on_outcome(self, request_id: RequestID, outcome: Outcome) -> None:
        if request_id not in self._in_flight:
            return  # All its callers have left.
        commands, departed = self._in_flight.pop(request_id)
        self._ids.release(request_id)
        if len(commands) > 1 and must_split_pipeline(outcome):
            self._resubmit_unbatched(commands, departed)
        elif not departed:
            self._deliver_outcome(commands, outcome)
        else:
            self._deliver_to_remaining(commands, departed, outcome)

    def _deliver_to_remaining(
        self, commands: dict[Caller, Command], departed: set[Caller], outcome: Outcome
    ) -> None:
        """
        Give the outcome only to the callers that have stayed.

        A caller that has left may be waiting for a new command by now, and would mistake this
        outcome for the answer to that command.
        """
        outcomes = split_outcome(outcome, len(commands))
        for (caller, command), command_outcome in zip(commands.items(), outcomes, strict=True):
            if caller not in departed:
                self._deliver_outcome({caller: command}, command_outcome)


def _take_pipeline(waiting: dict[Caller, Command]) -> dict[Caller, Command]:
    """
    Remove and return as many of the oldest commands as fit into one pipeline.

    If the oldest command is itself too long for a pipeline, it is returned alone.
    """
    if (
        len(waiting) <= PIPELINE_COMMANDS_MAX
        and sum(map(len, chain.from_iterable(waiting.values()))) <= PIPELINE_CHARACTERS_MAX
    ):
        taken = waiting.copy()
        waiting.clear()
        return taken
    taken = {}
    characters = 0
    for caller, command in waiting.items():
        characters += sum(map(len, command))
        if taken and (characters > PIPELINE_CHARACTERS_MAX or len(taken) == PIPELINE_COMMANDS_MAX):
            break
        taken[caller] = command
    for caller in taken:
        del waiting[caller]
    return taken


def split_results(outcome: Chosen, count: int) -> Sequence[Result]:
    """Split the result of a committed pipeline of *count* commands into the result of each."""
    results = outcome.result
    if count > 1 and isinstance(results, tuple) and len(results) == count:
        return results
    # Either there is only one command, or the whole pipeline has failed with one error (for
    # example, its result was lost). In both cases, every command gets the same result.
    return (results,) * count


def split_outcome(outcome: Outcome, count: int) -> Sequence[Outcome]:
    """Split the outcome of a pipeline of *count* commands into the outcome of each."""
    if not isinstance(outcome, Chosen) or count == 1:
        return (outcome,) * count
    return [Chosen(link=outcome.link, result=result) for result in split_results(outcome, count)]
