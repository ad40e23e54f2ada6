"""Calls that are made at a time share requests, and each has an outcome of its own."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Any, TypeVar

import pytest
from tests.client.cluster import DROP, HANG, LOSE, A, B, C, SocketCluster

from multipaxos import Value, connect, connect_async
from multipaxos.client import (
    Chosen,
    ClientError,
    ClosedError,
    NotReachableError,
    Outcome,
    Refused,
    Unknown,
)
from multipaxos.client.asynchronous import Streams
from multipaxos.client.servers import Endpoint
from multipaxos.instruments.invariants.linearizability import (
    Operation,
    Status,
    check_linearizable,
)
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Failure

T = TypeVar("T")
Asked = Sequence[str | bytes]

ADDRESSES = "a:1,b:2,c:3"
WAYS = pytest.mark.parametrize("way", ["tasks", "threads"])
COUNTS = [("INCR", "n")] * 100
NO_INTEGER = Failure("ERR value is not an integer or out of range")


class InThreads:
    """A blocking value whose methods tasks can await: each call is made by a thread of its own."""

    def __init__(self, value: Value) -> None:
        self.value = value

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return partial(asyncio.to_thread, getattr(self.value, name))


def run(
    main: Callable[[SocketCluster, Any], Coroutine[Any, Any, T]],
    way: str = "tasks",
    **options: Any,
) -> T:
    """Run *main* with a dictionary on three servers, whose callers are *tasks* or *threads*."""
    cluster = SocketCluster(A, B, C, machine=Dictionary())

    async def open_streams(server: Endpoint) -> Streams:
        return await asyncio.open_connection(sock=cluster.connect(server))

    async def connect_and_run() -> T:
        if way == "threads":
            asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(128))
            with connect(ADDRESSES, open_socket=cluster.connect, **options) as value:
                return await main(cluster, InThreads(value))
        async with connect_async(ADDRESSES, open_streams=open_streams, **options) as value:
            return await main(cluster, value)

    try:
        return asyncio.run(connect_and_run())
    finally:
        cluster.end()


async def all_of(value: Any, commands: Sequence[Asked]) -> list[Any]:
    """Ask for *commands* at one time, and return their outcomes or errors, in order."""
    calls = (value.execute(*command) for command in commands)
    return await asyncio.gather(*calls, return_exceptions=True)


def together(*commands: Asked, **options: Any) -> tuple[SocketCluster, list[Any]]:
    """Return the outcomes of *commands* that were asked for at one time, and the cluster."""

    async def main(cluster: SocketCluster, value: Any) -> tuple[SocketCluster, list[Any]]:
        return cluster, await all_of(value, commands)

    return run(main, **options)


def results(outcomes: Sequence[Outcome]) -> list[Any]:
    """Return the results of *outcomes*, all of which have one."""
    assert all(isinstance(outcome, Chosen) for outcome in outcomes), outcomes
    return [outcome.result for outcome in outcomes if isinstance(outcome, Chosen)]


def test_concurrent_calls_are_coalesced_into_few_requests() -> None:
    """Two go at once, and the others together; each is done, and has its own result."""
    cluster, outcomes = together(*COUNTS)

    assert sorted(results(outcomes)) == list(range(1, 101))
    assert len(cluster.servers[A].proposals()) == 3


@WAYS
def test_calls_of_a_lost_request_are_applied_once(way: str) -> None:
    """Its server did them all and died with the answer; another one knows the answer of each."""

    async def main(cluster: SocketCluster, value: Any) -> tuple[list[Any], str | None]:
        await value.get("n")
        cluster.servers[A].plans.extend([LOSE, DROP, LOSE])
        return results(await all_of(value, COUNTS)), await value.get("n")

    counted, sum_of_all = run(main, way)

    assert sorted(counted) == list(range(1, 101))
    assert sum_of_all == "100"


def test_a_watch_sees_each_coalesced_change() -> None:
    """Coalescing is invisible to watchers."""

    async def main(_: SocketCluster, value: Any) -> list[Any]:
        async with value.watch("n") as changes:
            await all_of(value, COUNTS)
            return [(await anext(changes)).value for _ in COUNTS]

    assert run(main) == [str(number) for number in range(1, 101)]


@WAYS
def test_results_are_remembered_one_by_one(way: str) -> None:
    """If a lost request has some long results, the other callers still get theirs."""

    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        cluster.name_members(A, B, C)
        await value.set("text", "x")
        mixed = [("INCRBY", "text", "1")] * 50 + [("INCRBY", "n", "1")] * 50
        cluster.servers[A].plans.extend([LOSE] * 3)
        return results(await all_of(value, mixed))

    found = run(main, way)

    assert found[:50] == [NO_INTEGER] * 50
    assert sorted(found[50:]) == list(range(1, 51))


@WAYS
def test_an_invalid_command_does_not_affect_the_others(way: str) -> None:
    """It is refused, with the reason that it would have had alone."""
    wrong = [("SET", "k"), ("SET", "k", "v", "SOON"), ("SET", "k" * 5000, "v"), ("SET", "\ud800")]
    right = [("SET", f"k{number}", "v") for number in range(10)]

    _, outcomes = together(*right, *wrong, ("SING",), (), *right, way=way)

    assert results(outcomes[:10] + outcomes[16:]) == [True] * 20
    assert outcomes[10:16] == [
        Refused(reason="ERR wrong number of arguments for 'set' command"),
        Refused(reason="ERR syntax error"),
        Refused(reason="ERR a key has at most 4096 characters"),
        Refused(reason="the value has lone surrogates, which no UTF-8 text can hold"),
        Refused(reason="ERR unknown command 'SING'"),
        Refused(reason="ERR there is no command"),
    ]


@WAYS
def test_a_type_error_reaches_only_its_caller(way: str) -> None:
    """The others are sent without it."""
    nothing: Any = None

    _, outcomes = together(*COUNTS[:5], ("INCR", nothing), *COUNTS[:5], way=way)

    assert isinstance(outcomes.pop(5), TypeError)
    assert sorted(results(outcomes)) == list(range(1, 11))


@WAYS
def test_texts_of_all_kinds_arrive_as_they_were_sent(way: str) -> None:
    """Also bytes that are no UTF-8, which come back as bytes to whoever sent bytes."""
    texts: list[str | bytes] = [
        "",
        "é",
        "\0\r\n",
        '"\\',
        "\U0010ffff",
        "\udcff",
        b"\xff\xc3",
        "é".encode(),
        "a b",
    ]
    sets: list[Asked] = [("SET", f"k{place}", text) for place, text in enumerate(texts)]
    gets: list[Asked] = [
        ("GET", f"k{place}") if isinstance(text, str) else ("GET", f"k{place}".encode())
        for place, text in enumerate(texts)
    ]

    async def main(_: SocketCluster, value: Any) -> list[Any]:
        assert results(await all_of(value, sets)) == [True] * len(texts)
        return results(await all_of(value, gets))

    assert run(main, way) == texts


@WAYS
def test_large_values_are_read_by_their_own_callers(way: str) -> None:
    """One reply carries only so much: the rest is asked for one by one."""

    async def main(cluster: SocketCluster, value: Any) -> tuple[list[int], int]:
        await all_of(value, [("SET", f"k{number}", "v" * 50_000) for number in range(12)])
        texts = results(await all_of(value, [("GET", f"k{number}") for number in range(12)]))
        together = [words for words in cluster.servers[A].proposals() if words[3] == "MULTIPAXOS"]
        return [*map(len, texts)], len(together)

    assert run(main, way)[0] == [50_000] * 12


@WAYS
def test_an_older_server_gets_the_commands_separately(way: str) -> None:
    """It refuses a coalesced request without running any of it."""

    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        for server in cluster.servers.values():
            server.is_old = True
        return results(await all_of(value, COUNTS[:20]))

    assert sorted(run(main, way)) == list(range(1, 21))


@pytest.mark.parametrize(
    "command",
    [("KEYS", "*"), ("GETDEL", "k"), ("SET", "k", "v", "GET"), ("SET", "k", "v" * 20_000)],
)
def test_slow_commands_and_those_with_long_results_are_not_coalesced(command: Asked) -> None:
    """A retry then gets the long result, and no caller waits for a slow search."""
    cluster, outcomes = together(*[command] * 10)

    assert len(results(outcomes)) == 10
    assert len(cluster.servers[A].proposals()) == 10


def test_transactions_are_not_coalesced() -> None:
    """Their commands form one step, without those of other callers."""

    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        calls = (value.transaction({}, ("INCR", "n"), ("INCR", "n")) for _ in range(10))
        found = await asyncio.gather(*calls)
        assert len(cluster.servers[A].proposals()) == 10
        return sorted(found)

    assert run(main) == [[2 * number + 1, 2 * number + 2] for number in range(10)]


async def _asked(cluster: SocketCluster, count: int) -> None:
    """Wait until so many requests came: the servers' threads tell nobody."""
    while sum(len(server.proposals()) for server in cluster.servers.values()) < count:  # noqa: ASYNC110
        await asyncio.sleep(0)


