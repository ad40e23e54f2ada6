"""I9, I11 and I18: the clients of a proxy see a Redis that never goes away."""

from collections.abc import Callable
from dataclasses import replace
from itertools import count
from typing import Any

from typing_extensions import override

from multipaxos.chain.links import RequestID
from multipaxos.instruments.invariants.applied import Applied
from multipaxos.instruments.invariants.groups import GroupCheck
from multipaxos.instruments.invariants.linearizability import Operation, Status
from multipaxos.instruments.invariants.names import APPLIED_ONCE, LINEARIZABLE, NO_INTERRUPTION
from multipaxos.instruments.invariants.shown import shown_command
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.waiting import elements_in
from multipaxos.machines.pipelines import NAMES, TRANSACTION, commands_of, unpack
from multipaxos.machines.state_machine import Command

BATCH = "BATCH"
"""Heads packed commands on one counter, which are sent together but are no transaction."""
BY_SCRIPT = "EVAL", "return redis.call(unpack(ARGV))", "0"
"""Precedes a command that a script is to call."""

_OF_GROUPS = "NOGROUP", "BUSYGROUP"
"""True replies: the clients create their group at any time."""


class ProxyCheck(GroupCheck):
    """
    Also demands that no call fails, and that each gets its true reply.

    State, in addition: the *history* of the counters; each client's open call, with the next link
    at its beginning and its places in the history; the first result of each command in the chain;
    and the link that has last popped each element.
    """

    def __init__(self, applied: Applied, seconds: Callable[[], float]) -> None:
        """Read the true time from *seconds*."""
        super().__init__(applied)
        self._seconds, self._numbers = seconds, count(1)
        self._begun: dict[str, tuple[Command, int, range]] = {}
        self._results: dict[Command, object] = {}
        self._popped_in: dict[str, int] = {}

    @override
    def called(self, client: str, command: Command) -> None:
        command = command[len(BY_SCRIPT) :] if command[0] == "EVAL" else command
        super().called(client, command)
        first = len(self.history)
        self.history += [
            Operation(
                name=f"{client}, call {next(self._numbers)}",
                command=one,
                status=Status.UNKNOWN,
                called_at=self._seconds(),
            )
            for one in (unpack(command) if command[0] == BATCH else (command,))
            if commands_of(one)[0][0] in ("INCR", "GET")
        ]
        self._begun[client] = command, self._link, range(first, len(self.history))

    @override
    def replied(self, client: str, reply: Any) -> None:
        super().replied(client, reply)
        request, since, places = self._begun.pop(client)
        has_parts = request[0] in (BATCH, *NAMES) and isinstance(reply, list)
        replies = reply if has_parts else [reply]
        told = f"{client} gets {reply!r:.200} for {shown_command(request)}"
        if any(
            not str(one).startswith(_OF_GROUPS) for one in replies if isinstance(one, Exception)
        ):
            raise InvariantViolation(NO_INTERRUPTION, None, told)
        if wrong := self._why_untrue(request, replies, since):
            raise InvariantViolation(LINEARIZABLE, None, f"{told}, but {wrong}")
        results = [one for one in replies if one != "OK"] if request[0] == BATCH else [reply]
        for place, result in zip(places, results, strict=False):
            # A server that has skipped links aborts a transaction whether or not a key has changed.
            is_aborted = request[0] == TRANSACTION and result is None
            self.history[place] = replace(
                self.history[place],
                status=Status.REFUSED if is_aborted else Status.OK,
                result=tuple(result) if isinstance(result, list) else result,
                returned_at=self._seconds(),
            )

    def _why_untrue(self, request: Command, replies: list[Any], since: int) -> str | None:
        if request[0] == BATCH:
            counts = [int(one or 0) for one in replies if one != "OK"]
            return None if counts == sorted(counts) else "a pipeline keeps its order"
        if any(self._popped_in[element] < since for element in elements_in(replies)):
            return "that was popped before the call"
        for command, reply in zip(commands_of(request), replies, strict=False):
            if command[0] in ("RPUSH", "ZADD", "PUBLISH") and command not in self._results:
                return "no link has applied that"
            if command[0] in ("RPUSH", "ZADD") and reply != self._results[command]:
                return f"the chosen links give {self._results[command]}"
        return None

    @override
    def _apply(self, link: int, request_id: RequestID, command: Command, result: Any) -> None:
        if command[0] == "PUBLISH" and command[2] and command in self._results:
            raise InvariantViolation(APPLIED_ONCE, link, f"{command[2]} is published again")
        if command[0] == "XADD" and [*command[-2:]] in self._fields.values():
            raise InvariantViolation(APPLIED_ONCE, link, f"{command[-1]:.20} is added again")
        super()._apply(link, request_id, command, result)
        self._results.setdefault(command, result)
        self._popped_in |= dict.fromkeys(elements_in(result), link)
