"""Tests of the recipes: sessions, elections, semaphores and the like."""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

import pytest
from tests.recipes.simulation import RecipeSimulation

from multipaxos.client import ClientError, CommandError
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
    LockLostError,
)
from multipaxos.recipes.leasing.session_leases import UNATTACHED_MAX

# -- sessions --------------------------------------------------------------------------------------


def session_holding_keys(
    simulation: RecipeSimulation, count: int, *, lease_seconds: float = 4, **options: Any
) -> AsyncSession:
    """Return the session of a new program that holds *count* keys, and has renewed them."""
    session = AsyncSession(simulation.program(), lease_seconds=lease_seconds, **options)
    session.start()
    holds = [partial(session.hold, f"key/{number}") for number in range(count)]
    assert all(
        map(simulation.wait_for_result, [simulation.start(session.store, hold) for hold in holds])
    )
    simulation.wait(0.375 * lease_seconds)
    return session


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 30, 300])
def test_a_renewal_is_one_small_request_however_much_is_held(
    simulation: RecipeSimulation, count: int
) -> None:
    session = session_holding_keys(simulation, count)
    before = len(simulation.cluster.calls)

    simulation.wait(5)
    simulation.run(session.store, session.renew)

    requests = [call.command for call in simulation.cluster.calls.values()][before:]
    assert len(requests) in {7, 8}
    assert max(request.count("PEXPIRE") for request in requests) <= UNATTACHED_MAX + 1
    simulation.cluster.crash("A")
    simulation.cluster.restart("A")
    session.store.die()
    simulation.wait(3.8)
    assert len(simulation.call("KEYS", "key/*")) == count
    simulation.wait(2)
    assert simulation.call("DBSIZE") == 0


def test_a_large_session_detects_a_deleted_key_and_releases_the_rest_on_close(
    simulation: RecipeSimulation,
) -> None:
    lost: list[str] = []
    session = session_holding_keys(simulation, 30, on_lost=lost.append)

    simulation.call("DEL", "key/17")
    simulation.wait(3.2)

    assert lost == ["key/17"]
    assert simulation.run(session.store, partial(session.release, "key/3"))
    assert len(simulation.call("KEYS", "key/*")) == 28
    simulation.run(session.store, session.close)
    assert simulation.call("DBSIZE") == 0


@pytest.mark.parametrize("fault", ["flush", "cut-off"])
def test_a_large_session_reports_all_losses_before_its_keys_expire(
    simulation: RecipeSimulation, fault: str
) -> None:
    lost: list[str] = []
    session = session_holding_keys(simulation, 30, on_lost=lost.append)

    if fault == "flush":
        simulation.call("FLUSHDB")
    else:
        session.store.cut_off_until = simulation.now + 4
    assert simulation.cluster.run_until(lambda: bool(lost), limit_seconds=3)

    assert len(set(lost)) == len(lost) == len(simulation.call("KEYS", "key/*")) == 30
    simulation.wait(4.2)
    assert simulation.call("DBSIZE") == 0
    assert simulation.run(session.store, partial(session.hold, "key/0"))


def test_a_large_session_loses_its_keys_in_a_restore(simulation: RecipeSimulation) -> None:
    """Otherwise the session would keep alive a restored key that it released after the backup."""
    lost: list[str] = []
    session = session_holding_keys(simulation, 30, on_lost=lost.append, lease_seconds=12)
    backup = simulation.cluster.servers["A"].disk.state
    assert backup is not None
    simulation.run(session.store, partial(session.release, "key/3"))

    for uid in "ABC":
        simulation.cluster.servers[uid].is_enabled = uid == "A"
        simulation.cluster.crash(uid)
        simulation.cluster.wipe(uid)
    simulation.cluster.addresses.configure("A", ["A"])
    simulation.cluster.restore("A", backup)
    simulation.cluster.restart("A")
    simulation.wait(18)

    assert len(lost) == 29
    assert simulation.call("DBSIZE") == 0


