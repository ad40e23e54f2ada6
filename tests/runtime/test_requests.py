"""Tests how a server passes client requests to Paxos: coalescing, admission and slow commands."""

from dataclasses import replace
from functools import partial
from itertools import count, repeat
from threading import Thread
from typing import Any, cast

import pytest
from harness.virtual.cluster import Cluster
from twisted.internet.task import Clock

from multipaxos.chain.links import Chosen, DurableState, Outcome, RequestID
from multipaxos.composition import NON_TEXTBOOK_GROUP
from multipaxos.front_end.requests.ids import new_client_id
from multipaxos.front_end.requests.interface import ClientKind
from multipaxos.loop import worker_thread
from multipaxos.machines.keyspace.cost import CostMeter
from multipaxos.machines.pipelines import PIPELINE_NAMES
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.change_log import CHANGES_MAX, ChangeLog
from multipaxos.runtime.node.requests.admission import (
    STATE_EXCEEDS_MEMORY,
    TOO_MANY_ABANDONED,
)
from multipaxos.runtime.node.requests.submission import ServerRequests
from multipaxos.runtime.node.slow_link_thread import SlowLinkThread
from multipaxos.system.memory import Headroom
from multipaxos.thresholds import IN_FLIGHT_COST_MAX


def start_server(
    *,
    without_shortcuts: bool = False,
    state: DurableState | None = None,
    machine: str = "dictionary",
) -> tuple[ServerRequests, Clock]:
    """Start a cluster of one server, and return its request handler and its clock."""
    disabled = ("upgrade", NON_TEXTBOOK_GROUP) if without_shortcuts else ("upgrade",)
    options = {"state": machine, "without": disabled}
    cluster = Cluster(uids="A", has_master=False, options=options)
    if state is not None:
        cluster.restart("A", state)
    vars(cluster.server.requests).update(port=cluster.server.port)
    return cluster.server.requests, cluster.reactor


def submit_all(requests: ServerRequests, reactor: Clock, *commands: str) -> list[Outcome]:
    """
    Return the outcomes of *commands*, sent by different clients in one event loop iteration.

    TRANSACTION and READS each wrap several commands, of which each is preceded by its length.
    """
    outcomes: dict[int, Outcome] = {}
    port = vars(requests)["port"]
    for number, command in enumerate(commands):
        on_outcome = partial(outcomes.__setitem__, number)
        arguments = tuple(command.split())
        if port.is_coalescing and arguments[0] not in PIPELINE_NAMES:
            port.coalescer.add({on_outcome: arguments})
            port.coalescer.flush_soon()
        else:
            requests.submit(RequestID(new_client_id("test"), 1), arguments, on_outcome)
    reactor.advance(0)
    return [outcomes[number] for number in range(len(commands))]


@pytest.mark.parametrize("without_shortcuts, links", [(False, (1, 1, 1)), (True, (1, 2, 3))])
def test_only_a_server_without_optimizations_gives_each_request_a_link(
    without_shortcuts: bool, links: tuple[int, ...]
) -> None:
    requests, reactor = start_server(without_shortcuts=without_shortcuts)

    outcomes = submit_all(requests, reactor, "INCR n", "INCR n", "INCR n")

    assert outcomes == [Chosen(link=link, result=n) for n, link in enumerate(links, start=1)]


def test_a_server_that_is_short_of_memory_refuses_only_what_may_grow_the_state() -> None:
    requests, reactor = start_server()
    requests.admission.headroom = Headroom(4000, lambda _: 0)
    assert submit_all(requests, reactor, "SETRANGE k 2000 x") == [STATE_EXCEEDS_MEMORY]
    submit_all(requests, reactor, f"SET k {'x' * 860}")

    outcomes = submit_all(requests, reactor, "SET a 1", "STRLEN k", "EXPIRE k 9", "DEL a", "INCR n")

    refused = [outcome == STATE_EXCEEDS_MEMORY for outcome in outcomes]
    assert refused == [True, False, False, False, True]
    assert STATE_EXCEEDS_MEMORY not in submit_all(requests, reactor, "DEL k", "SET a 1")


