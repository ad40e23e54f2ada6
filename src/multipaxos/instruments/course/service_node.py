"""
Adapts the production protocol to ``multipaxos attack``.

Run it as ``python -m multipaxos.instruments.course.service_node``, with the lin-kv workload.
"""

import random
import sys
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import msgspec
from typing_extensions import override

from multipaxos.chain.effects import Answer, Save, Timer
from multipaxos.chain.links import Chosen, DurableState, RequestID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.settings import Membership, Settings
from multipaxos.composition import compose, strategy_names
from multipaxos.instruments.attack.protocol import (
    KEY_DOES_NOT_EXIST,
    PRECONDITION_FAILED,
    to_redis_command,
)
from multipaxos.instruments.course.starters.python.node import Body, Node, run
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.assembly import CLUSTER
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Result
from multipaxos.runtime import codec
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.ports import DriverHost

REPLICA_CLASS = compose(strategy_names(master=True))
"""The multi-Paxos class, composed of the default mixins (strategies) for an elected master."""
INDEFINITE_ERROR = 13


class ServiceNode(Node):
    """Runs the real protocol, whose driver does I/O on the harness's clock, disk and network."""

    @override
    def on_start(self, disk: Body) -> None:
        self._timer_callbacks: dict[str, Callable[[], None]] = {}
        self._requests: dict[RequestID, Body] = {}
        state = codec.decode_state(disk["state"].encode()) if disk else self._bootstrapped_state()
        replica = REPLICA_CLASS(
            membership=Membership(cluster=CLUSTER, uid=self.name, servers=tuple(self.nodes)),
            settings=Settings(),
            machine=Dictionary(),  # The key-value state machine.
            state=state,
            rng=random.Random(random.random()),
        )
        io_adapter: Any = SimpleNamespace(
            send=self._send,
            save=self._save,
            seconds=lambda: self.now,
            call_at=self._call_at,
            cancel=self._cancel,
        )
        self._driver = Driver(
            replica,
            host=DriverHost(on_answer=self._reply_to_client, on_halt=sys.exit),
            storage=io_adapter,
            messenger=io_adapter,
            clock=io_adapter,
        )
        self._driver.start()

    @override
    def on_timer(self, name: str) -> None:
        self._timer_callbacks.pop(name)()

    def __getattr__(self, name: str) -> Callable[[str, Body], None]:
        """Treat any message type without its own method as a peer message."""
        return lambda _, body: self._driver.receive(
            codec.decode_envelope(msgspec.json.encode(body))
        )

    def on_request(self, client: str, body: Body) -> None:
        """Submit a client's request under its id, so that a retry is applied once."""
        request_id = RequestID(client, body["msg_id"])
        self._requests[request_id] = body
        self._driver.submit(request_id, to_redis_command(body))

    on_read = on_write = on_cas = on_request

    def _bootstrapped_state(self) -> DurableState | None:
        """Return an already bootstrapped state, because bootstrapping needs all servers up."""
        cluster = SimulatedCluster(
            self.nodes, replica_class=REPLICA_CLASS, machine=Dictionary(), founded=True
        )
        return cluster.servers[self.name].disk.state

    def _send(self, envelope: Envelope) -> None:
        self.send(envelope.receiver, msgspec.json.decode(codec.encode_envelope(envelope)))

    def _save(self, save: Save) -> None:
        self.save("state", codec.encode_state(save.state).decode())

    def _call_at(self, deadline: float, action: Callable[[Timer], None], timer: Timer) -> None:
        self._timer_callbacks[timer] = partial(action, timer)
        self.set_timer(timer, deadline - self.now)

    def _cancel(self, timer: Timer) -> None:
        if self._timer_callbacks.pop(timer, None):
            self.cancel_timer(timer)

    def _reply_to_client(self, answer: Answer) -> None:
        request = self._requests[answer.request_id]
        outcome = answer.outcome
        body = {"type": "error", "code": INDEFINITE_ERROR}
        if isinstance(outcome, Chosen):
            body = _reply_body(request["type"], outcome.result)
        self.reply(answer.request_id.client, request, body)


def _reply_body(kind: str, result: Result) -> Body:
    if result is None:
        return {"type": "error", "code": KEY_DOES_NOT_EXIST}
    if result is False:
        return {"type": "error", "code": PRECONDITION_FAILED}
    body: Body = {"type": f"{kind}_ok"}
    if kind == "read":
        body["value"] = msgspec.json.decode(str(result))
    return body


if __name__ == "__main__":
    run(ServiceNode)
