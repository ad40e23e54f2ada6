"""Requests on their way to the protocol: coalesced, or each by itself at a plain server."""

from dataclasses import replace
from functools import partial
from itertools import count, repeat
from threading import Thread
from typing import Any, cast

import pytest
from tests.servers.cluster import Cluster
from twisted.internet.task import Clock

from multipaxos.chain.links import Chosen, DurableState, Outcome, RequestID
from multipaxos.composition import SHORTCUTS
from multipaxos.front_end.requests.ids import client_id
from multipaxos.loop import long_work
from multipaxos.machines.keyspace.allowances import TOO_MANY_TOGETHER
from multipaxos.machines.keyspace.work import Meter
from multipaxos.machines.pipelines import NAMES, pack_conditional
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.runtime.node.admission import (
    SHORT_OF_MEMORY,
    TOO_COSTLY_FOR_OLDER,
    TOO_MANY_ABANDONED,
)
from multipaxos.runtime.node.background import LinkThread
from multipaxos.runtime.node.change_log import CHANGES_MAX, ChangeLog
from multipaxos.runtime.node.requests import ServerRequests
from multipaxos.system.memory import Headroom
from multipaxos.thresholds import WORK_UNDER_WAY


def serving(
    *,
    is_plain: bool = False,
    state: DurableState | None = None,
    machine: str = "dictionary",
    version: int | None = None,
) -> tuple[ServerRequests, Clock]:
    """Return the requests of a cluster of one server, and its clock."""
    options = {"state": machine, "without": ("upgrade", *[SHORTCUTS] * is_plain)}
    cluster = Cluster(uids="A", has_master=False, version=version, options=options)
    if state is not None:
        cluster.restart("A", state)
    vars(cluster.server.requests).update(port=cluster.server.port)
    return cluster.server.requests, cluster.reactor


def outcomes_of(requests: ServerRequests, reactor: Clock, *commands: str) -> list[Outcome]:
    """Return the outcomes of *commands* that different clients send in one turn."""
    told: dict[int, Outcome] = {}
    port = vars(requests)["port"]
    for number, command in enumerate(commands):
        keep, words = partial(told.__setitem__, number), tuple(command.split())
        if port.is_coalescing and words[0] not in NAMES:
            port.coalescer.add({keep: words})
            port.coalescer.flush_soon()
        else:
            requests.submit(RequestID(client_id("test"), 1), words, keep)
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
    requests.admission.headroom = Headroom(4000, lambda _: 0)
    assert outcomes_of(requests, reactor, "SETRANGE k 2000 x") == [SHORT_OF_MEMORY]
    outcomes_of(requests, reactor, f"SET k {'x' * 860}")

    told = outcomes_of(requests, reactor, "SET a 1", "STRLEN k", "EXPIRE k 9", "DEL a", "INCR n")

    assert [each == SHORT_OF_MEMORY for each in told] == [True, False, False, False, True]
    assert SHORT_OF_MEMORY not in outcomes_of(requests, reactor, "DEL k", "SET a 1")


def test_a_server_that_is_short_of_memory_refuses_nothing_of_a_users_machine() -> None:
    """It cannot tell which commands would make room."""
    requests, reactor = serving(machine="tests.simulation.machines:Bids")
    requests.admission.headroom = Headroom(0, lambda _: 0)

    assert isinstance(outcomes_of(requests, reactor, "BID 5 ann")[0], Chosen)
    assert requests.driver.replica.snapshot.value == (5, "ann")


def test_a_server_that_is_short_of_memory_keeps_a_reserve_for_workers() -> None:
    """As the quota does: a task can be moved, and none is added."""
    requests, reactor = serving()
    requests.admission.headroom = Headroom(40_000, lambda _: 0)
    outcomes_of(requests, reactor, "RPUSH queue a b")
    outcomes_of(requests, reactor, f"SET k {'x' * 9600}")

    lines = (f"RPUSH queue {'c' * 500}", "RPOPLPUSH queue taken", f"SETEX result 9 {'x' * 6000}")
    told = outcomes_of(requests, reactor, *lines)

    assert [each == SHORT_OF_MEMORY for each in told] == [True, False, True]


def test_jobs_may_take_half_of_the_memory_unless_the_process_uses_too_much() -> None:
    """Then they get a last eighth of the state's share, which does not move on with the state."""
    requests, reactor = serving()
    used = 0
    outcomes_of(requests, reactor, f"SET k {'x' * 12_000}")
    requests.admission.headroom = Headroom(40_000, lambda _: used)

    def added() -> int:
        results = (outcomes_of(requests, reactor, f"APPEND rq:a {'x' * 1000}") for _ in range(30))
        return sum(told != [SHORT_OF_MEMORY] for told in results)

    used = 30_000
    assert added() == 1
    used = 0
    assert added() == 6


