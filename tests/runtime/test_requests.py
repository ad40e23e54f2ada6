"""Requests on their way to the protocol: jointly, or each by itself at a plain server."""

from random import Random

import pytest
from twisted.internet.task import Clock

from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.composition import SHORTCUTS, compose, strategy_names
from multipaxos.instruments.simulation.disk import SimulatedDisk
from multipaxos.machines import find_machine
from multipaxos.runtime.change_log import ChangeLog
from multipaxos.runtime.clock import BootTimeClock
from multipaxos.runtime.config import built_in_config
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.messenger.peer_messenger import PeerMessenger
from multipaxos.runtime.requests import Requests
from multipaxos.runtime.slices import Slices


@pytest.mark.parametrize("is_plain, links", [(False, (1, 1, 1)), (True, (1, 2, 3))])
def test_only_a_plain_server_gives_each_request_a_link(
    is_plain: bool, links: tuple[int, ...]
) -> None:
    """Requests of one turn share a link otherwise; each client gets its own result either way."""
    config, reactor = built_in_config(1), Clock()
    replica = compose(strategy_names(master=False, without=(SHORTCUTS,)))(
        membership=config.membership("A"),
        settings=config.settings,
        machine=find_machine("dictionary"),
        state=None,
        rng=Random(0),
    )
    requests = Requests(replica, reactor, Slices(reactor), ChangeLog(0), is_plain=is_plain)
    requests.driver = Driver(
        replica,
        storage=SimulatedDisk().open(),
        messenger=PeerMessenger(config, "A", lambda _: None, lambda *_: None),
        clock=BootTimeClock(reactor, seconds=reactor.seconds),
        observer=None,
        on_answer=requests.answer,
        on_halt=pytest.fail,
    )
    requests.driver.start()
    told: list[Outcome] = []

    for client in ("ann", "bob", "cy"):
        requests.submit(RequestID(client, 1), ("INCR", "n"), told.append, may_join=True)
    reactor.advance(0)

    assert told == [Chosen(link=link, result=n) for n, link in enumerate(links, start=1)]
