"""Requests on their way to the protocol: coalesced, or each by itself at a plain server."""

from dataclasses import replace
from functools import partial
from random import Random

import pytest
from twisted.internet.task import Clock

from multipaxos.chain.links import Chosen, DurableState, Outcome, RequestID
from multipaxos.composition import SHORTCUTS, compose, strategy_names
from multipaxos.configuration.config import built_in_config
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Rules
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.loop.slices import Slices
from multipaxos.runtime.loop.timers import BootTimeClock
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.requests import SHORT_OF_MEMORY, Requests
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.system.memory import Headroom


def serving(*, is_plain: bool = False, state: DurableState | None = None) -> tuple[Requests, Clock]:
    """Return the requests of a cluster of one server, and its clock."""
    config, reactor = built_in_config(1), Clock()
    replica = compose(strategy_names(master=False, without=(SHORTCUTS,)))(
        membership=config.membership("A"),
        settings=config.settings,
        machine=find_machine("dictionary"),
        state=state,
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
    reactor.pump([config.settings.founding_grace_seconds] * 2)
    return requests, reactor


def outcomes_of(requests: Requests, reactor: Clock, *commands: str) -> list[Outcome]:
    """Return the outcomes of *commands* that different clients send in one turn."""
    told: dict[int, Outcome] = {}
    for number, command in enumerate(commands):
        keep = partial(told.__setitem__, number)
        requests.submit(RequestID(f"c{number}", 1), tuple(command.split()), keep, may_join=True)
    reactor.advance(0)
    return [told[number] for number in range(len(commands))]


@pytest.mark.parametrize("is_plain, links", [(False, (1, 1, 1)), (True, (1, 2, 3))])
def test_only_a_plain_server_gives_each_request_a_link(
    is_plain: bool, links: tuple[int, ...]
) -> None:
    """Requests of one turn share a link otherwise; each client gets its own result either way."""
    requests, reactor = serving(is_plain=is_plain)

    told = outcomes_of(requests, reactor, "INCR n", "INCR n", "INCR n")

    assert told == [Chosen(link=link, result=n) for n, link in enumerate(links, start=1)]


def test_a_server_that_is_short_of_memory_refuses_only_what_may_grow_the_state() -> None:
    """Even if other clients' reads and deletions arrive in the same turn."""
    requests, reactor = serving()
    requests.headroom = Headroom(4000, lambda _: 0)
    assert outcomes_of(requests, reactor, "SETRANGE k 2000 x") == [SHORT_OF_MEMORY]
    outcomes_of(requests, reactor, f"SET k {'x' * 1000}")

    told = outcomes_of(requests, reactor, "SET a 1", "STRLEN k", "EXPIRE k 9", "DEL k", "INCR n")

    assert [each == SHORT_OF_MEMORY for each in told] == [True, False, False, False, True]
    assert isinstance(outcomes_of(requests, reactor, "SET a 1")[0], Chosen)


def test_a_chain_of_the_second_release_gets_absolute_times_as_durations() -> None:
    """Its older servers know no other form."""
    state = serving()[0].driver.replica.durable
    assert state.snapshot.charter is not None
    rules = Rules(sessions_max=9, machine_version=2, quota_mib=1)
    snapshot = replace(state.snapshot, charter=replace(state.snapshot.charter, rules=rules))
    requests, reactor = serving(state=replace(state, snapshot=snapshot))

    outcomes_of(requests, reactor, "SET k v EXAT 9 NOW 7000")

    after = requests.driver.replica.snapshot
    assert after.value["k"] == ("v", after.time + 2_000_000)
