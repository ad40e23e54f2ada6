"""
Tests when an atomic function reads, backs off, reserves its keys and times out.

Concurrent asyncio calls are batched into one commit. For threads, see test_shared_by_threads.py.
"""

import asyncio
from collections.abc import Callable
from itertools import count, pairwise
from typing import Any

import pytest
from tests.atomic.simulated_store import (
    LATENCY_SECONDS,
    Delivery,
    SimulatedStore,
    is_commit,
    now,
    run_in_virtual_time,
)
from tests.atomic.test_calls import atomic_incrementer
from tests.client.fake_cluster import SocketCluster

from multipaxos import (
    CommandError,
    NotReachableError,
    RefusedError,
    ReplicatedDict,
    Store,
    UnknownOutcomeError,
)
from multipaxos.machines.pipelines import split_request
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.objects.atomic import requests
from multipaxos.objects.atomic.attempt import BufferedWrite
from multipaxos.objects.atomic.requests import reservation_key
from multipaxos.objects.listings import AllItems


def max_backoff_store(latency_seconds: float = LATENCY_SECONDS) -> SimulatedStore:
    """Return a client whose random backoff always takes its maximum."""
    store = SimulatedStore()
    store.latency_seconds = lambda: latency_seconds
    store._atomic_runner._rng.uniform = lambda low, high: high - low  # noqa: SLF001 - its random source
    return store


def inject_conflicts(store: SimulatedStore, conflicts: int) -> Callable[[Command], Delivery]:
    """Return a hook that overwrites ``n`` before each of the first *conflicts* commits."""
    numbers = count(1)

    def delivery_for(command: Command) -> Delivery:
        if is_commit(command) and (number := next(numbers)) <= conflicts:
            store.cluster.run_as_other_client("SET", "n", str(100 * number))
        return Delivery.ANSWERED

    return delivery_for


def request_letters(store: SimulatedStore) -> str:
    """
    Return a letter for each request sent.

    ``r`` is a read and ``w`` a write. ``c`` creates reservations, ``l`` looks up their TTLs, and
    ``d`` deletes them.
    """

    def letter(command: Command) -> str:
        if command[0] == "TRANSACTION":
            return "c" if "SADD" in command else "w"
        if command[0] == "DEL":
            return "d"
        return "l" if "PTTL" in command[-1] else "r"

    return "".join(letter(command) for _, command in store.requests)


def reservation_ttls(store: SimulatedStore) -> list[dict[str, int]]:
    """Return the TTLs in milliseconds, by key, of each request that made reservations."""
    transactions = [
        split_request(command).commands for _, command in store.requests if "SADD" in command
    ]
    return [
        {step[1]: int(step[2]) for step in steps if step[0] == "PEXPIRE"} for steps in transactions
    ]


@pytest.mark.parametrize("latency, backoff", [(0.001, 0.032), (0.01, 0.1)])
def test_backoff_after_a_conflict_is_proportional_to_the_attempt_and_capped(
    latency: float, backoff: float
) -> None:
    """The backoff is at most eight times as long as the attempt, and at most 0.1 s."""

    async def main() -> None:
        store = max_backoff_store(latency)
        store.delivery_for = inject_conflicts(store, conflicts=1)
        await asyncio.sleep(7)

        assert await atomic_incrementer(store)("n") == 101

        assert request_letters(store) == "rwrw"
        assert store.requests[2][0] - store.requests[1][0] == pytest.approx(2 * latency + backoff)

    run_in_virtual_time(main())


def test_a_call_reserves_the_contended_key_after_3_conflicts_and_all_keys_after_6() -> None:
    async def main() -> None:
        store = max_backoff_store()
        store.delivery_for = inject_conflicts(store, conflicts=7)
        counts = ReplicatedDict(store, "", type=int, allow_overlap=True)
        store.cluster.run_as_other_client("SET", "quiet", "1")

        await store.atomic(lambda: counts.update(n=len(counts.get_many("n", "quiet"))))()

        assert request_letters(store) == "rwrwrw" + "crwd" * 2 + "l" + "crwd" * 2 + "crw"
        few = {reservation_key("n")}
        every = {reservation_key("n"), reservation_key("quiet")}
        assert [{*ttls} for ttls in reservation_ttls(store)] == [few] * 3 + [every] * 2
        assert reservation_ttls(store)[0][reservation_key("n")] in (108, 109)
        assert store.requests[6][0] - store.requests[5][0] == pytest.approx(0.006)
        assert await store.keys() == ["n", "quiet"]

    run_in_virtual_time(main())


