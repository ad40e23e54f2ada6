"""Sessions, elections, queues and the other recipes in a simulated cluster."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from tests.recipes.simulation import RecipeSimulation

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.client import ClientError, CommandError
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.recipes import (
    AsyncBarrier,
    AsyncConfiguration,
    AsyncCounter,
    AsyncElection,
    AsyncLock,
    AsyncParty,
    AsyncQueue,
    AsyncReadLock,
    AsyncSemaphore,
    AsyncSession,
)
from multipaxos.recipes.leasing.session_leases import UNATTACHED_MAX

# -- sessions --------------------------------------------------------------------------------------


def session_holding_keys(
    stage: RecipeSimulation, count: int, *, lease_seconds: float = 4, **options: Any
) -> AsyncSession:
    """Return the session of a new program that holds *count* keys, and has renewed them."""
    session = AsyncSession(stage.program(), lease_seconds=lease_seconds, **options)
    session.start()
    holds = [partial(session.hold, f"key/{number}") for number in range(count)]
    assert all(map(stage.wait_for_result, [stage.start(session.value, hold) for hold in holds]))
    stage.wait(0.375 * lease_seconds)
    return session


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 30, 300])
def test_a_renewal_is_one_small_request_however_much_is_held(
    stage: RecipeSimulation, count: int
) -> None:
    """The keys stay while the session lives, and vanish a lease after its program died."""
    session = session_holding_keys(stage, count)
    before = len(stage.cluster.calls)

    stage.wait(5)
    stage.run(session.value, session.renew)

    requests = [call.command for call in stage.cluster.calls.values()][before:]
    assert len(requests) in {6, 7}
    assert max(request.count("PEXPIRE") for request in requests) <= UNATTACHED_MAX + 1
    stage.cluster.crash("A")
    stage.cluster.restart("A")
    session.value.die()
    stage.wait(3.8)
    assert len(stage.call("KEYS", "key/*")) == count
    stage.wait(2)
    assert stage.call("DBSIZE") == 0


def test_a_large_session_detects_a_deleted_key_and_releases_the_rest_on_close(
    stage: RecipeSimulation,
) -> None:
    """It loses only the key that was deleted."""
    lost: list[str] = []
    session = session_holding_keys(stage, 30, on_lost=lost.append)

    stage.call("DEL", "key/17")
    stage.wait(3.2)

    assert lost == ["key/17"]
    assert stage.run(session.value, partial(session.release, "key/3"))
    assert len(stage.call("KEYS", "key/*")) == 28
    stage.run(session.value, session.close)
    assert stage.call("DBSIZE") == 0


@pytest.mark.parametrize("mishap", ["flush", "cut-off"])
def test_a_large_session_reports_all_losses_before_its_keys_expire(
    stage: RecipeSimulation, mishap: str
) -> None:
    """It can hold them again afterwards."""
    lost: list[str] = []
    session = session_holding_keys(stage, 30, on_lost=lost.append)

    if mishap == "flush":
        stage.call("FLUSHDB")
    else:
        session.value.cut_off_until = stage.now + 4
    assert stage.cluster.run_until(lambda: bool(lost), limit_seconds=3)

    assert len(set(lost)) == len(lost) == len(stage.call("KEYS", "key/*")) == 30
    stage.wait(4.2)
    assert stage.call("DBSIZE") == 0
    assert stage.run(session.value, partial(session.hold, "key/0"))


def test_a_large_session_loses_its_keys_in_a_restore(stage: RecipeSimulation) -> None:
    """Otherwise it would keep alive a key of the backup that it has released since."""
    lost: list[str] = []
    session = session_holding_keys(stage, 30, on_lost=lost.append, lease_seconds=12)
    backup = stage.cluster.servers["A"].disk.state
    assert backup is not None
    stage.run(session.value, partial(session.release, "key/3"))

    for uid in "ABC":
        stage.cluster.servers[uid].is_enabled = uid == "A"
        stage.cluster.crash(uid)
        stage.cluster.wipe(uid)
    stage.cluster.addresses.configure("A", ["A"])
    stage.cluster.restore("A", backup)
    stage.cluster.restart("A")
    stage.wait(18)

    assert len(lost) == 29
    assert stage.call("DBSIZE") == 0


def test_a_member_can_rejoin_as_soon_as_it_detects_flushdb(stage: RecipeSimulation) -> None:
    """Its own revoked key does not keep it out."""
    lost: list[str] = []
    party = AsyncParty(stage.program(), key="p", name="ann", on_lost=lost.append)
    stage.run(party.value, party.join)

    stage.call("FLUSHDB")

    assert stage.cluster.run_until(lambda: bool(lost), limit_seconds=3)
    assert stage.run(party.value, party.join)


def test_a_worker_from_before_flushdb_does_not_finish_a_new_item(stage: RecipeSimulation) -> None:
    """The new item has the same number."""
    queue = AsyncQueue(stage.program(), key="q")
    stage.run(queue.value, partial(queue.put, "old"))
    item = stage.run(queue.value, queue.take)
    stage.call("FLUSHDB")
    stage.run(queue.value, partial(queue.put, "new"))

    assert not stage.run(queue.value, partial(queue.done, item))

    assert stage.run(queue.value, partial(queue.take, timeout_seconds=0)).text == "new"


def test_a_session_reports_only_the_key_that_it_lost(stage: RecipeSimulation) -> None:
    """The key's new value is left alone, and the other keys are still renewed."""
    program, lost = stage.program(), list[str]()
    session = AsyncSession(program, lease_seconds=2, on_lost=lost.append)
    session.start()
    for key in "abc":
        stage.run(program, partial(session.hold, key))

    stage.call("SET", "b", "taken")
    stage.wait(5)

    assert (lost, list(map(session.holds, "abc"))) == (["b"], [True, False, True])
    assert not stage.run(program, partial(session.hold, "b"))
    assert stage.run(program, partial(session.release, "a"))
    stage.run(program, session.close)
    assert stage.call("MGET", *"abc") == (None, "taken", None)
    assert stage.call("TTL", "b") == -1