def test_costly_requests_take_turns_and_cheap_ones_pass_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """So no link holds the results of them all. Each is answered in the end."""
    requests, reactor = serving(is_plain=True)
    outcomes_of(requests, reactor, f"SET k {'x' * (WORK_UNDER_WAY // 16)}")
    propose, offered = requests.driver.replica.propose_updates, []

    def count(some: list[tuple[RequestID, Command, int | None]]) -> None:
        offered.append([command[0] for _, command, _ in some])
        propose(some)

    monkeypatch.setattr(requests.driver.replica, "propose_updates", count)

    told = outcomes_of(requests, reactor, *["GETRANGE k 0 -1"] * 40, "INCR n")

    assert offered == [[*["GETRANGE"] * 32, "INCR"], ["GETRANGE"] * 8]
    assert all(isinstance(outcome, Chosen) for outcome in told)


def test_costly_commands_of_different_clients_are_neither_coalesced_nor_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """However much each costs: a client cannot divide a single command."""
    for name in ("running.BRIEF_WORK", "running.WORK_MAX", "pipelined.WORK_MAX"):
        monkeypatch.setattr(f"multipaxos.machines.execution.{name}", 1000)
    requests, reactor = serving()
    outcomes_of(requests, reactor, f"SET k {'x' * 300_000}")

    told = outcomes_of(requests, reactor, "APPEND k y", "INCR n", "APPEND k y", "INCR n")

    assert told == [
        Chosen(link=link, result=result)
        for link, result in [(3, 300_001), (4, 1), (5, 300_002), (6, 2)]
    ]


@pytest.mark.parametrize("fields", [1, 3])
def test_light_commands_on_long_elements_are_costly(fields: int) -> None:
    """Together they would be refused, and with them the commands of other clients."""
    requests, reactor = serving()
    value = "é" * 600_000
    outcomes_of(requests, reactor, *(f"HSET h {number} {value}" for number in range(fields)))
    outcomes_of(requests, reactor, "HSET short f v")

    told = outcomes_of(requests, reactor, *["HGET h 0"] * 15, "HGET short f")

    assert [one.result for one in told if isinstance(one, Chosen)] == [*[value] * 15, "v"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "version, outcome", [(3, TOO_COSTLY_FOR_OLDER), (4, Chosen(link=2, result=TOO_MANY_TOGETHER))]
)
def test_a_transaction_that_would_stall_the_cluster_is_refused(
    version: int, outcome: Outcome
) -> None:
    """Its commands are short, but each copies a long value. Nothing of it remains."""
    requests, reactor = serving(version=version)
    outcomes_of(requests, reactor, f"SET k {'é' * 2**20}")
    transaction = pack_conditional([], [("INCR", "n"), *[("APPEND", "k", "y")] * 1000])

    assert outcomes_of(requests, reactor, " ".join(transaction)) == [outcome]
    assert list(requests.driver.replica.snapshot.value) == ["k"]


def test_long_requests_do_not_pile_up_in_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    """Their clients have given up. Short requests and retries are still taken."""
    monkeypatch.setattr("multipaxos.runtime.node.admission.ABANDONED_CHARACTERS_MAX", 150_000)
    requests, reactor = serving()
    replica, told = requests.driver.replica, list[Outcome]()
    monkeypatch.setattr(replica, "may_propose", lambda: False)

    for client, size in zip("abcda", [100_000, 100_000, 100_000, 1, 100_000], strict=True):
        requests.submit(RequestID(client, 1), ("SET", "k", "x" * size), told.append)
        reactor.advance(0)
        requests.forget(RequestID(client, 1), told.append)

    assert told == [TOO_MANY_ABANDONED]
    assert [request_id.client for request_id in replica.queue] == ["a", "b", "d"]


def test_a_chain_of_the_second_release_gets_absolute_times_as_durations() -> None:
    """Its older servers know no other form."""
    requests, reactor = serving(version=2)

    outcomes_of(requests, reactor, "SET k v EXAT 9 NOW 7000")

    after = requests.driver.replica.snapshot
    assert after.value["k"] == ("v", after.time + 2_000_000)


@pytest.mark.parametrize("bound", ["1", "many"])
def test_only_the_servers_own_bound_is_dropped_for_the_first_release(bound: str) -> None:
    """Without a client's bound, its APPEND would succeed where it must fail."""
    state = serving()[0].driver.replica.durable
    snapshot = replace(state.snapshot, charter=None)
    requests, reactor = serving(is_plain=True, state=replace(state, snapshot=snapshot))

    told = outcomes_of(
        requests, reactor, f"APPEND k yy {bound}", f"APPEND k z {VALUE_LIMIT_DEFAULT}"
    )

    assert not isinstance(told[0], Chosen)
    assert requests.driver.replica.snapshot.value["k"] == "z"


# ---------------------------------------------------------------------------------------- long work

UNION = "SUNION" + " s" * 50


def hurried(log: ChangeLog | None = None) -> tuple[ServerRequests, Clock]:
    """Return a server that finds all costly commands slow, and holds the set of UNION."""
    stopwatch = partial(next, count(1000))
    requests, reactor = serving()
    vars(requests.admission).update(_stopwatch=stopwatch)
    outcomes_of(requests, reactor, f"SADD s {'x' * 8000}")
    driver, log = requests.driver, log or ChangeLog(0)
    driver.host = replace(driver.host, on_changes=log.take)
    driver.replica.background = LinkThread(driver, log, reactor, stopwatch)
    return requests, reactor


