"""
Coalesced requests: commands of several clients go through the chain as one request.

They share its overhead: an id, a session, a place in the queue, a part of a message. A client that
gives its request an id may retry under that id, so such requests go alone.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from operator import itemgetter
from typing import Generic, TypeVar

from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.machines import pipelines
from multipaxos.machines.keyed import TAKING
from multipaxos.machines.pipelines import PIPELINE_CHARACTERS_MAX, PIPELINE_COMMANDS_MAX
from multipaxos.machines.state_machine import Command, Result, StateMachine
from multipaxos.runtime.node.request_ids import RequestIDPool, client_id

K = TypeVar("K")

READS_MAX = 16
"""The master may have to send all their results in one message, which holds this many values."""


class Coalescer(Generic[K]):
    """
    Coalesces commands. Each has a key that identifies its caller.

    State: *waits*, the commands not yet submitted; the coalesced requests *under way*, each with
    its commands and the keys of those who gave up; and the ids that are free for the next ones.
    """

    reads_max = READS_MAX

    def __init__(
        self, machine: StateMachine, tell: Callable[[dict[K, Command], Outcome], None]
    ) -> None:
        """Coalesce commands of *machine*; *tell* gets each request's commands and outcome."""
        self.waits: dict[K, Command] = {}
        self._machine = machine
        self._tell = tell
        self.under_way: dict[RequestID, tuple[dict[K, Command], set[K]]] = {}
        self._ids = RequestIDPool(partial(client_id, "coalesced"))

    def pop(self, at_most: int) -> dict[K, Command]:
        """Remove and return the oldest *at_most* commands that wait."""
        if len(self.waits) > at_most:
            return {key: self.waits.pop(key) for key in list(islice(self.waits, max(0, at_most)))}
        waits, self.waits = self.waits, {}
        return waits

    def join(self, commands: dict[K, Command]) -> list[tuple[RequestID, Command, None]]:
        """Return *commands* as few requests, as the protocol takes them."""
        if len(commands) == 1:
            (command,) = commands.values()
            return [(self._begin(commands), command, None)]
        return [
            (self._begin(group), _packed(tuple(group.values()), reads=are_reads), None)
            for group, are_reads in self._groups(commands)
        ]

    def answer(self, request_id: RequestID, outcome: Outcome) -> None:
        """Tell the *outcome* of a request that is under way."""
        self._ids.release(request_id)
        self._tell(self.under_way.pop(request_id)[0], outcome)

    def leave(self, key: K, withdraw: Callable[[RequestID], None]) -> Command | None:
        """
        Return the command of a client that gives up; None if it has none here.

        A coalesced request that nobody waits for any more is given to *withdraw*.
        """
        for request_id, (commands, gone) in self.under_way.items():
            if key in commands:
                gone.add(key)
                if len(gone) == len(commands):
                    # Its id is never used again: it may be proposed already.
                    del self.under_way[request_id]
                    withdraw(request_id)
                return commands[key]
        return self.waits.pop(key, None)

    def _begin(self, commands: dict[K, Command]) -> RequestID:
        """Return an id for the request of *commands*, which is now under way."""
        request_id = self._ids.take()
        self.under_way[request_id] = commands, set()
        return request_id

    def _groups(self, commands: dict[K, Command]) -> Iterator[tuple[dict[K, Command], bool]]:
        """Yield groups of writes, then groups of reads, which a master answers without a link."""
        if not TAKING.isdisjoint(map(itemgetter(0), commands.values())):
            # Each pop goes alone: a session would not keep the elements of many.
            yield from (({key: one}, False) for key, one in commands.items() if one[0] in TAKING)
            commands = {key: one for key, one in commands.items() if one[0] not in TAKING}
        is_read = self._machine.is_read
        reads = {key: command for key, command in commands.items() if is_read(command)}
        writes = {key: commands[key] for key in commands if key not in reads} if reads else commands
        yield from ((group, False) for group in _split(writes, PIPELINE_COMMANDS_MAX))
        yield from ((group, True) for group in _split(reads, self.reads_max))


def _packed(commands: Sequence[Command], *, reads: bool) -> Command:
    return commands[0] if len(commands) == 1 else pipelines.pack(commands, reads=reads)


def _split(commands: dict[K, Command], at_most: int) -> list[dict[K, Command]]:
    """Return *commands* in short groups of *at_most*; a long command is a group by itself."""
    characters = sum(map(len, chain.from_iterable(commands.values())))
    if 0 < len(commands) <= at_most and characters <= PIPELINE_CHARACTERS_MAX:
        return [commands]
    groups: list[dict[K, Command]] = []
    for key, command in commands.items():
        length = sum(map(len, command))
        characters += length
        if not groups or characters > PIPELINE_CHARACTERS_MAX or len(groups[-1]) == at_most:
            groups.append({})
            characters = length
        groups[-1][key] = command
    return groups


def results_of(outcome: Chosen, count: int) -> Sequence[Result]:
    """Return the result of each of *count* commands that went through the chain as one."""
    results = outcome.result
    if count > 1 and isinstance(results, tuple) and len(results) == count:
        return results
    # There is one command; or the results were too long to remember, and each is told so.
    return (results,) * count
