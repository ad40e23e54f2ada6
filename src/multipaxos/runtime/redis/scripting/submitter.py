"""How the parts of this package use the chain."""

import secrets
from collections.abc import Callable
from functools import partial

from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.machines.pipelines import TRANSACTION, pack_transaction
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.long_reads import LOOK_SECONDS
from multipaxos.runtime.node.node import Node


def note(topic: str, text: str) -> Command:
    """
    Return an update that changes nothing, but shows *text* to all servers that learn its link.

    It is a transaction with a condition and no commands, so a server need not know of notes.
    """
    return pack_transaction({topic: text}, [])


def text_of_note(topic: str, command: Command) -> str | None:
    """Return the text of *command* if it is a note on *topic*."""
    is_note = command[0] == TRANSACTION and command == note(topic, command[-1])
    return command[-1] if is_note else None


class Submitter:
    """A client of the chain inside *server*. It has one request under way at a time."""

    def __init__(self, server: Node) -> None:
        """Draw the *client* id."""
        self.client = f"script-{secrets.token_hex(8)}"
        self._server = server
        self._sequence = 0

    def submit(self, command: Command, on_outcome: Callable[[Outcome], None]) -> None:
        """Submit *command*; call *on_outcome* once this server's own state includes its link."""
        self._sequence += 1
        # Always later: the driver is still inside the event that gives the answer.
        wait = partial(self._wait, 0, on_outcome)
        self._server.submit(RequestID(self.client, self._sequence), command, wait)

    def _wait(self, seconds: float, then: Callable[[Outcome], None], outcome: Outcome) -> None:
        self._server.reactor.callLater(seconds, partial(self._look, then, outcome))

    def _look(self, then: Callable[[Outcome], None], outcome: Outcome) -> None:
        if self._server.driver.halted:
            return
        if isinstance(outcome, Chosen) and self._server.instance <= outcome.link:
            self._wait(LOOK_SECONDS, then, outcome)
        else:
            then(outcome)
