"""
Joint requests: the requests of one reactor turn go through the chain as a single request.

The per-request overhead (an id, a session, a queue entry, part of a message) is then paid only
once. Requests with a client-supplied id are never joined, because the client may retry with that
id.
"""

import secrets
from collections.abc import Iterable, Sequence
from typing import TypeAlias

from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.machines import pipelines
from multipaxos.machines.state_machine import Command, StateMachine

COMMANDS_MAX = 64
READS_MAX = 16
"""A peer may have to return all the results in one message; this many values fit."""
CHARACTERS_MAX = 16 * 1024

Waiting: TypeAlias = tuple[RequestID, Command]


class JointRequests:
    """
    Joins requests that have no client-supplied id, and splits the outcome among them.

    State: the requests waiting for the end of the turn; the members of each joint request *under
    way*, with None for one that was withdrawn; and the free client names, each with its last
    sequence number.
    """

    def __init__(self, machine: StateMachine) -> None:
        """Join commands of *machine*."""
        self.waits: list[Waiting] = []
        self._machine = machine
        self._under_way: dict[RequestID, list[RequestID | None]] = {}
        self._free_names: list[RequestID] = []

    def take(self, at_most: int | None = None, *, joined: bool = True) -> list[Waiting]:
        """
        Remove the oldest *at_most* waiting requests, and return them as a few joint ones.

        If *joined* is false, return them unchanged.
        """
        end = len(self.waits) if at_most is None else max(0, at_most)
        waits, self.waits = self.waits[:end], self.waits[end:]
        if not (waits and joined):
            return waits
        if len(waits) == 1:
            return [self._join(waits, reads=False)]
        writes: list[Waiting] = []
        reads: list[Waiting] = []
        for each in waits:
            (reads if self._machine.is_read(each[1]) else writes).append(each)
        return [
            *(self._join(some, reads=False) for some in self._apart(writes)),
            *(
                self._join(reads[first : first + READS_MAX], reads=True)
                for first in range(0, len(reads), READS_MAX)
            ),
        ]

    def outcomes(
        self, request_id: RequestID, outcome: Outcome
    ) -> Iterable[tuple[RequestID, Outcome]]:
        """Split *outcome* among the members of *request_id*; pass an ordinary request's through."""
        joined = self._under_way.pop(request_id, None)
        if joined is None:
            return ((request_id, outcome),)
        self._free_names.append(request_id)
        outcomes: Iterable[Outcome] = (outcome,) * len(joined)
        if (
            len(joined) > 1
            and isinstance(outcome, Chosen)
            and isinstance(outcome.result, tuple)
            and len(outcome.result) == len(joined)
        ):
            outcomes = [Chosen(link=outcome.link, result=result) for result in outcome.result]
        return [
            (each, told) for each, told in zip(joined, outcomes, strict=True) if each is not None
        ]

    def leave(self, request_id: RequestID) -> RequestID | None:
        """
        Drop *request_id*, whose client gave up.

        Return the request to withdraw from the protocol, which may be *request_id* itself, or None
        if others still wait for it.
        """
        self.waits = [each for each in self.waits if each[0] != request_id]
        for joint, joined in self._under_way.items():
            if request_id in joined:
                joined[joined.index(request_id)] = None
                if any(joined):
                    return None
                # Do not reuse its name: it may already have been proposed.
                del self._under_way[joint]
                return joint
        return request_id

    def _apart(self, writes: Iterable[Waiting]) -> Iterable[Sequence[Waiting]]:
        """Split *writes* into groups of limited size."""
        groups: list[list[Waiting]] = []
        characters = 0
        for each in writes:
            length = sum(map(len, each[1]))
            characters += length
            if not groups or characters > CHARACTERS_MAX:
                groups.append([])
                characters = length
            groups[-1].append(each)
        return groups

    def _join(self, some: Sequence[Waiting], *, reads: bool) -> Waiting:
        name, number = (
            self._free_names.pop() if self._free_names else (f"joint-{secrets.token_hex(8)}", 0)
        )
        joint = RequestID(name, number + 1)
        self._under_way[joint] = [request_id for request_id, _ in some]
        commands = [command for _, command in some]
        command = commands[0] if len(commands) == 1 else pipelines.pack(commands, reads=reads)
        return joint, command