@pytest.mark.parametrize(
    "latency, timeout, expected_letters, milliseconds",
    [(0.03, 60, "rwrwcrw", 340), (0.02, 60, "rwrwrw", None), (0.1, 1.7, "rwrwcrw", 850)],
)
def test_a_slow_call_reserves_its_keys_sooner(
    latency: float, timeout: float, expected_letters: str, milliseconds: int | None
) -> None:
    """A call reserves after losing 0.2 s, for the time of two attempts or half the timeout."""

    async def main() -> None:
        store = max_backoff_store(latency)
        store.delivery_for = inject_conflicts(store, conflicts=2)
        store.timeout_seconds = 60

        call = asyncio.create_task(atomic_incrementer(store)("n"))
        await asyncio.sleep(latency)
        store.timeout_seconds = timeout
        await call

        assert request_letters(store) == expected_letters
        reserved_ms = [ttls[reservation_key("n")] for ttls in reservation_ttls(store)]
        assert reserved_ms == ([pytest.approx(milliseconds, abs=1)] if milliseconds else [])

    run_in_virtual_time(main())


def test_a_reservation_blocks_updates_until_it_is_gone() -> None:
    """The first call succeeds because creating a key ignores its reservation."""

    async def main() -> None:
        store = SimulatedStore()
        add = atomic_incrementer(store)
        store.cluster.run_as_other_client(*requests.reserve_command([reservation_key("n")], 60))
        assert await add("n") == 1

        call = asyncio.create_task(add("n"))
        await asyncio.sleep(1)
        assert not call.done()
        store.cluster.run_as_other_client("DEL", reservation_key("n"))

        assert await call == 2

    run_in_virtual_time(main())


def test_no_commit_is_sent_in_the_last_tenth_of_the_time() -> None:
    """The outcome of such a late commit would probably be unknown."""

    async def main() -> None:
        await asyncio.sleep(7)
        early = max_backoff_store(2.24)
        late = max_backoff_store(2.26)

        with pytest.raises(UnknownOutcomeError):
            await atomic_incrementer(early)("n")
        with pytest.raises(RefusedError, match="after 1 runs, and wrote nothing: keep it short"):
            await atomic_incrementer(late)("n")

        assert (request_letters(early), request_letters(late)) == ("rw", "r")

    run_in_virtual_time(main())


def test_a_call_keeps_trying_through_an_outage() -> None:
    async def main() -> None:
        store = SimulatedStore()
        store.delivery_for = lambda _: Delivery.UNREACHABLE

        with pytest.raises(NotReachableError, match="nothing was written: nobody answers"):
            await atomic_incrementer(store)("n")

        gaps = [later - earlier for (earlier, _), (later, _) in pairwise(store.requests)]
        assert gaps == pytest.approx([0.05 + LATENCY_SECONDS] * len(gaps))
        assert now() == pytest.approx(4.5, abs=0.06)

    run_in_virtual_time(main())


def test_the_next_batch_reads_a_common_key_at_once() -> None:
    async def main() -> None:
        store = SimulatedStore()
        counts = ReplicatedDict(store, "", type=int, allow_overlap=True)
        both = store.atomic(lambda key: (key in counts, "all" in counts))

        for keys in ("ab", "cd", "e", "fg"):
            await asyncio.gather(*map(both, keys))

        assert request_letters(store) == "rr" + "r" + "rr" + "r"
        assert ["all" in command[-1] for _, command in store.requests] == [0, 1, 1, 0, 1, 1]
        assert '"e"' not in store.requests[-1][1][-1]

    run_in_virtual_time(main())


