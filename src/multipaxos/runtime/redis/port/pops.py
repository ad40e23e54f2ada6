"""
Takes the pops of waiting clients through the chain, and sees to it that one who leaves takes none.

A pop has one request id, so it is applied once, however often it is sent. When its caller leaves,
this server stops sending it. Another server may hold a copy, so a later request of the same client
follows: once that is in the chain, the pop can never be. If the pop came first, its element is put
back.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID
from multipaxos.machines.blocking import undoing
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.runtime.loop.reactor import Scheduler
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.redis.scripting.notes import note

RETRY_SECONDS = 1.0
"""How often a server asks again, if it is too busy or too full to withdraw or undo a pop."""

WITHDRAWN = Refused(reason="its caller has left")
_FENCE = note("multipaxos:withdrawn", "")


@dataclass(slots=True, eq=False)
class Pop:
    """A pop under way. *on_end* gets its outcome; *on_outcome* too, unless its caller has left."""

    request_id: RequestID
    command: Command
    on_end: Callable[[Outcome], None]
    on_outcome: Callable[[Outcome], None] | None


class Pops:
    """
    The pops of one server's waiters.

    State: those that are open, each with the callback that the server has; and the ids that are
    free for the next ones, so that the chain need not remember a client for each.
    """

    def __init__(self, server: Node, clock: Scheduler) -> None:
        """Submit to *server*."""
        self._server, self._clock = server, clock
        self._open: dict[Pop, Callable[[Outcome], None]] = {}
        self._free_ids: list[RequestID] = []

    def next_id(self) -> RequestID:
        """Return an id whose client has nothing under way."""
        return _after(self._free_ids.pop()) if self._free_ids else _new_id()

    def submit(self, pop: Pop) -> None:
        """Propose *pop*."""
        self._open[pop] = self._deferred(partial(self._end, pop))
        self._server.submit(pop.request_id, pop.command, self._open[pop])

    def withdraw(self, pop: Pop) -> None:
        """Keep *pop* from being applied, or else undo it."""
        pop.on_outcome = None
        self._server.withdraw(pop.request_id, is_awaited=True)
        self._insist(_after(pop.request_id), _FENCE, lambda _: self._end(pop, WITHDRAWN))

    def note_jump(self) -> None:
        """Look for withdrawn pops in a snapshot: the protocol settles only those that it holds."""
        for pop, answered in self._open.items():
            client, sequence = pop.request_id
            session = self._server.replica.snapshot.sessions.get(client)
            if pop.on_outcome is None and session is not None and session.sequence == sequence:
                answered(Chosen(link=session.link, result=session.result))

    def _end(self, pop: Pop, outcome: Outcome) -> None:
        if pop not in self._open:
            return
        answered = self._open.pop(pop)
        pop.on_end(outcome)
        if pop.on_outcome is not None:
            self._free_ids.append(pop.request_id)
            pop.on_outcome(outcome)
            return
        self._server.forget(pop.request_id, answered)
        self._server.withdraw(pop.request_id)
        if isinstance(outcome, Chosen) and (undo := undoing(pop.command, outcome.result)):
            self._insist(_new_id(), undo, partial(self._undone, pop.command[0]))

    def _undone(self, name: str, outcome: Outcome) -> None:
        if not isinstance(outcome, Chosen) or isinstance(outcome.result, Failure):
            text = f"may have lost what it took for a {name} whose caller had left: {outcome}"
            self._server.log.alert("pop", text)

    def _insist(
        self, request_id: RequestID, command: Command, then: Callable[[Outcome], None]
    ) -> None:
        """Submit *command* until it is not refused."""

        def answered(outcome: Outcome) -> None:
            result = outcome.result if isinstance(outcome, Chosen) else None
            is_full = isinstance(result, Failure) and result.text.startswith("OOM")
            if is_full or isinstance(outcome, Refused):
                again = partial(self._insist, _after(request_id), command, then)
                self._clock.callLater(RETRY_SECONDS, again)
            else:
                then(outcome)

        if not self._server.driver.halted:
            self._server.submit(request_id, command, self._deferred(answered))

    def _deferred(self, then: Callable[[Outcome], None]) -> Callable[[Outcome], None]:
        """Wait for the end of the reactor's turn, which may show that the caller has left."""

        def answered(outcome: Outcome) -> None:
            self._clock.callLater(0, partial(then, outcome))

        return answered


def _new_id() -> RequestID:
    return RequestID(f"pop-{secrets.token_hex(8)}", 1)


def _after(request_id: RequestID) -> RequestID:
    return RequestID(request_id.client, request_id.sequence + 1)