def test_a_member_can_rejoin_as_soon_as_it_detects_flushdb(simulation: RecipeSimulation) -> None:
    lost: list[str] = []
    party = AsyncParty(simulation.program(), key="p", name="ann", on_lost=lost.append)
    simulation.run(party.store, party.join)

    simulation.call("FLUSHDB")

    assert simulation.cluster.run_until(lambda: bool(lost), limit_seconds=3)
    assert simulation.run(party.store, party.join)


def test_a_session_reports_only_the_key_that_it_lost(simulation: RecipeSimulation) -> None:
    program = simulation.program()
    lost = list[str]()
    session = AsyncSession(program, lease_seconds=2, on_lost=lost.append)
    session.start()
    for key in "abc":
        simulation.run(program, partial(session.hold, key))

    simulation.call("SET", "b", "taken")
    simulation.wait(5)

    assert (lost, list(map(session.holds, "abc"))) == (["b"], [True, False, True])
    assert not simulation.run(program, partial(session.hold, "b"))
    assert simulation.run(program, partial(session.release, "a"))
    simulation.run(program, session.close)
    assert simulation.call("MGET", *"abc") == (None, "taken", None)
    assert simulation.call("TTL", "b") == -1


def test_a_failing_callback_is_logged(
    simulation: RecipeSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    program = simulation.program()
    session = AsyncSession(program, lease_seconds=2, on_lost=int)
    session.start()
    for key in "ab":
        simulation.run(program, partial(session.hold, key))

    simulation.call("DEL", "a")
    simulation.wait(5)

    assert "a callback raised an exception" in caplog.text
    assert session.holds("b")


# -- elections -------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_session", [False, True])
def test_campaigning_again_renews_the_leaders_full_lease(
    simulation: RecipeSimulation, has_session: bool
) -> None:

    def candidate(name: str) -> AsyncElection:
        options: Any = {"name": name, "lease_seconds": 4}
        if has_session:
            return AsyncElection(AsyncSession(simulation.program(), **options), key="cron")
        return AsyncElection(simulation.program(), key="cron", **options)

    ann = candidate("ann")
    bob = candidate("bob")

    async def poll_twice() -> int | None:
        term = await ann.campaign(timeout_seconds=1, auto_renew=False)
        await ann.store.sleep(3)
        assert await ann.campaign(timeout_seconds=1, auto_renew=False) == term == ann.term
        return term

    leader = simulation.start(ann.store, poll_twice)
    simulation.wait(0.5)
    successor = simulation.start(bob.store, bob.campaign)
    simulation.wait(6)

    assert simulation.run(ann.store, ann.leader) == "ann"
    assert simulation.run(ann.store, ann.candidates) == ["ann", "bob"]
    assert simulation.wait_for_result(successor) > leader.result
    assert simulation.run(ann.store, ann.candidates) == ["bob"]


def test_terms_continue_above_stored_ones_and_resigning_leaves_only_the_term(
    simulation: RecipeSimulation,
) -> None:
    """An older library continues counting from the stored term."""
    simulation.call("SET", "cron/term", "5000")
    program = simulation.program()
    election = AsyncElection(program, key="cron", name="ann", lease_seconds=2)

    async def lead() -> int:
        async with election as term:
            await program.sleep(5)
            assert (election.term, await election.candidates()) == (term, ["ann"])
        assert (election.term, await election.leader()) == (None, None)
        return term

    assert simulation.run(program, lead) == 5001
    assert simulation.call("KEYS", "*") == ("cron/term",)
    assert simulation.call("GET", "cron/term") == "5001"


# -- groups ----------------------------------------------------------------------------------------


def test_a_semaphore_admits_two_at_a_time_in_order(simulation: RecipeSimulation) -> None:
    program = simulation.program()
    started_at = simulation.now
    semaphore = AsyncSemaphore(program, key="room", permits=2, lease_seconds=1)

    async def use_permit(number: int) -> int:
        await program.sleep(number / 20)
        async with semaphore:
            entered = round(simulation.now - started_at)
            await program.sleep(2)
        return entered

    calls = [simulation.start(program, partial(use_permit, number)) for number in range(5)]

    assert list(map(simulation.wait_for_result, calls)) == [0, 0, 2, 2, 4]
    assert not simulation.run(program, semaphore.release)


def test_a_caller_takes_several_permits_and_gives_back_the_newest(
    simulation: RecipeSimulation,
) -> None:
    semaphore = AsyncSemaphore(simulation.program(), key="room", permits=2)
    run = partial(simulation.run, semaphore.store)
    acquire = partial(semaphore.acquire, timeout_seconds=0)
    assert run(acquire)
    (newest_key,) = {"room/0", "room/1"}.difference(simulation.call("KEYS", "*"))
    assert [run(acquire), run(acquire)] == [True, False]

    simulation.call("DEL", newest_key)

    with pytest.raises(LockLostError, match="the permit was lost"):
        run(semaphore.release)
    assert [run(semaphore.release) for _ in "ab"] == [True, False]


def test_a_party_lists_its_members_until_they_leave_or_die(simulation: RecipeSimulation) -> None:
    names = ("ann", "ann", "", "")
    parties = [AsyncParty(simulation.program(), key="p", name=n, lease_seconds=2) for n in names]
    assert [simulation.run(party.store, party.join) for party in parties] == [
        True,
        False,
        True,
        True,
    ]
    members = partial(simulation.run, parties[0].store, parties[0].members)
    assert len(members()) == 3

    parties[2].store.die()
    assert simulation.run(parties[3].store, parties[3].leave)
    simulation.wait(5)

    assert members() == ["ann"]


def test_a_barrier_opens_for_three_that_wait_at_once(simulation: RecipeSimulation) -> None:
    """A caller that has given up does not count, but tasks that share the barrier object do."""
    program = simulation.program()
    barrier = AsyncBarrier(program, key="start", parties=3, open_seconds=inf, lease_seconds=2)
    assert not simulation.run(program, partial(barrier.wait, timeout_seconds=1))
    early = [simulation.start(program, barrier.wait) for _ in range(2)]
    simulation.wait(4.5)
    assert [call.result for call in early] == [None, None]

    assert simulation.run(program, barrier.wait)
    simulation.wait(0.2)

    assert [call.result for call in early] == [True, True]
    assert simulation.call("KEYS", "*") == ("start",)
    simulation.wait(3)
    assert simulation.run(program, partial(barrier.wait, timeout_seconds=0))
    simulation.call("DEL", "start")
    assert simulation.run(program, partial(barrier.wait, timeout_seconds=0)) is False


def test_a_barrier_that_is_already_open_raises(simulation: RecipeSimulation) -> None:
    program = simulation.program()
    barrier = AsyncBarrier(program, key="step", parties=2)

    async def meet_twice() -> None:
        assert await barrier.wait()
        with pytest.raises(RuntimeError, match=r"already open.* open_seconds=inf"):
            await barrier.wait()

    for call in [simulation.start(program, meet_twice) for _ in range(2)]:
        simulation.wait_for_result(call)

    with pytest.raises(RuntimeError, match="already open"):
        simulation.run(program, AsyncBarrier(program, key="step", parties=2).wait)


def test_a_caller_passes_a_barrier_that_opened_between_its_polls(
    simulation: RecipeSimulation,
) -> None:
    program = simulation.program()
    barrier = AsyncBarrier(program, key="step", parties=2)

    async def poll() -> list[bool | None]:
        first = await barrier.wait(timeout_seconds=0.5)
        await program.execute("SET", "step", "open")
        return [first, await barrier.wait(timeout_seconds=0.5)]

    assert simulation.run(program, poll) == [False, True]


# -- counters and settings -------------------------------------------------------------------------


def test_a_counter_starts_again_after_its_window(simulation: RecipeSimulation) -> None:
    program = simulation.program()
    counter = AsyncCounter(program, key="n", window_seconds=2)
    assert [simulation.run(program, partial(counter.add, 2)) for _ in range(2)] == [2, 4]
    simulation.wait(2.2)

    assert simulation.run(program, counter.read) == 0
    simulation.call("SET", "n", "many")
    with pytest.raises(CommandError, match="not an integer"):
        simulation.run(program, counter.add)


def test_a_configuration_reports_each_change_once(simulation: RecipeSimulation) -> None:
    program = simulation.program()
    changes = list[object]()
    simulation.call("MSET", "c/a", "1", "c/b", "1")
    config = AsyncConfiguration(
        program, prefix="c/", json=False, on_change=lambda *change: changes.append(change)
    )
    simulation.run(program, config.__aenter__)

    for command in (("SET", "c/a", "2"), ("SET", "other", "2"), ("DEL", "c/b"), ("FLUSHDB",)):
        simulation.call(*command)
    simulation.call("SET", "c/d", "3")
    simulation.wait(0.1)

    assert changes == [("a", "2"), ("b", None), ("a", None), ("d", "3")]
    assert dict(config) == {"d": "3"}


@pytest.mark.parametrize(
    "get_method",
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
        lambda session: AsyncConfiguration(session, prefix="c/", json=False).__aenter__,
    ],
)
def test_without_a_majority_calls_raise(
    simulation: RecipeSimulation, get_method: Callable[[AsyncSession], Any]
) -> None:
    program = simulation.program()

    with simulation.outage(), pytest.raises(ClientError):
        simulation.run(program, get_method(AsyncSession(program)))


