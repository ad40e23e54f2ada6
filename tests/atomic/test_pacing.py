"""When a call reads, pauses, claims its keys and gives up, in virtual time."""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from itertools import count, pairwise
from typing import Any

import pytest
from tests.atomic.test_calls import adder
from tests.atomic.world import HOP_SECONDS, Fate, Store, is_commit, now, run
from tests.client.cluster import SocketCluster

from multipaxos import (
    CommandError,
    NotReachableError,
    RefusedError,
    ReplicatedDict,
    UnknownOutcomeError,
    Value,
)
from multipaxos.client.atomic import requests
from multipaxos.client.atomic.requests import claim_on
from multipaxos.client.atomic.run import Write
from multipaxos.machines.pipelines import parts_of
from multipaxos.machines.state_machine import Command, Failure


def slow_store(hop_seconds: float = HOP_SECONDS) -> Store:
    """Return a store whose pauses are as long as they may be."""
    store = Store()
    store.hop_seconds = lambda: hop_seconds
    store._runner._rng.uniform = lambda low, high: high - low  # noqa: SLF001 - its random source
    return store


def rival_of(store: Store, wins: int) -> Callable[[Command], Fate]:
    """Return fates under which a plain write to ``n`` precedes each of the first *wins* commits."""
    numbers = count(1)

    def fate_of(command: Command) -> Fate:
        if is_commit(command) and (number := next(numbers)) <= wins:
            store.cluster.someone_does("SET", "n", str(100 * number))
        return Fate.ANSWERED

    return fate_of


def kinds(store: Store) -> str:
    """Return a letter for each request: read, write, claim, look at claims, or delete a claim."""

    def letter(command: Command) -> str:
        if command[0] == "TRANSACTION":
            return "c" if "SADD" in command else "w"
        return "d" if command[0] == "DEL" else "l" if "PTTL" in command[-1] else "r"

    return "".join(letter(command) for _, command in store.requests)


def claims(store: Store) -> list[dict[str, int]]:
    """Return the milliseconds for which each request has claimed each key."""
    taking = [parts_of(command).commands for _, command in store.requests if "SADD" in command]
    return [{one[1]: int(one[2]) for one in each if one[0] == "PEXPIRE"} for each in taking]


@pytest.mark.parametrize("hop, pause", [(0.001, 0.032), (0.01, 0.1)])
def test_a_loser_pauses_for_some_attempts(hop: float, pause: float) -> None:
    """The pause is at most eight times as long as the attempt, and at most 0.1 s."""

    async def main() -> None:
        store = slow_store(hop)
        store.fate_of = rival_of(store, wins=1)
        await asyncio.sleep(7)

        assert await adder(store)("n") == 101

        assert kinds(store) == "rwrw"
        assert store.requests[2][0] - store.requests[1][0] == pytest.approx(2 * hop + pause)

    run(main())


def test_a_call_claims_the_contested_key_after_three_losses_and_all_keys_after_six() -> None:
    """It then pauses only briefly, and gives its claim back after each attempt."""

    async def main() -> None:
        store = slow_store()
        store.fate_of, counts = rival_of(store, wins=7), ReplicatedDict(store, "", type=int)
        store.cluster.someone_does("SET", "quiet", "1")

        await store.atomic(lambda: counts.update(n=len(counts.get_many("n", "quiet"))))()

        assert kinds(store) == "rwrwrw" + "crwd" * 2 + "l" + "crwd" * 2 + "crw"
        few, every = {claim_on("n")}, {claim_on("n"), claim_on("quiet")}
        assert [{*each} for each in claims(store)] == [few] * 3 + [every] * 2
        assert claims(store)[0][claim_on("n")] in (108, 109)
        assert store.requests[6][0] - store.requests[5][0] == pytest.approx(0.006)
        assert await store.keys() == ["n", "quiet"]

    run(main())


@pytest.mark.parametrize(
    "hop, timeout, sent, milliseconds",
    [(0.03, 60, "rwrwcrw", 340), (0.02, 60, "rwrwrw", None), (0.1, 1.7, "rwrwcrw", 850)],
)
def test_a_slow_call_claims_sooner(
    hop: float, timeout: float, sent: str, milliseconds: int | None
) -> None:
    """It does once it has lost 0.2 s. A claim lasts two attempts, or half of the timeout."""

    async def main() -> None:
        store = slow_store(hop)
        store.fate_of, store.timeout_seconds = rival_of(store, wins=2), 60

        call = asyncio.create_task(adder(store)("n"))
        await asyncio.sleep(hop)
        store.timeout_seconds = timeout
        await call

        assert kinds(store) == sent
        found = [each[claim_on("n")] for each in claims(store)]
        assert found == ([pytest.approx(milliseconds, abs=1)] if milliseconds else [])

    run(main())