def test_a_server_that_is_short_of_memory_refuses_nothing_of_a_users_machine() -> None:
    """The server cannot know which commands of a custom state machine would free memory."""
    requests, reactor = start_server(machine="tests.simulation.machines:Bids")
    requests.admission.headroom = Headroom(0, lambda _: 0)

    assert isinstance(submit_all(requests, reactor, "BID 5 ann")[0], Chosen)
    assert requests.driver.replica.snapshot.value == (5, "ann")


def test_a_server_that_is_short_of_memory_keeps_a_reserve_for_job_queues() -> None:
    requests, reactor = start_server()
    requests.admission.headroom = Headroom(40_000, lambda _: 0)
    submit_all(requests, reactor, "RPUSH queue a b")
    submit_all(requests, reactor, f"SET k {'x' * 9600}")

    lines = (f"RPUSH queue {'c' * 500}", "RPOPLPUSH queue taken", f"SETEX result 9 {'x' * 6000}")
    outcomes = submit_all(requests, reactor, *lines)

    assert [outcome == STATE_EXCEEDS_MEMORY for outcome in outcomes] == [True, False, True]


def test_job_queues_may_use_half_of_the_memory_unless_the_process_uses_too_much() -> None:
    """If the process uses too much, the reserve is a fixed eighth of the state's size limit."""
    requests, reactor = start_server()
    used_bytes = 0
    submit_all(requests, reactor, f"SET k {'x' * 12_000}")
    requests.admission.headroom = Headroom(40_000, lambda _: used_bytes)

    def count_accepted_appends() -> int:
        results = (submit_all(requests, reactor, f"APPEND rq:a {'x' * 1000}") for _ in range(30))
        return sum(outcomes != [STATE_EXCEEDS_MEMORY] for outcomes in results)

    used_bytes = 30_000
    assert count_accepted_appends() == 1
    used_bytes = 0
    assert count_accepted_appends() == 6


def test_costly_requests_are_queued_and_cheap_ones_overtake_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise one link would hold the results of all costly requests."""
    requests, reactor = start_server(without_shortcuts=True)
    submit_all(requests, reactor, f"SET k {'x' * (IN_FLIGHT_COST_MAX // 16)}")
    propose, proposed = requests.driver.replica.propose_updates, []

    def count(batch: list[tuple[RequestID, Command, int | None]]) -> None:
        proposed.append([command[0] for _, command, _ in batch])
        propose(batch)

    monkeypatch.setattr(requests.driver.replica, "propose_updates", count)

    outcomes = submit_all(requests, reactor, *["GETRANGE k 0 -1"] * 40, "INCR n")

    assert proposed == [[*["GETRANGE"] * 32, "INCR"], ["GETRANGE"] * 8]
    assert all(isinstance(outcome, Chosen) for outcome in outcomes)


def test_costly_commands_of_different_clients_are_neither_coalesced_nor_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A client cannot split a single command, however costly it is."""
    for name in (
        "running.QUICK_COST_MAX",
        "running.REQUEST_COST_MAX",
        "pipelined.REQUEST_COST_MAX",
    ):
        monkeypatch.setattr(f"multipaxos.machines.execution.{name}", 1000)
    requests, reactor = start_server()
    submit_all(requests, reactor, f"SET k {'x' * 300_000}")

    outcomes = submit_all(requests, reactor, "APPEND k y", "INCR n", "APPEND k y", "INCR n")

    assert outcomes == [
        Chosen(link=link, result=result)
        for link, result in [(3, 300_001), (4, 1), (5, 300_002), (6, 2)]
    ]


@pytest.mark.parametrize("fields", [1, 3])
def test_cheap_commands_on_large_elements_are_costly(fields: int) -> None:
    """If coalesced, these commands would be refused along with those of other clients."""
    requests, reactor = start_server()
    value = "é" * 600_000
    submit_all(requests, reactor, *(f"HSET h {number} {value}" for number in range(fields)))
    submit_all(requests, reactor, "HSET short f v")

    outcomes = submit_all(requests, reactor, *["HGET h 0"] * 15, "HGET short f")

    results = [outcome.result for outcome in outcomes if isinstance(outcome, Chosen)]
    assert results == [*[value] * 15, "v"]


