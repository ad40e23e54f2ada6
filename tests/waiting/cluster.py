"""Three whole servers in virtual time, whose network the test controls."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from heapq import heappop, heappush
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from tests.scripting.servers import HOP_SECONDS, UIDS, local_scripts
from tests.users.server import Client, Reactor
from twisted.internet.base import DelayedCall
from typing_extensions import override

from multipaxos.chain.links import Link, updates_in
from multipaxos.chain.messages import Envelope
from multipaxos.configuration.config import built_in_config
from multipaxos.machines.pipelines import commands_of
from multipaxos.runtime.building import build_server
from multipaxos.runtime.codec.notices import Subscribers
from multipaxos.runtime.loop.timers import BootTimeClock
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.server import Server

SETTLE_SECONDS = 0.1


class HeapReactor(Reactor):
    """Keeps its calls in a heap: Twisted's clock would sort a thousand timeouts for each call."""

    def __init__(self) -> None:
        """Begin without calls."""
        super().__init__()
        self._heap: list[tuple[float, int, Any]] = []
        self._numbers = count()

    @override
    def callLater(self, delay: float, callable: Any, *args: Any, **kw: Any) -> Any:
        call = DelayedCall(self.rightNow + delay, callable, args, kw, id, id, self.seconds)  # type: ignore[arg-type]
        heappush(self._heap, (call.time, next(self._numbers), call))
        return call

    def call_next(self) -> None:
        """Move on to the next call, and make it."""
        self.rightNow, _, call = heappop(self._heap)
        if call.active():
            call.called = 1
            call.func(*call.args)


class Cluster:
    """
    The *servers*, and the *links* that each has applied.

    The network loses all messages of those that are *cut_off*, and all to those that are *deaf*.
    It also loses those on the *blocked* routes, each a sender and a receiver.
    """

    def __init__(
        self, directory: Path, *, has_master: bool, seed: int, is_traced: bool, **settings: Any
    ) -> None:
        """Start the servers with these *settings* of a Config, and wait until they have a chain."""
        self.reactor = HeapReactor()
        self._config, self._is_traced = replace(built_in_config(), **settings), is_traced
        self.cut_off: set[str] = set()
        self.deaf: set[str] = set()
        self.blocked: set[tuple[str, str]] = set()
        self.links: dict[str, list[Link]] = {uid: [] for uid in UIDS}
        self.servers = {uid: self._start(uid, directory, has_master, seed) for uid in UIDS}
        self.run_until(lambda: all(one.why_not_ready() is None for one in self.servers.values()))
        if has_master:
            self.run_until(lambda: self.master)
        self.run()

    @property
    def master(self) -> str:
        """The server that holds a lease and can be reached, or nothing."""
        holders = (uid for uid, one in self.servers.items() if one.replica.lease is not None)
        return next((uid for uid in holders if uid not in self.cut_off), "")

    @property
    def followers(self) -> list[str]:
        """The other servers."""
        return [uid for uid in UIDS if uid != self.master]

    def connect(self, uid: str, *commands: str) -> Client:
        """Return a client of the server *uid*, which has sent *commands*."""
        site: Any = SimpleNamespace(server=self.servers[uid], run_until=self.run_until)
        client = Client(site)
        client.send(*(tuple(command.split()) for command in commands))
        return client

    def ask(self, command: str, uid: str = "") -> Any:
        """Return the reply to *command* from *uid*, by default the master."""
        return self.connect(uid or self.master or "A").ask(*command.split())

    def applied(self) -> list[str]:
        """Return the names of all commands in the chain."""
        updates = (
            update for link in max(self.links.values(), key=len) for update in updates_in(link)
        )
        return [one[0] for update in updates for one in commands_of(update.command)]

    def forget_links(self) -> None:
        """Leave a server that lags no other way to catch up than a snapshot."""
        for server in self.servers.values():
            replica: Any = server.replica
            replica.kept.clear()
            replica.kept_characters = 0

    def send(self, envelope: Envelope) -> None:
        """Deliver *envelope* a moment later."""
        route = envelope.sender, envelope.receiver
        is_lost = self.cut_off.intersection(route) or route in self.blocked
        if not is_lost and envelope.receiver not in self.deaf:
            self.reactor.callLater(HOP_SECONDS, self._arrive, envelope)

    def _arrive(self, envelope: Envelope) -> None:
        """Do what the receiver's messenger would."""
        server = self.servers[envelope.receiver]
        server._greeted(envelope)  # noqa: SLF001
        if not isinstance(envelope.message, Subscribers):
            server.last_heard[envelope.sender] = self.reactor.seconds()
            server.driver.receive(envelope)

    def run(self, seconds: float = SETTLE_SECONDS) -> None:
        """Let *seconds* pass."""
        end = self.reactor.callLater(seconds, lambda: None)
        self.run_until(lambda: not end.active(), seconds + 1)

    def run_until(self, condition: Callable[[], object], seconds_max: float = 60) -> None:
        """Make one call after the other until *condition* holds."""
        end = self.reactor.seconds() + seconds_max
        while not condition():
            assert self.reactor.seconds() < end, "the condition never held"
            self.reactor.call_next()

    def _start(self, uid: str, directory: Path, has_master: bool, seed: int) -> Server:
        options = ServerOptions(
            config=self._config,
            uid=uid,
            directory=directory,
            is_master=has_master,
            trace=directory / f"{uid}.trace" if self._is_traced else None,
        )
        with pytest.MonkeyPatch.context() as patch:
            clock = partial(BootTimeClock, seconds=self.reactor.seconds)
            patch.setattr("multipaxos.runtime.building.BootTimeClock", clock)
            patch.setattr(
                "multipaxos.runtime.building.SystemRandom", lambda: Random(f"{uid}{seed}")
            )
            patch.setattr("multipaxos.runtime.server.Scripts", local_scripts)
            server = build_server(options, reactor=self.reactor, on_halt=pytest.fail)

        def note(link: Link) -> None:
            self.links[uid].append(link)
            server.link_learned(link)

        server.driver.host = replace(server.driver.host, on_learned=note)
        server.driver.messenger = self
        self.reactor.callLater(0, Node.start, server)
        return server


def leave(client: Client) -> None:
    """Close the connection of *client*, as the server would notice it."""
    client.connection.readConnectionLost()


@contextmanager
def running(
    directory: Path, *, has_master: bool = True, seed: int = 0, is_traced: bool = False
) -> Iterator[Cluster]:
    """Yield a cluster whose servers run."""
    cluster = Cluster(directory, has_master=has_master, seed=seed, is_traced=is_traced)
    try:
        yield cluster
    finally:
        for server in cluster.servers.values():
            server.stop()