@pytest.fixture
def threads(monkeypatch: pytest.MonkeyPatch) -> list[Thread]:
    """Return a list that gets each thread for long work."""
    started: list[Thread] = []

    def make(**how: Any) -> Thread:
        started.append(Thread(**how))
        return started[-1]

    monkeypatch.setattr(long_work, "Thread", make)
    return started


@pytest.mark.parametrize(
    "command, result, expected",
    [
        ("SCARD s", 1, 0),
        (UNION, ("x" * 8000,), 1),
        (f"READS 2 KEYS * 51 {UNION}", (("s",), ("x" * 8000,)), 1),
        (UNION.replace("SUNION", "SUNIONSTORE t"), 1, 1),
        ("TRANSACTION" + " 3 SET k v" * 5000, (True,) * 5000, 1),
    ],
    ids=["cheap", "read", "beside KEYS", "write", "many words"],
)
def test_what_takes_long_is_done_in_a_thread(
    command: str, result: object, expected: int, threads: list[Thread]
) -> None:
    """The attempt that was abandoned leaves no trace."""
    requests, reactor = hurried()
    requests.admission.headroom = Headroom(2**40, lambda _: 0)

    told = outcomes_of(requests, reactor, command)

    assert ([cast("Chosen", one).result for one in told], len(threads)) == ([result], expected)


def test_the_thread_also_finds_the_changes_for_watchers() -> None:
    """That may take as long again. Of too many, the newest keep their numbers and positions."""
    log, taken, total = ChangeLog(0), list[Any](), CHANGES_MAX + 5
    log.wake("watcher", lambda *_: None)
    log.followers = (lambda news, _keys: taken.append(news),)

    outcomes_of(*hurried(log), "TRANSACTION" + "".join(f" 2 INCR {n}" for n in range(total)))

    assert len(taken[0].found) == log.next_number == total
    assert (log.complete_after.place, next(log.since(5)).key) == (4, "5")


@pytest.mark.parametrize("memory, is_refused", [(2**24, False), (2**10, True)])
def test_a_long_trial_guards_the_memory_too(memory: int, is_refused: bool) -> None:
    """It runs to its end in a thread, and then the next costly request has its turn."""
    requests, reactor = hurried()
    requests.admission.headroom = Headroom(memory, lambda _: 0)

    write, read = outcomes_of(requests, reactor, UNION.replace("SUNION", "SUNIONSTORE t"), UNION)

    assert (write == SHORT_OF_MEMORY, type(read)) == (is_refused, Chosen)


def test_a_trial_may_be_abandoned_while_it_finds_the_reserve() -> None:
    """That measures each named value, even if the command has not."""
    requests, reactor = hurried()
    outcomes_of(requests, reactor, f"SET k {'é' * 1000}")
    requests.admission.headroom = Headroom(2**10, lambda _: 0)

    told = outcomes_of(requests, reactor, "TRANSACTION 3 SETNX k v 3 SET new v")

    assert told == [SHORT_OF_MEMORY]


def test_a_costly_read_whose_client_leaves_gives_up_its_turn(threads: list[Thread]) -> None:
    """Its retry does not start it again."""
    requests, reactor = hurried()
    asked, told = RequestID("gone", 1), list[Outcome]()
    for _ in range(2):
        requests.submit(asked, tuple(UNION.split()), told.append)
        requests.flush()

    for _ in range(2):
        requests.forget(asked, told.append)

    assert isinstance(outcomes_of(requests, reactor, UNION)[0], Chosen)
    assert (told, len(threads)) == ([], 1)


def test_dropped_work_ends_its_thread(threads: list[Thread]) -> None:
    """Otherwise clients that come and go could pile up threads."""
    steps = long_work.in_thread(partial(any, map(Meter().spend, repeat(1000))))
    next(steps)

    steps.close()

    threads[0].join(60)
    assert not threads[0].is_alive()


def test_a_slow_link_goes_to_the_thread_if_it_has_watchers(threads: list[Thread]) -> None:
    """Even if it has ended on the loop, where it would be applied again to find its changes."""
    requests, reactor = hurried(log := ChangeLog(0))
    log.feeds.add("watcher")

    (told,) = outcomes_of(requests, reactor, "INCR n")

    assert (told.result, len(threads)) == (1, 1)


def test_a_request_that_has_waited_for_its_turn_is_judged_by_the_state_at_that_turn() -> None:
    """The state was far from its limit when it arrived, and a worker must still get the reserve."""
    requests, reactor = serving(is_plain=True)
    outcomes_of(
        requests, reactor, f"SET k {'x' * (WORK_UNDER_WAY // 4)}", f"SET rq:a {'x' * 2**19}"
    )
    told: list[Outcome] = []
    for client, line in enumerate(("GETRANGE k 0 -1", "APPEND rq:a y")):
        requests.submit(RequestID(str(client), 1), tuple(line.split()), told.append)

    requests.admission.headroom = Headroom(WORK_UNDER_WAY, lambda _: 0)
    reactor.advance(0)

    assert [type(one) for one in told] == [Chosen, Chosen]