def test_a_failing_callback_is_logged(
    stage: RecipeSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    """The session goes on."""
    program = stage.program()
    session = AsyncSession(program, lease_seconds=2, on_lost=int)
    session.start()
    for key in "ab":
        stage.run(program, partial(session.hold, key))

    stage.call("DEL", "a")
    stage.wait(5)

    assert "a callback raised an exception" in caplog.text
    assert session.holds("b")


# -- elections -------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_session", [False, True])
def test_campaigning_again_renews_the_leaders_full_lease(
    stage: RecipeSimulation, has_session: bool
) -> None:
    """Nobody else leads before it is over; both are listed as candidates meanwhile."""

    def candidate(name: str) -> AsyncElection:
        options: Any = {"name": name, "lease_seconds": 4}
        if has_session:
            return AsyncElection(AsyncSession(stage.program(), **options), key="cron")
        return AsyncElection(stage.program(), key="cron", **options)

    ann, bob = candidate("ann"), candidate("bob")

    async def poll_twice() -> int | None:
        term = await ann.campaign(timeout_seconds=1)
        await ann.value.sleep(3)
        assert await ann.campaign(timeout_seconds=1) == term == ann.term
        return term

    leader = stage.start(ann.value, poll_twice)
    stage.wait(0.5)
    successor = stage.start(bob.value, bob.campaign)
    stage.wait(6)

    assert stage.run(ann.value, ann.leader) == "ann"
    assert stage.run(ann.value, ann.candidates) == ["ann", "bob"]
    assert stage.wait_for_result(successor) > leader.result
    assert stage.run(ann.value, ann.candidates) == ["bob"]


def test_terms_continue_above_stored_ones_and_resigning_leaves_only_the_term(
    stage: RecipeSimulation,
) -> None:
    """An older library counts on from there."""
    stage.call("SET", "cron/term", "5000")
    program = stage.program()
    election = AsyncElection(program, key="cron", name="ann", lease_seconds=2)

    async def lead() -> int:
        async with election as term:
            await program.sleep(5)
            assert (election.term, await election.candidates()) == (term, ["ann"])
        assert (election.term, await election.leader()) == (None, None)
        return term

    assert stage.run(program, lead) == 5001
    assert stage.call("KEYS", "*") == ("cron/term",)
    assert stage.call("GET", "cron/term") == "5001"


# -- groups ----------------------------------------------------------------------------------------


def test_a_semaphore_admits_two_at_a_time_in_order(stage: RecipeSimulation) -> None:
    """The tasks share one object."""
    program, started_at = stage.program(), stage.now
    semaphore = AsyncSemaphore(program, key="room", permits=2, lease_seconds=1)

    async def use_permit(number: int) -> int:
        await program.sleep(number / 20)
        async with semaphore:
            entered = round(stage.now - started_at)
            await program.sleep(2)
        return entered

    calls = [stage.start(program, partial(use_permit, number)) for number in range(5)]

    assert list(map(stage.wait_for_result, calls)) == [0, 0, 2, 2, 4]
    assert not stage.run(program, semaphore.release)


def test_a_caller_takes_several_permits_and_gives_back_the_newest(stage: RecipeSimulation) -> None:
    """It learns which of them it has lost."""
    semaphore = AsyncSemaphore(stage.program(), key="room", permits=2)
    run = partial(stage.run, semaphore.value)
    assert [run(partial(semaphore.acquire, timeout_seconds=0)) for _ in "abc"] == [
        True,
        True,
        False,
    ]

    stage.call("DEL", "room/1")

    assert [run(semaphore.release) for _ in "ab"] == [False, True]


def test_a_party_lists_its_members_until_they_leave_or_die(stage: RecipeSimulation) -> None:
    """Members without names differ; a name can be used only once."""
    names = ("ann", "ann", "", "")
    parties = [AsyncParty(stage.program(), key="p", name=n, lease_seconds=2) for n in names]
    assert [stage.run(party.value, party.join) for party in parties] == [True, False, True, True]
    members = partial(stage.run, parties[0].value, parties[0].members)
    assert len(members()) == 3

    parties[2].value.die()
    assert stage.run(parties[3].value, parties[3].leave)
    stage.wait(5)

    assert members() == ["ann"]


def test_a_barrier_opens_for_three_that_wait_at_once(stage: RecipeSimulation) -> None:
    """One that has given up does not count; tasks that share the object do."""
    program = stage.program()
    barrier = AsyncBarrier(program, key="start", parties=3, lease_seconds=2)
    assert not stage.run(program, partial(barrier.wait, timeout_seconds=1))
    early = [stage.start(program, barrier.wait) for _ in range(2)]
    stage.wait(4.5)
    assert [call.result for call in early] == [None, None]

    assert stage.run(program, barrier.wait)
    stage.wait(0.2)

    assert [call.result for call in early] == [True, True]
    assert stage.call("KEYS", "*") == ("start",)
    stage.wait(3)
    assert stage.run(program, partial(barrier.wait, timeout_seconds=0))
    stage.call("DEL", "start")
    assert stage.run(program, partial(barrier.wait, timeout_seconds=0)) is False


# -- queues ----------------------------------------------------------------------------------------


def test_waiting_workers_get_new_items_promptly_and_in_order(stage: RecipeSimulation) -> None:
    """The first to arrive gets the first item."""
    producer, *workers = [AsyncQueue(stage.program(), key="q") for _ in range(4)]
    calls = []
    for worker in workers:
        calls.append(stage.start(worker.value, worker.take))
        stage.wait(0.2)

    for text in "abc":
        stage.run(producer.value, partial(producer.put, text))
    stage.wait(0.3)

    assert [call.result.text for call in calls] == ["a", "b", "c"]


@pytest.mark.slow
def test_busy_workers_take_items_concurrently(stage: RecipeSimulation) -> None:
    """Ten get through a backlog several times as fast as one, and each item is taken once."""

    def seconds_for(key: str, workers: int) -> float:
        items = [argument for n in range(1, 61) for argument in (f"{key}/item/{n}", "work")]
        stage.call("MSET", f"{key}/last", "60", *items)
        started_at, numbers = stage.now, list[int]()

        async def work(queue: AsyncQueue) -> None:
            for _ in range(60 // workers):
                item = await queue.take()
                assert item is not None
                numbers.append(item.number)
                assert await queue.done(item)

        queues = [AsyncQueue(stage.program(), key=key) for _ in range(workers)]
        for call in [stage.start(queue.value, partial(work, queue)) for queue in queues]:
            stage.wait_for_result(call)
        assert sorted(numbers) == list(range(1, 61))
        return stage.now - started_at

    assert seconds_for("many", 10) < seconds_for("one", 1) / 3


def test_a_dead_waiter_delays_only_the_item_that_was_due_to_it(stage: RecipeSimulation) -> None:
    """The next worker takes the second item at once, and the first a lease later."""
    dead, queue = [AsyncQueue(stage.program(), key="q", lease_seconds=3) for _ in range(2)]
    stage.start(dead.value, dead.take)
    stage.wait(0.2)
    dead.value.die()
    for text in "ab":
        stage.run(queue.value, partial(queue.put, text))

    assert stage.run(queue.value, partial(queue.take, timeout_seconds=0)).text == "b"
    assert stage.run(queue.value, partial(queue.take, timeout_seconds=0)) is None
    assert stage.run(queue.value, partial(queue.take, timeout_seconds=4)).text == "a"


def test_an_item_whose_text_was_lost_in_a_retry_is_taken_again(
    stage: RecipeSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The chain remembers only the short results of a request that it has to answer twice."""
    program = stage.program()
    queue, execute = AsyncQueue(program, key="q"), program.execute
    stage.run(program, partial(queue.put, "long"))

    async def execute_losing_result(*command: str, **options: float) -> Outcome:
        outcome = await execute(*command, **options)
        if isinstance(outcome, Chosen) and "INCR" in command:
            monkeypatch.undo()
            return Chosen(link=outcome.link, result=(True, RESULT_TOO_LARGE, 1))
        return outcome

    monkeypatch.setattr(program, "execute", execute_losing_result)

    assert stage.run(program, queue.take).text == "long"


def test_the_item_of_a_dead_worker_goes_to_another(stage: RecipeSimulation) -> None:
    """It has a higher token there, and counts as open until it is done."""
    first, second = [AsyncQueue(stage.program(), key="q", lease_seconds=n) for n in (2, 60)]
    stage.run(first.value, partial(first.put, "work"))
    taken = stage.run(first.value, first.take)
    assert stage.run(second.value, partial(second.take, timeout_seconds=5)) is None
    first.value.die()

    item = stage.run(second.value, partial(second.take, timeout_seconds=2.5))

    assert (item.number, item.text) == (taken.number, "work")
    assert item.token > taken.token
    assert stage.run(second.value, second.length) == 1
    assert stage.run(second.value, partial(second.done, item))
    assert stage.run(second.value, second.length) == 0


def test_a_long_run_of_finished_items_is_skipped_in_few_requests(stage: RecipeSimulation) -> None:
    """An item that is given back comes first again, and the front moves once it is done."""
    stage.call("MSET", "q/item/1", "slow", "q/item/3000", "next", "q/last", "3000")
    program = stage.program()
    queue = AsyncQueue(program, key="q")
    slow = stage.run(program, queue.take)

    with stage.record_commands() as requests:
        item = stage.run(program, queue.take)

    assert (item.text, len(requests) < 50) == ("next", True)
    assert stage.run(program, partial(queue.give_back, slow))
    assert not stage.run(program, partial(queue.done, slow))
    assert stage.run(program, partial(queue.done, stage.run(program, queue.take)))
    stage.run(program, partial(queue.give_back, item))
    assert stage.run(program, queue.take).text == "next"
    assert int(stage.call("GET", "q/first")) > 2000


# -- counters and settings -------------------------------------------------------------------------


def test_a_counter_starts_again_after_its_window(stage: RecipeSimulation) -> None:
    """A key with another value is reported."""
    program = stage.program()
    counter = AsyncCounter(program, key="n", window_seconds=2)
    assert [stage.run(program, partial(counter.add, 2)) for _ in range(2)] == [2, 4]
    stage.wait(2.2)

    assert stage.run(program, counter.read) == 0
    stage.call("SET", "n", "many")
    with pytest.raises(CommandError, match="not an integer"):
        stage.run(program, counter.add)


def test_a_configuration_reports_each_change_once(stage: RecipeSimulation) -> None:
    """What it read at first is no change, and neither is another key."""
    program, changes = stage.program(), list[object]()
    stage.call("MSET", "c/a", "1", "c/b", "1")
    config = AsyncConfiguration(
        program, prefix="c/", on_change=lambda *change: changes.append(change)
    )
    stage.run(program, config.__aenter__)

    for command in (("SET", "c/a", "2"), ("SET", "other", "2"), ("DEL", "c/b"), ("FLUSHDB",)):
        stage.call(*command)
    stage.call("SET", "c/d", "3")
    stage.wait(0.1)

    assert changes == [("a", "2"), ("b", None), ("a", None), ("d", "3")]
    assert dict(config) == {"d": "3"}


@pytest.mark.parametrize(
    "method_of",
    [
        lambda session: AsyncCounter(session, key="n").read,
        lambda session: AsyncElection(session, key="e").leader,
        lambda session: AsyncElection(session, key="e").candidates,
        lambda session: AsyncParty(session, key="p").members,
        lambda session: AsyncParty(session, key="p").join,
        lambda session: AsyncQueue(session, key="q").length,
        lambda session: partial(AsyncQueue(session, key="q").put, "work"),
        lambda session: AsyncLock(session, key="k").holder,
        lambda session: partial(session.hold, "k"),
        lambda session: AsyncConfiguration(session, prefix="c/").__aenter__,
    ],
)
def test_without_a_majority_calls_raise(
    stage: RecipeSimulation, method_of: Callable[[AsyncSession], Any]
) -> None:
    """The call raises."""
    program = stage.program()

    with stage.outage(), pytest.raises(ClientError):
        stage.run(program, method_of(AsyncSession(program)))


def test_releases_during_an_outage_take_effect_afterwards(stage: RecipeSimulation) -> None:
    """No call fails but a queue's ``done``, and all take effect long before the lease ends."""
    program = stage.program()
    run, session = partial(stage.run, program), AsyncSession(program, lease_seconds=600)
    election, party = AsyncElection(session, key="e"), AsyncParty(session, key="p")
    reader, permits = AsyncReadLock(session, key="r"), AsyncSemaphore(session, key="s", permits=1)
    queue = AsyncQueue(session, key="q")
    for take in (election.campaign, party.join, reader.acquire, permits.acquire):
        assert run(take)
    _, finished, _, returned = (run(method) for method in (partial(queue.put, "a"), queue.take) * 2)

    with stage.outage():
        for release in (election.resign, party.leave, reader.release, permits.release):
            run(release)
        run(partial(queue.give_back, returned))
        with pytest.raises(ClientError):
            run(partial(queue.done, finished))
    stage.wait(10)

    assert stage.call("KEYS", "[^q]*") == ()
    assert (run(queue.length), run(queue.take).number) == (1, returned.number)


@pytest.mark.slow
@pytest.mark.parametrize(
    "key, method_of",
    [
        ("k", lambda session: AsyncLock(session, key="k").acquire),
        ("k#token", lambda session: AsyncLock(session, key="k").acquire),
        ("k", lambda session: AsyncReadLock(session, key="k").acquire),
        ("e/leader", lambda session: AsyncElection(session, key="e").campaign),
        ("s/0", lambda session: AsyncSemaphore(session, key="s", permits=1).acquire),
    ],
)
def test_a_collection_at_a_recipes_key_raises_wrongtype(
    stage: RecipeSimulation, key: str, method_of: Callable[[AsyncSession], Any]
) -> None:
    """MGET shows its key as missing, but no attempt to take that key can succeed."""
    program = stage.program()
    stage.call("SADD", key, "x")

    stage.start(program, method_of(AsyncSession(program)))
    with pytest.raises(CommandError, match="WRONGTYPE"):
        stage.wait(1)

    assert stage.call("SMEMBERS", key) == ("x",)