def test_a_claim_makes_others_wait_but_not_for_ever() -> None:
    """Its holder has died. Creating a key ignores its claim."""

    async def main() -> None:
        add = adder(store := Store())
        store.cluster.someone_does(*requests.claim([claim_on("n")], 60))
        assert await add("n") == 1

        call = asyncio.create_task(add("n"))
        await asyncio.sleep(1)
        assert not call.done()
        store.cluster.someone_does("DEL", claim_on("n"))

        assert await call == 2

    run(main())


def test_no_commit_is_sent_in_the_last_tenth_of_the_time() -> None:
    """Its outcome would probably be unknown. The error counts the runs."""

    async def main() -> None:
        await asyncio.sleep(7)
        early, late = slow_store(2.24), slow_store(2.26)

        with pytest.raises(UnknownOutcomeError):
            await adder(early)("n")
        with pytest.raises(RefusedError, match="after 1 runs, and wrote nothing: keep it short"):
            await adder(late)("n")

        assert (kinds(early), kinds(late)) == ("rw", "r")

    run(main())


def test_a_call_keeps_trying_through_an_outage() -> None:
    """It asks twenty times a second, and then names the cause."""

    async def main() -> None:
        store = Store()
        store.fate_of = lambda _: Fate.UNREACHABLE

        with pytest.raises(NotReachableError, match="nothing was written: nobody answers"):
            await adder(store)("n")

        gaps = [later - earlier for (earlier, _), (later, _) in pairwise(store.requests)]
        assert gaps == pytest.approx([0.05 + HOP_SECONDS] * len(gaps))
        assert now() == pytest.approx(4.5, abs=0.06)

    run(main())


def test_the_next_batch_reads_a_common_key_at_once() -> None:
    """Each call needs its own key first. A call that is alone reads only what it has needed."""

    async def main() -> None:
        store = Store()
        counts = ReplicatedDict(store, "", type=int)
        both = store.atomic(lambda key: (key in counts, "all" in counts))

        for keys in ("ab", "cd", "e", "fg"):
            await asyncio.gather(*map(both, keys))

        assert kinds(store) == "rr" + "r" + "rr" + "r"
        assert ["all" in command[-1] for _, command in store.requests] == [0, 1, 1, 0, 1, 1]
        assert '"e"' not in store.requests[-1][1][-1]

    run(main())


