"""A real proxy in virtual time, and its network paths to the servers."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from multipaxos.client.servers import Servers, shown
from multipaxos.front_end.port.io_worker import IoWorker
from multipaxos.instruments.invariants.names import NO_INTERRUPTION
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.clock import Gate, SimulatedClock, VirtualTime
from multipaxos.instruments.simulation.redis.connections import DISTANCES, Pipe, Receiver
from multipaxos.instruments.simulation.redis.node import ServersPort
from multipaxos.instruments.simulation.redis.reactor import TURNS_SECONDS, Reactor
from multipaxos.instruments.simulation.redis.transport import Transport
from multipaxos.proxy.account import Account
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import Surroundings


@dataclass(eq=False)
class _Gated:
    """Holds back everything for a *receiver* while *gate* is closed, and delivers it afterwards."""

    gate: Gate
    receiver: Receiver

    def receive(self, data: bytes) -> None:
        self.gate.run(partial(self.receiver.receive, data))

    def receive_close(self) -> None:
        self.gate.run(self.receiver.receive_close)


class NetworkPath:
    """The network between a proxy and one server. Each direction has a gate that can stall it."""

    def __init__(self, time: VirtualTime, port: ServersPort, seconds: float) -> None:
        """Model the path to the server at *port*, with a latency of *seconds* in each direction."""
        self.port, self._time, self._seconds = port, time, seconds
        self.requests, self.replies = Gate(), Gate()
        self._receiver: Receiver | None = None

    def dial(self, receiver: Receiver) -> Pipe:
        """
        Connect to the server, and return the pipe for sending to it.

        Replies go to *receiver*. If the server is down, *receiver* soon learns that the connection
        is closed.
        """
        self._receiver = receiver
        back = Pipe(self._time, self._seconds, _Gated(self.replies, receiver))
        end = self.port.accept(back)
        if end is None:
            back.close()
            return back
        return Pipe(self._time, self._seconds, _Gated(self.requests, end))

    def reset(self) -> None:
        """Break the connection. Replies on their way are lost, but requests still arrive."""
        if self._receiver is not None:
            self._time.call_later(0.0, self._receiver.receive_close)


class SimulatedProxy:
    """A real proxy that simulated clients can connect to. Closing its ``gate`` pauses it."""

    def __init__(
        self,
        name: str,
        time: VirtualTime,
        ports: Iterable[ServersPort],
        rng: Random,
        timeout_seconds: float,
        plant: Callable[[Account], None],
    ) -> None:
        """
        Start a proxy for the servers at *ports*.

        The proxy has one Account object for all clients with the same credentials. *plant* is
        called with each new account, and may put a deliberate bug into it.
        """
        self.name, self.gate, self._plant = name, Gate(), plant
        self._time = time
        self.turns: list[tuple[float, str]] = []
        """The moments at which it has begun to use another server, each with a description."""
        self.reactor: Any = Reactor(SimulatedClock(time, gate=self.gate), rng.choice(TURNS_SECONDS))
        self.paths = {port.name: NetworkPath(time, port, rng.choice(DISTANCES)) for port in ports}
        self._by_address = {path.port.address: path for path in self.paths.values()}
        around = Surroundings(
            name=name,
            servers=Servers([*self._by_address]),
            clock=self.reactor,
            dial=lambda at, receiver: self._by_address[at].dial(_Gated(self.gate, receiver)),
            log=self,
            timeout_seconds=timeout_seconds,
        )
        self.proxy = Proxy(around, make_worker=self._equip)

    @property
    def has_retried(self) -> bool:
        """Whether it has sent a request to a second server."""
        return any(account.upstream.retries for account in self.proxy.accounts.values())

    def may_move_within(self, seconds: float) -> bool:
        """Tell whether it returns to a master that it has avoided, within *seconds* around now."""
        upstreams = (account.upstream for account in self.proxy.accounts.values())
        ends = (one.wary_until for upstream in upstreams for one in upstream.connections.values())
        return any(abs(end - self.reactor.seconds()) < seconds for end in ends)

    def accept(self, to_client: Pipe) -> Receiver:
        """Return the proxy's end of a new connection."""
        return Transport(self, to_client)

    def build(self) -> Any:
        """Return the Twisted protocol that serves a new connection."""
        return self.proxy.buildProtocol(None)

    def closed(self, transport: Transport) -> None:
        """Do nothing. A simulated proxy never stops, so it needs no list of its connections."""

    def note(self, event: str, text: str, **fields: object) -> None:  # noqa: ARG002
        """Remember when the proxy turns to another server, and log nothing."""
        if event == "server":
            ports = (path.port for path in self.paths.values())
            (port,) = (port for port in ports if shown(port.address) == fields["address"])
            self.turns.append((self._time.now, f"{self.name} turns to {port.name}"))

    alert = note

    def _equip(self, account: Account) -> IoWorker:
        """
        Prepare a new *account* for the simulation, and return an I/O worker for it.

        An *account* serves all clients of the proxy that have the same credentials. Its *I/O
        worker* reads their sockets and serves simple commands without Twisted.

        Preparing the account installs the simulation's deliberate bug, if any. It also installs
        :meth:`_check_gap`, a check that runs before the proxy disconnects subscribers that have
        missed messages.
        """
        feed: Any = account.feed
        feed._begin_anew = partial(self._check_gap, account, feed._begin_anew)  # noqa: SLF001
        self._plant(account)
        return IoWorker(account.port)

    def _check_gap(self, account: Account, begin_anew: Callable[[str], None], why: str) -> None:
        """
        Check that the proxy cannot recover the Pub/Sub messages that it has missed.

        Raise InvariantViolation if a server that the proxy can use still has those messages
        (invariant I18 in docs/reference/invariants.md). Otherwise call *begin_anew*, which
        disconnects the subscribers of *account*.
        """
        after = account.feed.after
        for line in account.upstream.usable():
            node = self._by_address[line.server].port.node
            if node and after is not None and node.back_end.message_log.complete_after <= after:
                wrong = f"{self.name} drops its subscribers, but {node.uid} has their messages"
                raise InvariantViolation(NO_INTERRUPTION, None, wrong)
        begin_anew(why)