@WAYS
def test_a_slow_request_does_not_block_later_ones(way: str) -> None:
    """Those that came later go all the same, and are answered first."""

    async def main(cluster: SocketCluster, value: Any) -> tuple[list[Any], list[Any]]:
        cluster.servers[A].plans.extend([HANG] * 2)
        slow = [asyncio.create_task(value.set(f"slow{number}", "v")) for number in range(2)]
        await _asked(cluster, 2)
        quick = results(await all_of(value, [("SET", "quick", "v")] * 10))
        assert not any(task.done() for task in slow)
        cluster.kill(A)
        return quick, await asyncio.gather(*slow)

    assert run(main, way, timeout_seconds=60) == ([True] * 10, [True] * 2)


def test_cancelling_a_call_does_not_affect_the_others() -> None:
    """One that waits is never sent; one that is under way with others leaves them alone."""

    async def main(cluster: SocketCluster, value: Any) -> tuple[Any, Any]:
        tasks = [asyncio.create_task(value.increment("n")) for _ in range(20)]
        await asyncio.sleep(0)
        tasks[10].cancel()
        assert sorted(await asyncio.gather(*tasks[:10], *tasks[11:])) == list(range(1, 20))

        cluster.servers[A].plans.extend([HANG] * 3)
        tasks = [asyncio.create_task(value.increment("m")) for _ in range(20)]
        await _asked(cluster, 6)
        tasks[10].cancel()
        cluster.kill(A)
        assert len(await asyncio.gather(*tasks[:10], *tasks[11:])) == 19
        return await value.get("n"), await value.get("m")

    assert run(main, timeout_seconds=60) == ("19", "20")


