"""
Adapts the teaching example's server to ``multipaxos attack``.

Run it as ``python -m multipaxos.instruments.course.example_node [DIR]``, where DIR is a copy of the
example. It decides only one value, because the example's catch-up would skip slots of a log.
"""

import random
import sys
from collections.abc import Callable
from dataclasses import replace
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import msgspec
from typing_extensions import override

from multipaxos.instruments.course.starters.python.node import Body, Node, run
from multipaxos.instruments.example import example_folder

FIRST_LINK = 1


class ExampleNode(Node):
    """Replaces the example's I/O layer. The harness provides the clock, disk and network."""

    @override
    def on_start(self, disk: Body) -> None:
        self.timer_callbacks: dict[str, Callable[[], None]] = {}
        host = SimpleNamespace(
            random=random,
            now=lambda: self.now,
            send=self._send,
            save=self._save,
            set_timer=self._set_timer,
            cancel_timer=self.cancel_timer,
            log=lambda text, **_: print(text),  # noqa: T201 - it goes to the log
        )
        state = msgspec.convert(disk.get("state", {}), core.State)
        # Turn the accepted value from JSON data back into a Link.
        state = replace(state, acceptor=wire.with_link(state.acceptor))
        self.server = servers.Server(self.name, self.nodes, host, state)
        self.server.start()
        self._report_decision(state)

    @override
    def on_timer(self, name: str) -> None:
        self.timer_callbacks[name]()

    def on_propose(self, client: str, body: Body) -> None:
        """Propose a client's value, unless the first link is decided."""
        if self.server.state.instance == FIRST_LINK:
            self.server.receive(client, FIRST_LINK, core.Propose(body["value"]))

    def __getattr__(self, name: str) -> Callable[[str, Body], None]:
        """Treat any message type without its own method as a peer message."""
        return self._receive

    def _receive(self, sender: str, body: Body) -> None:
        datagram = msgspec.json.encode([body["link"], body["type"], body["fields"]])
        self.server.receive(sender, *wire.decode(datagram, self.server))

    def _send(self, receiver: str, instance: int, message: object) -> None:
        link, kind, fields = msgspec.json.decode(wire.encode(instance, message))
        self.send(receiver, {"type": kind, "link": link, "fields": fields})

    def _save(self, state: Any) -> None:
        self.save("state", msgspec.to_builtins(state))
        self._report_decision(state)

    def _report_decision(self, state: Any) -> None:
        if state.instance > FIRST_LINK:
            self.server.waiting.clear()  # Drop the other values that clients have proposed.
            self.decided(FIRST_LINK, state.last_link.value)

    def _set_timer(self, name: str, seconds: float, action: Callable[[], None]) -> None:
        self.timer_callbacks[name] = action
        self.set_timer(name, seconds)


if __name__ == "__main__":
    folder = sys.argv[1] if len(sys.argv) > 1 else str(example_folder())
    sys.path.insert(0, folder)
    core = import_module("replicated_value")
    wire = import_module("messenger")
    servers = import_module("server")
    run(ExampleNode)