def test_a_commit_holds_at_most_128_calls() -> None:
    """Their runs block the event loop."""

    async def main() -> None:
        add = adder(store := Store())

        await asyncio.gather(*(add(str(number)) for number in range(129)))

        assert [len(parts_of(one).commands[0]) // 2 for one in store.commits] == [128, 1]

    run(main())


def test_a_reader_does_not_wait_for_the_commit_of_a_known_writer() -> None:
    """The writer has lost a race, and the reader comes during its pause."""

    async def main() -> None:
        store = slow_store()
        store.fate_of = rival_of(store, wins=1)
        writer = asyncio.create_task(adder(store)("n"))
        await asyncio.sleep(10 * HOP_SECONDS)

        assert await store.atomic(ReplicatedDict(store, "", type=int).get)("n") == 100
        assert not writer.done()
        assert await writer == 101

    run(main())


def test_a_commit_is_short() -> None:
    """It compares long values by a hash, counts many missing keys, and merges its writes."""
    short, long = "x" * 256, "x" * 257
    few, many = (dict.fromkeys(map(str, range(number))) for number in (8, 9))
    writes = [Write("a", "1"), Write("b", "2"), Write("c", None), Write("d", "4", "9")]

    def conditions(seen: Any) -> list[str]:
        return [one[0] for one in parts_of(requests.commit(seen, [], ["claim"])).conditions]

    assert conditions({"a": short, "b": long, "c": f"\t{long}"}) == ["WATCHED", "EXPECT", "WATCHED"]
    assert (conditions(few), conditions(many)) == (["WATCHED"] * 8, ["EXPECT"])
    assert parts_of(requests.commit({}, writes, ())).commands == (
        ("MSET", "a", "1", "b", "2"),
        ("DEL", "c"),
        ("SET", "d", "4", "PX", "9"),
    )
    assert claim_on("k" * 1024) == claim_on("k" * 1000) != claim_on("k" * 999)


def test_a_call_keeps_its_claim_while_it_reads_further_keys() -> None:
    """The contested key says which other key it needs."""

    async def main() -> None:
        store = slow_store()
        store.fate_of, counts = rival_of(store, wins=3), ReplicatedDict(store, "", type=int)

        await store.atomic(lambda: counts.update(copy=counts.get(str(counts.get("n")), 0)))()

        assert kinds(store).endswith("crrw")

    run(main())


def test_a_call_that_may_not_look_at_claims_goes_on() -> None:
    """Its user has no right to their keys."""

    async def main() -> None:
        rival = rival_of(store := slow_store(), wins=5)
        store.fate_of = lambda words: Fate.REFUSED if "PTTL" in str(words) else rival(words)

        assert await adder(store)("n") == 501
        assert "l" in kinds(store)

    run(main())


def test_a_thread_waits_for_its_turn_only_until_its_time_is_up(store: Value) -> None:
    """Another thread has the turn. It leaves no queue behind."""
    runner, add = store._runner, adder(store)  # noqa: SLF001 - its clock and its queues
    ticks = iter([10_000, 10_000 + 0.9 * store.timeout_seconds])
    runner._now = lambda: next(ticks)  # noqa: SLF001
    runner._queues["n"] = deque([holder := threading.Event()])  # noqa: SLF001
    waits = []

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(threading.Event, "wait", lambda _, seconds: waits.append(seconds))
        with pytest.raises(RefusedError, match="other threads were using 'n'"):
            add("n")

    assert (waits, [*runner._queues["n"]], holder.is_set()) == ([0], [holder], True)  # noqa: SLF001


def test_a_thread_takes_turns_once_it_has_lost_a_key(store: Value, cluster: SocketCluster) -> None:
    """It has seen the key change in its second run, and waits for its turn before the third."""
    queues, wins = store._runner._queues, iter("12")  # noqa: SLF001 - its queues
    seen = []

    def rival() -> None:
        seen.append([*queues])
        if win := next(wins, None):
            cluster.someone_does("SET", "n", win)

    assert adder(store)("n", rival) == 3
    assert (seen, queues) == ([[], [], ["n"]], {})


def test_a_read_mixes_keys_and_listings_and_names_what_is_no_json() -> None:
    """Of many suspects, it names the last ten."""

    async def main() -> None:
        store = Store()
        await store.set_many({"a/1": "1", "b/1": "2", "c": "3"})
        await store.call("RPUSH", "list", "x")

        def send(command: Command) -> Any:
            return store.call(*command)

        async def fail(_: Command) -> Any:
            return (Failure("ERR too costly"),)

        found = await requests.read(send, ["c", "d"], ("a/", "b/"))
        assert found.texts == {"a/1": "1", "b/1": "2", "c": "3", "d": None}
        with pytest.raises(CommandError, match=r"see 'list'$"):
            await requests.read(send, ["c", "list"], ())
        with pytest.raises(CommandError, match=r"see '3' or .* or 'list'$"):
            await requests.read(send, [*map(str, range(12)), "list"], ())
        with pytest.raises(CommandError, match=r"^too costly"):
            await requests.read(fail, [], ("a/",))

    run(main())


def test_a_commit_that_reached_no_server_is_not_called_unknown() -> None:
    """The caller may repeat such a call."""

    async def main() -> None:
        store = Store()
        store.fate_of = lambda words: Fate.UNREACHABLE if is_commit(words) else Fate.ANSWERED

        with pytest.raises((NotReachableError, RefusedError), match="nothing"):
            await adder(store)("n")

    run(main())


@pytest.mark.parametrize(
    "kind, value, sent", [(int, 1, "w"), (list[int], [1], "rw"), (dict[str, int], {}, "rw")]
)
def test_an_assignment_reads_only_what_may_have_unknown_fields(
    kind: Any, value: Any, sent: str
) -> None:
    """A number has none."""

    async def main() -> None:
        values = ReplicatedDict(store := Store(), "", type=kind)

        await store.atomic(values.update)(k=value)

        assert kinds(store) == sent

    run(main())


def test_a_call_does_not_read_what_it_has_written() -> None:
    """It knows that value."""

    async def main() -> None:
        counts = ReplicatedDict(store := Store(), "", type=int)

        assert await store.atomic(lambda: (counts.update(k=1), counts["k"]))() == (None, 1)

        assert kinds(store) == "w"

    run(main())


def test_a_key_that_is_overwritten_is_read_before_it_is_assumed_to_be_new() -> None:
    """The call learns of that key only in its second run. Otherwise its first commit would fail."""

    async def main() -> None:
        lists = ReplicatedDict(store := Store(), "", type=list[str])
        store.cluster.someone_does("MSET", "pointer", '["k"]', "k", "[]")

        await store.atomic(lambda: lists.update({lists["pointer"][0]: ["new"]}))()

        assert kinds(store) == "rrw"

    run(main())


def test_an_unexpected_error_of_a_read_reaches_each_caller() -> None:
    """Nothing was written."""

    async def main() -> None:
        add = adder(store := Store())
        store.fate_of = lambda _: Fate["no such fate"]

        results = await asyncio.gather(add("a"), add("b"), return_exceptions=True)

        assert [*map(type, results)] == [KeyError, KeyError]

    run(main())


def test_a_refusal_of_a_shared_commit_costs_few_requests() -> None:
    """The calls are halved until the one that is refused is alone."""

    async def main() -> None:
        add = adder(store := Store())
        store.fate_of = lambda words: Fate.REFUSED if "a" in words[1:] else Fate.ANSWERED

        results = await asyncio.gather(*map(add, "abcdef"), return_exceptions=True)

        assert (type(results[0]), results[1:]) == (RefusedError, [1] * 5)
        assert [len(parts_of(one).commands[0]) // 2 for one in store.commits] == [6, 3, 2, 3]

    run(main())


def test_a_call_that_needs_no_key_or_only_a_listing_takes_no_place_in_a_batch() -> None:
    """The first sends nothing, and the second sends only its own read."""

    async def main() -> None:
        counts = ReplicatedDict(store := Store(), "", type=int)

        assert await store.atomic(abs)(-1) == 1
        assert await asyncio.gather(*(store.atomic(counts.copy)() for _ in "ab")) == [{}, {}]

        assert (kinds(store), store._runner._worker) == ("rr", None)  # noqa: SLF001 - its task

    run(main())


def test_the_turn_passes_to_the_thread_that_has_waited_longest(
    store: Value, cluster: SocketCluster
) -> None:
    """Two threads begin to wait while this one has the turn."""
    queues, wins = store._runner._queues, iter("12")  # noqa: SLF001 - its queues
    waiting = [threading.Event(), threading.Event()]

    def rival() -> None:
        if win := next(wins, None):
            cluster.someone_does("SET", "n", win)
        else:
            queues["n"] += waiting

    adder(store)("n", rival)

    assert [turn.is_set() for turn in waiting] == [True, False]


def test_a_batch_is_not_committed_if_one_of_its_calls_has_timed_out() -> None:
    """The time of the first call ends during the run of the second, which has seen its write."""

    async def main() -> None:
        store = Store()
        numbers = ReplicatedDict(store, "", type=int)

        @store.atomic
        def add(amount: int, seconds: float) -> None:
            numbers["n"] = numbers.get("n", 0) + amount
            store._runner._now = lambda: now() + seconds  # noqa: SLF001 - the run takes time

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

    run(main())


@pytest.mark.slow
def test_a_crowd_of_processes_wastes_few_requests_on_one_key() -> None:
    """No call runs out of time."""

    async def keep_adding(store: Store) -> None:
        store.hop_seconds = lambda: 0.004
        while now() < 8:
            await adder(store)("n")

    async def main() -> None:
        cluster = Store().cluster
        stores = [Store(cluster, seed) for seed in range(40)]

        await asyncio.gather(*map(keep_adding, stores))

        additions = int(await stores[0].get("n"))
        assert sum(len(store.requests) for store in stores) < 15 * additions

    run(main())


def test_a_long_pause_does_not_hold_up_calls_with_other_keys() -> None:
    """They share the store's worker."""

    async def main() -> None:
        add = adder(store := slow_store(0.01))
        store.cluster.someone_does(*requests.claim([claim_on("n")], 60))
        store.fate_of = rival_of(store, wins=3)
        pausing = asyncio.create_task(add("n"))
        while "c" not in kinds(store):  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(0.01)
        began = now()

        await add("other")

        assert now() - began < 0.2
        assert not pausing.done()

    run(main())