def test_a_commit_holds_at_most_128_calls() -> None:
    """The calls of a batch block the event loop while they run."""

    async def main() -> None:
        store = SimulatedStore()
        add = atomic_incrementer(store)

        await asyncio.gather(*(add(str(number)) for number in range(129)))

        assert [len(split_request(commit).commands[0]) // 2 for commit in store.commits] == [128, 1]

    run_in_virtual_time(main())


def test_a_reader_does_not_wait_for_the_commit_of_a_known_writer() -> None:
    async def main() -> None:
        store = max_backoff_store()
        store.delivery_for = inject_conflicts(store, conflicts=1)
        writer = asyncio.create_task(atomic_incrementer(store)("n"))
        await asyncio.sleep(10 * LATENCY_SECONDS)

        assert (
            await store.atomic(ReplicatedDict(store, "", type=int, allow_overlap=True).get)("n")
            == 100
        )
        assert not writer.done()
        assert await writer == 101

    run_in_virtual_time(main())


def test_a_commit_request_is_compact() -> None:
    short, long = "x" * 256, "x" * 257
    few, many = (dict.fromkeys(map(str, range(number))) for number in (8, 9))
    writes = [
        BufferedWrite("a", "1"),
        BufferedWrite("b", "2"),
        BufferedWrite("c", None),
        BufferedWrite("d", "4", "9"),
    ]

    def conditions(read_set: Any) -> list[str]:
        commit = requests.commit_command(read_set, [], ["claim"])
        return [condition[0] for condition in split_request(commit).conditions]

    # The condition WATCHED compares a key's value, and EXPECT compares a hash of a read's result.
    assert conditions({"a": short, "b": long, "c": f"\t{long}"}) == ["WATCHED", "EXPECT", "WATCHED"]
    assert (conditions(few), conditions(many)) == (["WATCHED"] * 8, ["EXPECT"])
    assert split_request(requests.commit_command({}, writes, ())).commands == (
        ("MSET", "a", "1", "b", "2"),
        ("DEL", "c"),
        ("SET", "d", "4", "PX", "9"),
    )
    assert reservation_key("k" * 1024) == reservation_key("k" * 1000) != reservation_key("k" * 999)


def test_a_call_keeps_its_reservation_while_it_reads_further_keys() -> None:
    async def main() -> None:
        store = max_backoff_store()
        store.delivery_for = inject_conflicts(store, conflicts=3)
        counts = ReplicatedDict(store, "", type=int, allow_overlap=True)

        await store.atomic(lambda: counts.update(copy=counts.get(str(counts.get("n")), 0)))()

        assert request_letters(store).endswith("crrw")

    run_in_virtual_time(main())


def test_a_call_without_permission_to_read_reservations_still_commits() -> None:
    async def main() -> None:
        store = max_backoff_store()
        competing_write = inject_conflicts(store, conflicts=5)
        store.delivery_for = lambda command: (
            Delivery.REFUSED if '"PTTL"' in str(command) else competing_write(command)
        )

        assert await atomic_incrementer(store)("n") == 501
        assert "l" in request_letters(store)

    run_in_virtual_time(main())


def test_a_thread_queues_for_a_key_after_a_conflict_on_it(
    store: Store, cluster: SocketCluster
) -> None:
    """The second attempt reveals which key changed, so the thread queues before the third."""
    queues = store._atomic_runner._lines  # noqa: SLF001 - no public access
    competing_values = iter("12")
    seen = []

    def competing_write() -> None:
        seen.append([*queues])
        if value := next(competing_values, None):
            cluster.run_as_other_client("SET", "n", value)

    assert atomic_incrementer(store)("n", competing_write) == 3
    assert seen == [[], [], ["n"]]


def test_a_read_mixes_keys_and_listings_and_names_what_is_no_json() -> None:
    async def main() -> None:
        store = SimulatedStore()
        await store.set_many({"a/1": "1", "b/1": "2", "c": "3"})
        await store.call("RPUSH", "list", "x")

        def send(command: Command) -> Any:
            return store.call(*command)

        async def fail(_: Command) -> Any:
            return (Failure("ERR too costly"),)

        snapshot = await requests.read_snapshot(send, ["c", "d"], [AllItems("a/"), AllItems("b/")])
        assert snapshot.json_by_key == {"a/1": "1", "b/1": "2", "c": "3", "d": None}
        with pytest.raises(CommandError, match=r"see 'list'$"):
            await requests.read_snapshot(send, ["c", "list"], ())
        with pytest.raises(CommandError, match=r"see '3' or .* or 'list'$"):
            await requests.read_snapshot(send, [*map(str, range(12)), "list"], ())
        with pytest.raises(CommandError, match=r"^too costly"):
            await requests.read_snapshot(fail, [], [AllItems("a/")])

    run_in_virtual_time(main())


def test_a_commit_that_reached_no_server_is_not_called_unknown() -> None:
    async def main() -> None:
        store = SimulatedStore()
        store.delivery_for = lambda command: (
            Delivery.UNREACHABLE if is_commit(command) else Delivery.ANSWERED
        )

        with pytest.raises((NotReachableError, RefusedError), match="nothing"):
            await atomic_incrementer(store)("n")

    run_in_virtual_time(main())


@pytest.mark.parametrize("value_type, value", [(int, 1), (list[int], [1]), (dict[str, int], {})])
def test_an_assignment_reads_nothing(value_type: Any, value: Any) -> None:
    async def main() -> None:
        store = SimulatedStore()
        values = ReplicatedDict(store, "", type=value_type, allow_overlap=True)

        await store.atomic(values.update)(k=value)

        assert request_letters(store) == "w"

    run_in_virtual_time(main())


def test_a_call_does_not_read_what_it_has_written() -> None:
    async def main() -> None:
        store = SimulatedStore()
        counts = ReplicatedDict(store, "", type=int, allow_overlap=True)

        assert await store.atomic(lambda: (counts.update(k=1), counts["k"]))() == (None, 1)

        assert request_letters(store) == "w"

    run_in_virtual_time(main())


def test_an_unexpected_error_of_a_read_reaches_each_caller() -> None:
    async def main() -> None:
        store = SimulatedStore()
        add = atomic_incrementer(store)
        store.delivery_for = lambda _: Delivery["no such fate"]

        results = await asyncio.gather(add("a"), add("b"), return_exceptions=True)

        assert [*map(type, results)] == [KeyError, KeyError]

    run_in_virtual_time(main())


def test_a_refusal_of_a_shared_commit_costs_few_requests() -> None:
    """The batch is bisected until the refused call is alone."""

    async def main() -> None:
        store = SimulatedStore()
        add = atomic_incrementer(store)
        store.delivery_for = lambda command: (
            Delivery.REFUSED if "a" in command[1:] else Delivery.ANSWERED
        )

        results = await asyncio.gather(*map(add, "abcdef"), return_exceptions=True)

        assert (type(results[0]), results[1:]) == (RefusedError, [1] * 5)
        batch_sizes = [len(split_request(commit).commands[0]) // 2 for commit in store.commits]
        assert batch_sizes == [6, 3, 2, 3]

    run_in_virtual_time(main())


def test_a_call_that_needs_no_key_or_only_a_listing_is_not_batched() -> None:
    async def main() -> None:
        store = SimulatedStore()
        counts = ReplicatedDict(store, "", type=int, allow_overlap=True)

        assert await store.atomic(abs)(-1) == 1
        assert await asyncio.gather(*(store.atomic(counts.copy)() for _ in "ab")) == [{}, {}]

        assert (request_letters(store), store._atomic_runner._worker) == ("rr", None)  # noqa: SLF001 - its task

    run_in_virtual_time(main())


def test_a_batch_is_not_committed_if_one_of_its_calls_has_timed_out() -> None:
    """The first call times out while the second, which has seen its write, is running."""

    async def main() -> None:
        store = SimulatedStore()
        numbers = ReplicatedDict(store, "", type=int, allow_overlap=True)

        @store.atomic
        def add(amount: int, seconds: float) -> None:
            numbers["n"] = numbers.get("n", 0) + amount
            store._atomic_runner._now = lambda: now() + seconds  # noqa: SLF001 - the run takes time

        async def call(amount: int, *, seconds: float, timeout_seconds: float) -> None:
            store.timeout_seconds = timeout_seconds
            await add(amount, seconds)

        first, second = await asyncio.gather(
            call(1, seconds=0, timeout_seconds=1),
            call(10, seconds=2, timeout_seconds=5),
            return_exceptions=True,
        )

        assert (type(first), second) == (RefusedError, None)
        assert await store.get("n") == "10"

    run_in_virtual_time(main())


@pytest.mark.slow
def test_many_processes_contending_for_one_key_waste_few_requests() -> None:
    async def keep_adding(store: SimulatedStore) -> None:
        store.latency_seconds = lambda: 0.004
        while now() < 8:
            await atomic_incrementer(store)("n")

    async def main() -> None:
        cluster = SimulatedStore().cluster
        stores = [SimulatedStore(cluster, seed) for seed in range(40)]

        await asyncio.gather(*map(keep_adding, stores))

        additions = int(await stores[0].get("n"))
        assert sum(len(store.requests) for store in stores) < 15 * additions

    run_in_virtual_time(main())


def test_one_failed_reservation_does_not_hold_up_a_large_batch_for_seconds() -> None:
    async def main() -> None:
        store = max_backoff_store(0.02)
        store.timeout_seconds = 60
        add = atomic_incrementer(store)
        store.cluster.run_as_other_client(*requests.reserve_command([reservation_key("n")], 60))
        store.delivery_for = inject_conflicts(store, conflicts=3)
        batch = asyncio.gather(*(add("n") for _ in range(32)))
        while "c" not in request_letters(store):  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.04)
        store.cluster.run_as_other_client("DEL", reservation_key("n"))
        freed_at = now()

        await batch

        assert request_letters(store).count("c") == 2
        assert now() - freed_at < 1

    run_in_virtual_time(main())


def test_a_long_backoff_does_not_block_calls_with_other_keys() -> None:
    async def main() -> None:
        store = max_backoff_store(0.01)
        add = atomic_incrementer(store)
        store.cluster.run_as_other_client(*requests.reserve_command([reservation_key("n")], 60))
        store.delivery_for = inject_conflicts(store, conflicts=3)
        pausing = asyncio.create_task(add("n"))
        while "c" not in request_letters(store):  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(0.01)
        started_at = now()

        await add("other")

        assert now() - started_at < 0.2
        assert not pausing.done()

    run_in_virtual_time(main())