def test_callers_finish_when_the_coalescing_tasks_are_cancelled() -> None:
    """A program may cancel all tasks as it exits."""

    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        cluster.servers[A].plans.extend([HANG] * 20)
        callers = [asyncio.create_task(value.execute("INCR", "n")) for _ in range(20)]
        await _asked(cluster, 2)
        for task in asyncio.all_tasks() - {asyncio.current_task(), *callers}:
            task.cancel()
        await value.close()
        return await asyncio.gather(*callers, return_exceptions=True)

    assert all(isinstance(each, Unknown | ClosedError) for each in run(main, timeout_seconds=600))


def test_each_call_keeps_its_own_timeout() -> None:
    """A call with a short timeout does not wait for one with a long timeout."""

    async def main(cluster: SocketCluster, value: Any) -> None:
        for server in cluster.servers.values():
            server.plans.extend([HANG] * 100)
        patient = [asyncio.create_task(value.increment("n")) for _ in range(5)]
        await asyncio.sleep(0)
        value.timeout_seconds = 0.2
        outcomes = await all_of(value, COUNTS[:5])
        assert not any(isinstance(outcome, Chosen) for outcome in outcomes)
        assert not any(task.done() for task in patient)
        await value.close()
        await asyncio.gather(*patient, return_exceptions=True)

    run(main, timeout_seconds=600)


@pytest.mark.slow
@WAYS
def test_each_coalesced_caller_gets_its_own_error(way: str) -> None:
    """If nobody can be reached, certainly nothing was done, and each caller knows that."""

    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        for endpoint in cluster.servers:
            cluster.kill(endpoint)
        # The timeout is short only from now on, because the first greeting had to succeed.
        (value.value if way == "threads" else value).timeout_seconds = 0.2
        with pytest.raises(ClientError):
            await value.get("n")
        return await all_of(value, COUNTS[:20])

    errors = run(main, way, timeout_seconds=60)

    assert all(isinstance(error, NotReachableError) for error in errors)
    assert len({id(error) for error in errors}) == 20


@WAYS
def test_closing_the_value_ends_all_calls(way: str) -> None:
    """A call that was sent is unknown; the others raise."""

    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        cluster.servers[A].plans.extend([HANG] * 20)
        task = asyncio.create_task(all_of(value, COUNTS[:20]))
        await _asked(cluster, 2)
        await value.close()
        return await task

    assert all(
        isinstance(each, Unknown | ClosedError) for each in run(main, way, timeout_seconds=600)
    )


@pytest.mark.slow
@WAYS
@pytest.mark.parametrize("seed", range(3))
def test_coalesced_calls_are_linearizable(seed: int, way: str) -> None:
    """Whatever is lost, each call takes effect once, between its start and its end."""
    rng = Random(seed)
    history: list[Operation] = []
    clock = iter(range(1_000_000))

    async def call_often(value: Any, who: int) -> None:
        for number in range(12):
            key, text = f"k{rng.randrange(3)}", f"{who}-{number}"
            command = rng.choice(
                [("SET", key, text), ("GET", key), ("APPEND", key, "."), ("SET", key, text, "NX")]
            )
            called_at = next(clock)
            outcome = await value.execute(*command)
            is_chosen = isinstance(outcome, Chosen)
            history.append(
                Operation(
                    name=f"{who}/{number}",
                    command=command,
                    status=Status.OK if is_chosen else Status.UNKNOWN,
                    result=outcome.result if isinstance(outcome, Chosen) else None,
                    called_at=called_at,
                    returned_at=next(clock) if is_chosen else float("inf"),
                )
            )

    async def main(cluster: SocketCluster, value: Any) -> None:
        for server in cluster.servers.values():
            server.plans.extend(rng.choices([LOSE, DROP, b""], [1, 1, 3], k=60))
        await asyncio.gather(*(call_often(value, who) for who in range(16)))

    run(main, way, timeout_seconds=60)

    assert len(history) == 16 * 12
    check_linearizable(history, Dictionary())