def test_releases_during_an_outage_take_effect_afterwards(simulation: RecipeSimulation) -> None:
    program = simulation.program()
    run = partial(simulation.run, program)
    session = AsyncSession(program, lease_seconds=600)
    election = AsyncElection(session, key="e")
    party = AsyncParty(session, key="p")
    reader = AsyncReadLock(session, key="r")
    permits = AsyncSemaphore(session, key="s", permits=1)
    queue = AsyncQueue(session, key="q")
    for take in (election.campaign, party.join, reader.acquire, permits.acquire):
        assert run(take)
    _, finished, _, returned = (run(method) for method in (partial(queue.put, "a"), queue.take) * 2)

    with simulation.outage():
        for release in (election.resign, party.leave, reader.release, permits.release):
            run(release)
        run(partial(queue.give_back, returned))
        with pytest.raises(ClientError):
            run(partial(queue.done, finished))
    simulation.wait(10)

    assert simulation.call("KEYS", "[^q]*") == ()
    assert (run(queue.length), run(queue.take).number) == (1, returned.number)


@pytest.mark.slow
@pytest.mark.parametrize(
    "key, get_method",
    [
        ("k", lambda session: AsyncLock(session, key="k").acquire),
        ("k#token", lambda session: AsyncLock(session, key="k").acquire),
        ("k", lambda session: AsyncReadLock(session, key="k").acquire),
        ("e/leader", lambda session: AsyncElection(session, key="e").campaign),
        ("s/0", lambda session: AsyncSemaphore(session, key="s", permits=1).acquire),
    ],
)
def test_a_collection_at_a_recipes_key_raises_wrongtype(
    simulation: RecipeSimulation, key: str, get_method: Callable[[AsyncSession], Any]
) -> None:
    """MGET reports such a key as missing, but no attempt to acquire it can succeed."""
    program = simulation.program()
    simulation.call("SADD", key, "x")

    simulation.start(program, get_method(AsyncSession(program)))
    with pytest.raises(CommandError, match="WRONGTYPE"):
        simulation.wait(1)

    assert simulation.call("SMEMBERS", key) == ("x",)
