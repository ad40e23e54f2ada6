"""Tests coalescing: the client batches concurrent calls, and each call gets its own outcome."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Any, TypeVar

import pytest
from tests.client.fake_cluster import DROP_REQUEST, HANG, LOSE_REPLY, A, B, C, SocketCluster

from multipaxos import Store, connect, connect_async
from multipaxos.client import (
    Chosen,
    ClientError,
    ClosedError,
    NotReachableError,
    Outcome,
    Refused,
    Unknown,
)
from multipaxos.client.servers import Endpoint
from multipaxos.client.transport.asyncio_backend import Streams
from multipaxos.instruments.invariants.linearizability import (
    Operation,
    Status,
    check_linearizable,
)
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.state_machine import Failure

T = TypeVar("T")
CommandArguments = Sequence[str | bytes]

ADDRESSES = "a:1,b:2,c:3"
TASKS_AND_THREADS = pytest.mark.parametrize("concurrency", ["tasks", "threads"])
INCREMENTS = [("INCR", "n")] * 100
NOT_INTEGER_ERROR = Failure("ERR value is not an integer or out of range")


class ThreadedStore:
    """A blocking value whose methods tasks can await: each call is made by a thread of its own."""

    def __init__(self, value: Store) -> None:
        self.value = value

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return partial(asyncio.to_thread, getattr(self.value, name))


def run_with_cluster(
    main: Callable[[SocketCluster, Any], Coroutine[Any, Any, T]],
    concurrency: str = "tasks",
    **options: Any,
) -> T:
    """Run *main* with three fake servers and a client; *concurrency* is "tasks" or "threads"."""
    cluster = SocketCluster(A, B, C, machine=Dictionary())

    async def open_streams(server: Endpoint) -> Streams:
        return await asyncio.open_connection(sock=cluster.connect(server))

    async def connect_and_run() -> T:
        if concurrency == "threads":
            asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(128))
            with connect(ADDRESSES, open_socket=cluster.connect, **options) as value:
                return await main(cluster, ThreadedStore(value))
        async with connect_async(ADDRESSES, open_streams=open_streams, **options) as value:
            return await main(cluster, value)

    try:
        return asyncio.run(connect_and_run())
    finally:
        cluster.close()


async def execute_concurrently(value: Any, commands: Sequence[CommandArguments]) -> list[Any]:
    """Execute *commands* concurrently, and return their outcomes or errors in order."""
    calls = (value.execute(*command) for command in commands)
    return await asyncio.gather(*calls, return_exceptions=True)


def run_concurrent_commands(
    *commands: CommandArguments, **options: Any
) -> tuple[SocketCluster, list[Any]]:
    """Execute *commands* concurrently on a new cluster; return the cluster and the outcomes."""

    async def main(cluster: SocketCluster, value: Any) -> tuple[SocketCluster, list[Any]]:
        return cluster, await execute_concurrently(value, commands)

    return run_with_cluster(main, **options)


def results(outcomes: Sequence[Outcome]) -> list[Any]:
    """Assert that all *outcomes* are ``Chosen``, and return their results."""
    assert all(isinstance(outcome, Chosen) for outcome in outcomes), outcomes
    return [outcome.result for outcome in outcomes if isinstance(outcome, Chosen)]


def test_concurrent_calls_are_coalesced_into_few_requests() -> None:
    """The first two calls are sent immediately, and the rest share the third request."""
    cluster, outcomes = run_concurrent_commands(*INCREMENTS)

    assert sorted(results(outcomes)) == list(range(1, 101))
    assert len(cluster.servers[A].received_proposals()) == 3


@TASKS_AND_THREADS
def test_calls_of_a_lost_request_are_applied_once(concurrency: str) -> None:
    async def main(cluster: SocketCluster, value: Any) -> tuple[list[Any], str | None]:
        await value.get("n")
        cluster.servers[A].scripted_replies.extend([LOSE_REPLY, DROP_REQUEST, LOSE_REPLY])
        return results(await execute_concurrently(value, INCREMENTS)), await value.get("n")

    counted, total = run_with_cluster(main, concurrency)

    assert sorted(counted) == list(range(1, 101))
    assert total == "100"


def test_a_watch_sees_each_coalesced_change() -> None:
    async def main(_: SocketCluster, value: Any) -> list[Any]:
        async with value.watch("n") as changes:
            await execute_concurrently(value, INCREMENTS)
            return [(await anext(changes)).value for _ in INCREMENTS]

    assert run_with_cluster(main) == [str(number) for number in range(1, 101)]


@TASKS_AND_THREADS
def test_each_caller_gets_its_result_after_a_lost_batch_reply(concurrency: str) -> None:
    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        cluster.set_members(A, B, C)
        await value.set("text", "x")
        mixed = [("INCRBY", "text", "1")] * 50 + [("INCRBY", "n", "1")] * 50
        cluster.servers[A].scripted_replies.extend([LOSE_REPLY] * 3)
        return results(await execute_concurrently(value, mixed))

    replies = run_with_cluster(main, concurrency)

    assert replies[:50] == [NOT_INTEGER_ERROR] * 50
    assert sorted(replies[50:]) == list(range(1, 51))


@TASKS_AND_THREADS
def test_an_invalid_command_does_not_affect_the_others(concurrency: str) -> None:
    wrong = [("SET", "k"), ("SET", "k", "v", "SOON"), ("SET", "k" * 5000, "v"), ("SET", "\ud800")]
    right = [("SET", f"k{number}", "v") for number in range(10)]

    _, outcomes = run_concurrent_commands(
        *right, *wrong, ("SING",), (), *right, concurrency=concurrency
    )

    assert results(outcomes[:10] + outcomes[16:]) == [True] * 20
    assert outcomes[10:16] == [
        Refused(reason="ERR wrong number of arguments for 'set' command"),
        Refused(reason="ERR syntax error"),
        Refused(reason="ERR a key has at most 4096 characters"),
        Refused(reason="the value has lone surrogates, which no UTF-8 text can hold"),
        Refused(reason="ERR unknown command 'SING'"),
        Refused(reason="ERR there is no command"),
    ]


@TASKS_AND_THREADS
def test_a_type_error_reaches_only_its_caller(concurrency: str) -> None:
    nothing: Any = None

    _, outcomes = run_concurrent_commands(
        *INCREMENTS[:5], ("INCR", nothing), *INCREMENTS[:5], concurrency=concurrency
    )

    assert isinstance(outcomes.pop(5), TypeError)
    assert sorted(results(outcomes)) == list(range(1, 11))


@TASKS_AND_THREADS
def test_strings_and_bytes_round_trip(concurrency: str) -> None:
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
    sets: list[CommandArguments] = [("SET", f"k{index}", text) for index, text in enumerate(texts)]
    gets: list[CommandArguments] = [
        ("GET", f"k{index}") if isinstance(text, str) else ("GET", f"k{index}".encode())
        for index, text in enumerate(texts)
    ]

    async def main(_: SocketCluster, value: Any) -> list[Any]:
        assert results(await execute_concurrently(value, sets)) == [True] * len(texts)
        return results(await execute_concurrently(value, gets))

    assert run_with_cluster(main, concurrency) == texts


@TASKS_AND_THREADS
def test_values_too_large_for_one_batch_reply_still_reach_their_callers(concurrency: str) -> None:
    async def main(cluster: SocketCluster, value: Any) -> tuple[list[int], int]:
        await execute_concurrently(
            value, [("SET", f"k{number}", "v" * 50_000) for number in range(12)]
        )
        texts = results(
            await execute_concurrently(value, [("GET", f"k{number}") for number in range(12)])
        )
        # A proposal's command starts at index 3. A batch is sent as a MULTIPAXOS subcommand.
        batches = [
            proposal
            for proposal in cluster.servers[A].received_proposals()
            if proposal[3] == "MULTIPAXOS"
        ]
        return [*map(len, texts)], len(batches)

    assert run_with_cluster(main, concurrency)[0] == [50_000] * 12


@TASKS_AND_THREADS
def test_an_older_server_gets_the_commands_separately(concurrency: str) -> None:
    """An older server refuses a batch without running any of its commands."""

    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        for server in cluster.servers.values():
            server.is_old_release = True
        return results(await execute_concurrently(value, INCREMENTS[:20]))

    assert sorted(run_with_cluster(main, concurrency)) == list(range(1, 21))


@pytest.mark.parametrize(
    "command",
    [("KEYS", "*"), ("GETDEL", "k"), ("SET", "k", "v", "GET"), ("SET", "k", "v" * 20_000)],
)
def test_slow_commands_and_those_with_long_results_are_not_coalesced(
    command: CommandArguments,
) -> None:
    """A retry must be able to get the long result, and no caller should wait for a slow scan."""
    cluster, outcomes = run_concurrent_commands(*[command] * 10)

    assert len(results(outcomes)) == 10
    assert len(cluster.servers[A].received_proposals()) == 10


def test_transactions_are_not_coalesced() -> None:
    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        calls = (value.transaction({}, ("INCR", "n"), ("INCR", "n")) for _ in range(10))
        replies = await asyncio.gather(*calls)
        assert len(cluster.servers[A].received_proposals()) == 10
        return sorted(replies)

    assert run_with_cluster(main) == [[2 * number + 1, 2 * number + 2] for number in range(10)]


async def _wait_for_proposals(cluster: SocketCluster, count: int) -> None:
    """Poll until the servers have received *count* proposals: their threads signal no event."""
    while sum(len(server.received_proposals()) for server in cluster.servers.values()) < count:  # noqa: ASYNC110
        await asyncio.sleep(0)


@TASKS_AND_THREADS
def test_a_slow_request_does_not_block_later_ones(concurrency: str) -> None:
    async def main(cluster: SocketCluster, value: Any) -> tuple[list[Any], list[Any]]:
        cluster.servers[A].scripted_replies.extend([HANG] * 2)
        slow = [asyncio.create_task(value.set(f"slow{number}", "v")) for number in range(2)]
        await _wait_for_proposals(cluster, 2)
        quick = results(await execute_concurrently(value, [("SET", "quick", "v")] * 10))
        assert not any(task.done() for task in slow)
        cluster.kill(A)
        return quick, await asyncio.gather(*slow)

    assert run_with_cluster(main, concurrency, timeout_seconds=60) == ([True] * 10, [True] * 2)


def test_cancelling_a_call_does_not_affect_the_others() -> None:
    """A cancelled call is never sent if it is still queued, but is applied if it is in flight."""

    async def main(cluster: SocketCluster, value: Any) -> tuple[Any, Any]:
        tasks = [asyncio.create_task(value.increment("n")) for _ in range(20)]
        await asyncio.sleep(0)
        tasks[10].cancel()
        assert sorted(await asyncio.gather(*tasks[:10], *tasks[11:])) == list(range(1, 20))

        cluster.servers[A].scripted_replies.extend([HANG] * 3)
        tasks = [asyncio.create_task(value.increment("m")) for _ in range(20)]
        await _wait_for_proposals(cluster, 6)
        tasks[10].cancel()
        cluster.kill(A)
        assert len(await asyncio.gather(*tasks[:10], *tasks[11:])) == 19
        return await value.get("n"), await value.get("m")

    assert run_with_cluster(main, timeout_seconds=60) == ("19", "20")


def test_callers_finish_when_the_coalescing_tasks_are_cancelled() -> None:
    """A program may cancel all tasks as it exits."""

    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        cluster.servers[A].scripted_replies.extend([HANG] * 20)
        callers = [asyncio.create_task(value.execute("INCR", "n")) for _ in range(20)]
        await _wait_for_proposals(cluster, 2)
        for task in asyncio.all_tasks() - {asyncio.current_task(), *callers}:
            task.cancel()
        await value.close()
        return await asyncio.gather(*callers, return_exceptions=True)

    assert all(
        isinstance(outcome, Unknown | ClosedError)
        for outcome in run_with_cluster(main, timeout_seconds=600)
    )


def test_each_call_keeps_its_own_timeout() -> None:
    async def main(cluster: SocketCluster, value: Any) -> None:
        for server in cluster.servers.values():
            server.scripted_replies.extend([HANG] * 100)
        long_calls = [asyncio.create_task(value.increment("n")) for _ in range(5)]
        await asyncio.sleep(0)
        value.timeout_seconds = 0.2
        outcomes = await execute_concurrently(value, INCREMENTS[:5])
        assert not any(isinstance(outcome, Chosen) for outcome in outcomes)
        assert not any(task.done() for task in long_calls)
        await value.close()
        await asyncio.gather(*long_calls, return_exceptions=True)

    run_with_cluster(main, timeout_seconds=600)


@pytest.mark.slow
@TASKS_AND_THREADS
def test_each_coalesced_caller_gets_its_own_error(concurrency: str) -> None:
    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        for endpoint in cluster.servers:
            cluster.kill(endpoint)
        # The timeout is short only from now on, because the first handshake had to succeed.
        client = value.value if concurrency == "threads" else value
        client.timeout_seconds = 0.2
        with pytest.raises(ClientError):
            await value.get("n")
        return await execute_concurrently(value, INCREMENTS[:20])

    errors = run_with_cluster(main, concurrency, timeout_seconds=60)

    assert all(isinstance(error, NotReachableError) for error in errors)
    assert len({id(error) for error in errors}) == 20


@TASKS_AND_THREADS
def test_closing_the_value_ends_all_calls(concurrency: str) -> None:
    async def main(cluster: SocketCluster, value: Any) -> list[Any]:
        cluster.servers[A].scripted_replies.extend([HANG] * 20)
        task = asyncio.create_task(execute_concurrently(value, INCREMENTS[:20]))
        await _wait_for_proposals(cluster, 2)
        await value.close()
        return await task

    assert all(
        isinstance(outcome, Unknown | ClosedError)
        for outcome in run_with_cluster(main, concurrency, timeout_seconds=600)
    )


@pytest.mark.slow
@TASKS_AND_THREADS
@pytest.mark.parametrize("seed", range(3))
def test_coalesced_calls_are_linearizable(seed: int, concurrency: str) -> None:
    rng = Random(seed)
    history: list[Operation] = []
    clock = iter(range(1_000_000))

    async def call_often(value: Any, caller_id: int) -> None:
        for number in range(12):
            key = f"k{rng.randrange(3)}"
            text = f"{caller_id}-{number}"
            command = rng.choice(
                [("SET", key, text), ("GET", key), ("APPEND", key, "."), ("SET", key, text, "NX")]
            )
            called_at = next(clock)
            outcome = await value.execute(*command)
            is_chosen = isinstance(outcome, Chosen)
            history.append(
                Operation(
                    name=f"{caller_id}/{number}",
                    command=command,
                    status=Status.OK if is_chosen else Status.UNKNOWN,
                    result=outcome.result if isinstance(outcome, Chosen) else None,
                    called_at=called_at,
                    returned_at=next(clock) if is_chosen else float("inf"),
                )
            )

    async def main(cluster: SocketCluster, value: Any) -> None:
        for server in cluster.servers.values():
            # An empty scripted reply stands for no fault.
            server.scripted_replies.extend(
                rng.choices([LOSE_REPLY, DROP_REQUEST, b""], [1, 1, 3], k=60)
            )
        await asyncio.gather(*(call_often(value, caller_id) for caller_id in range(16)))

    run_with_cluster(main, concurrency, timeout_seconds=60)

    assert len(history) == 16 * 12
    check_linearizable(history, Dictionary())