def test_large_abandoned_requests_do_not_pile_up_in_an_outage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A request is abandoned when its client stops waiting. Retries are still accepted."""
    monkeypatch.setattr(
        "multipaxos.runtime.node.requests.admission.ABANDONED_CHARACTERS_MAX", 150_000
    )
    requests, reactor = start_server()
    replica = requests.driver.replica
    outcomes = list[Outcome]()
    monkeypatch.setattr(replica, "may_propose", lambda: False)

    for client, size in zip("abcda", [100_000, 100_000, 100_000, 1, 100_000], strict=True):
        requests.submit(RequestID(client, 1), ("SET", "k", "x" * size), outcomes.append)
        reactor.advance(0)
        requests.remove_callback(RequestID(client, 1), outcomes.append)

    assert outcomes == [TOO_MANY_ABANDONED]
    assert [request_id.client for request_id in replica.queue] == ["a", "b", "d"]


# ------------------------------------------------------------------------------------ slow commands

COSTLY_UNION = "SUNION" + " s" * 50


def start_slow_server(log: ChangeLog | None = None) -> tuple[ServerRequests, Clock]:
    """Start a server on which all costly commands are slow, and add the set for COSTLY_UNION."""
    stopwatch = partial(next, count(1000))
    requests, reactor = start_server()
    vars(requests.admission).update(_stopwatch=stopwatch)
    submit_all(requests, reactor, f"SADD s {'x' * 8000}")
    driver = requests.driver  # Performs the replica's I/O.
    log = log or ChangeLog(0)  # The recent key changes, for clients that watch keys.
    driver.host = replace(driver.host, on_changes=log.record)
    driver.replica.background = SlowLinkThread(driver, log, reactor, stopwatch)
    return requests, reactor


@pytest.fixture
def threads(monkeypatch: pytest.MonkeyPatch) -> list[Thread]:
    """Return a list that collects the worker threads as they are created."""
    started: list[Thread] = []

    def make(**options: Any) -> Thread:
        started.append(Thread(**options))
        return started[-1]

    monkeypatch.setattr(worker_thread, "Thread", make)
    return started


@pytest.mark.parametrize(
    "command, result, expected",
    [
        ("SCARD s", 1, 0),
        (COSTLY_UNION, ("x" * 8000,), 1),
        (f"READS 2 KEYS * 51 {COSTLY_UNION}", (("s",), ("x" * 8000,)), 1),
        (COSTLY_UNION.replace("SUNION", "SUNIONSTORE t"), 1, 1),
        ("TRANSACTION" + " 3 SET k v" * 5000, (True,) * 5000, 1),
    ],
    ids=["cheap", "read", "beside KEYS", "write", "many words"],
)
def test_a_slow_command_runs_in_a_thread(
    command: str, result: object, expected: int, threads: list[Thread]
) -> None:
    requests, reactor = start_slow_server()
    requests.admission.headroom = Headroom(2**40, lambda _: 0)

    outcomes = submit_all(requests, reactor, command)

    assert [cast("Chosen", outcome).result for outcome in outcomes] == [result]
    assert len(threads) == expected


def test_the_worker_thread_also_computes_the_changes_for_watchers() -> None:
    """Computing the changes may take as long as applying the link."""
    log = ChangeLog(0)
    events = list[Any]()
    total = CHANGES_MAX + 5
    log.set_wake_callback("watcher", lambda *_: None)
    log.key_listeners = (lambda event, _keys: events.append(event),)

    submit_all(
        *start_slow_server(log), "TRANSACTION" + "".join(f" 2 INCR {n}" for n in range(total))
    )

    assert len(events[0].precomputed_changes) == log.next_number == total
    assert (log.complete_after.offset, next(log.changes_since(5)).key) == (4, "5")


@pytest.mark.parametrize("memory, is_refused", [(2**24, False), (2**10, True)])
def test_a_slow_dry_run_enforces_the_memory_limit_too(memory: int, is_refused: bool) -> None:
    requests, reactor = start_slow_server()
    requests.admission.headroom = Headroom(memory, lambda _: 0)

    write, read = submit_all(
        requests, reactor, COSTLY_UNION.replace("SUNION", "SUNIONSTORE t"), COSTLY_UNION
    )

    assert (write == STATE_EXCEEDS_MEMORY, type(read)) == (is_refused, Chosen)


def test_a_dry_run_may_be_abandoned_while_it_computes_the_quota_reserve() -> None:
    """Computing the reserve measures the value of each key, even if the command does not."""
    requests, reactor = start_slow_server()
    submit_all(requests, reactor, f"SET k {'é' * 1000}")
    requests.admission.headroom = Headroom(2**10, lambda _: 0)

    outcomes = submit_all(requests, reactor, "TRANSACTION 3 SETNX k v 3 SET new v")

    assert outcomes == [STATE_EXCEEDS_MEMORY]


def test_a_costly_read_whose_client_leaves_frees_its_admission_slot(threads: list[Thread]) -> None:
    requests, reactor = start_slow_server()
    request_id = RequestID("gone", 1)
    outcomes = list[Outcome]()
    for _ in range(2):
        requests.submit(request_id, tuple(COSTLY_UNION.split()), outcomes.append)
        requests.flush()

    for _ in range(2):
        requests.remove_callback(request_id, outcomes.append)

    assert isinstance(submit_all(requests, reactor, COSTLY_UNION)[0], Chosen)
    assert (outcomes, len(threads)) == ([], 1)


def test_cancelled_work_ends_its_thread(threads: list[Thread]) -> None:
    """Otherwise clients that come and go could pile up threads."""
    steps = worker_thread.in_thread(partial(any, map(CostMeter().add_cost, repeat(1000))))
    next(steps)

    steps.close()

    threads[0].join(60)
    assert not threads[0].is_alive()


def test_a_slow_link_goes_to_the_worker_thread_if_it_has_watchers(threads: list[Thread]) -> None:
    """Otherwise the event loop would apply the link a second time to compute its changes."""
    log = ChangeLog(0)
    requests, reactor = start_slow_server(log)
    log.open_watches.add("watcher")

    (outcome,) = submit_all(requests, reactor, "INCR n")

    assert (outcome.result, len(threads)) == (1, 1)


def test_a_queued_request_is_checked_against_the_state_at_its_admission() -> None:
    """The state nears its limit while the request waits, and the request must get the reserve."""
    requests, reactor = start_server(without_shortcuts=True)
    submit_all(
        requests, reactor, f"SET k {'x' * (IN_FLIGHT_COST_MAX // 4)}", f"SET rq:a {'x' * 2**19}"
    )
    outcomes: list[Outcome] = []
    for client, line in enumerate(("GETRANGE k 0 -1", "APPEND rq:a y")):
        requests.submit(RequestID(str(client), 1), tuple(line.split()), outcomes.append)

    requests.admission.headroom = Headroom(IN_FLIGHT_COST_MAX, lambda _: 0)
    reactor.advance(0)

    assert [type(outcome) for outcome in outcomes] == [Chosen, Chosen]


@pytest.mark.parametrize("kind", ClientKind)
def test_only_a_stores_lone_request_is_proposed_at_once(kind: ClientKind) -> None:
    requests, reactor = start_server()
    outcomes: list[Outcome] = []

    requests.submit(RequestID("ann", 1), ("SET", "k", "v"), outcomes.append, client_kind=kind)

    assert bool(outcomes) == (kind is ClientKind.STORE)
    reactor.advance(0)
    assert len(outcomes) == 1


def test_a_stores_request_joins_the_batch_if_another_request_waits() -> None:
    requests, reactor = start_server()
    outcomes: list[Outcome] = []

    for client, kind in (("ann", ClientKind.REDIS_CLIENT), ("bob", ClientKind.STORE)):
        requests.submit(RequestID(client, 1), ("SET", "k", "v"), outcomes.append, client_kind=kind)

    assert not outcomes
    reactor.advance(0)
    assert len(outcomes) == 2


def test_a_stores_request_waits_for_others_if_the_previous_request_had_company() -> None:
    requests, reactor = start_server()
    outcomes: list[Outcome] = []
    submit = partial(requests.submit, command=("SET", "k", "v"), on_outcome=outcomes.append)
    submit(RequestID("ann", 1))
    submit(RequestID("bob", 1))
    reactor.advance(0)
    outcomes.clear()

    submit(RequestID("ann", 2), client_kind=ClientKind.STORE)

    assert not outcomes
    reactor.advance(0)
    assert len(outcomes) == 1
