"""The guest reactor, which runs an embedded server on an application's event loop (the host)."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.testing import MemoryReactorClock

from multipaxos.embedding.guest_reactor import GuestReactor, HostLoop


class GuestHarness:
    """A guest reactor on a host in virtual time, with a record of the reported exceptions."""

    def __init__(self) -> None:
        self.host: Any = MemoryReactorClock()  # type: ignore[no-untyped-call]
        host = HostLoop(reactor=self.host, call_soon=self._soon, call_later=self.host.callLater)
        self.reactor = GuestReactor(host, self.host.seconds)
        self.exceptions: list[None] = []
        self.reactor.on_exception = lambda: self.exceptions.append(None)

    def _soon(self, action: Callable[[], object]) -> None:
        self.host.callLater(0, action)


class BrokenSocket:
    """A socket whose code has a bug."""

    def doRead(self) -> None:  # noqa: N802 - Twisted's name
        raise ZeroDivisionError


def test_timers_run_when_they_are_due_even_if_they_were_rescheduled() -> None:
    guest = GuestHarness()
    ran: list[tuple[str, float]] = []
    calls = {
        name: guest.reactor.callLater(
            at, lambda name=name: ran.append((name, guest.host.seconds()))
        )
        for name, at in {"late": 5, "sooner": 9, "later": 1, "never": 2, "now": 0}.items()
    }
    calls["sooner"].reset(0.5)
    calls["later"].reset(7)
    calls["never"].cancel()

    guest.host.pump([0] + [0.5] * 20)

    assert ran == [("now", 0), ("sooner", 0.5), ("late", 5), ("later", 7)]
    assert not guest.host.getDelayedCalls()


@pytest.mark.parametrize("source", ["timer", "thread", "socket"])
def test_an_exception_in_any_call_of_the_server_is_reported(source: str) -> None:
    """A standalone server halts on an unexpected exception, so an embedded server must too."""
    guest = GuestHarness()
    broken = BrokenSocket()

    if source == "timer":
        guest.reactor.callLater(1, broken.doRead)
    elif source == "thread":
        guest.reactor.callFromThread(broken.doRead)
    else:
        guest.reactor.addReader(broken)
        guest.host.getReaders()[0].doRead()
        guest.reactor.removeReader(broken)
    guest.host.advance(1)

    assert (len(guest.exceptions), guest.host.getReaders()) == (1, [])
