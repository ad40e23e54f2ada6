"""Tests of ``ReplicatedValue``, a server embedded in an asyncio or Twisted application."""

import asyncio
import doctest
import json
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, WAIT_SECONDS_MAX
from twisted.logger import ILogObserver, LogEvent, globalLogPublisher

from multipaxos import (
    Change,
    CommandError,
    RefusedError,
    ReplicatedValue,
    UnknownOutcomeError,
    connect_async,
)
from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import Config
from multipaxos.embedding import NotRunningError, replicated_value
from multipaxos.instruments.cli.server_harness import loopback_servers, write_config
from multipaxos.recipes import AsyncLock
from multipaxos.runtime.node import change_log
from multipaxos.runtime.node.health.measurements import Health
from multipaxos.runtime.ports import NotStartedError, StorageError
from multipaxos.runtime.server import Server
from multipaxos.thresholds import SUBMIT_BATCH_MAX

TOO_LARGE = "x" * (16 * 2**20 + 1)

pytestmark = pytest.mark.live


def make_config(uids: str = "ABC") -> Config:
    """Return a cluster configuration with free ports and short timeouts."""
    settings = Settings(**SHORT_TIMEOUT_SETTINGS)  # type: ignore[arg-type]
    return Config(cluster="embedded", servers=loopback_servers(tuple(uids)), settings=settings)


def make_servers(directory: Path, uids: str = "ABC", **options: Any) -> list[ReplicatedValue]:
    """Return the servers of a cluster; nothing runs yet."""
    options = {"master": True, "timeout_seconds": WAIT_SECONDS_MAX, **options}
    cluster_config = make_config(uids)
    return [ReplicatedValue(uid, cluster_config, directory=directory, **options) for uid in uids]


@asynccontextmanager
async def running_servers(*stores: ReplicatedValue) -> AsyncIterator[None]:
    try:
        for store in stores:
            await store.start()
        yield
    finally:
        for store in stores:
            await store.stop()


async def poll_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, "waited in vain"
        await asyncio.sleep(0.01)


def run_async(main: Awaitable[None]) -> None:
    async def run_it() -> None:
        await main

    asyncio.run(run_it())


def test_three_servers_in_one_program_agree(tmp_path: Path) -> None:
    async def main() -> None:
        a, b, c = stores = make_servers(tmp_path)
        async with running_servers(*stores):
            assert await a.set("", "hello")
            assert await b.get() == "hello"
            assert await c.compare_and_set("", "hello", "bye")
            assert not await a.compare_and_set("", "hello", "again")
            assert (await a.stale_get()).server == "A"
            results = await asyncio.gather(*(v.set("", str(n)) for n in range(20) for v in stores))
            assert results == [True] * 60
        assert not a.is_running

    run_async(main())


def test_servers_in_a_program_may_have_other_strategies(tmp_path: Path) -> None:
    """The strategy ``Favourite`` makes C the leader."""

    async def main() -> None:
        strategy_options: dict[str, Any] = {
            "extra": ["tests.strategies.own:Favourite"],
            "without": ["replay"],  # Catching up from recent links.
        }
        a, b, c = stores = make_servers(tmp_path, master=False, **strategy_options)
        async with running_servers(*stores):
            assert await a.set("", "hello")
            assert b.server is not None
            assert b.server.replica.leader() == "C"
            assert "replay" not in b.options.strategies
            assert await c.get() == "hello"

    run_async(main())


def test_requests_of_one_event_loop_iteration_are_batched_into_one_link(tmp_path: Path) -> None:
    async def main() -> None:
        (store,) = make_servers(tmp_path, "A")
        async with running_servers(store):
            await store.set("", "alone")
            await asyncio.gather(*(store.set("", str(n)) for n in range(SUBMIT_BATCH_MAX + 9)))
            assert store.server is not None
            links = json.loads(store.server.history(100))
        counts = [len(link["holds"]["updates"]) for link in links if "updates" in link["holds"]]
        assert counts == [1, SUBMIT_BATCH_MAX, 9]
        written_values = [
            update["command"][-1] for link in links for update in link["holds"].get("updates", ())
        ]
        assert written_values == ["alone", *map(str, range(SUBMIT_BATCH_MAX + 9))]

    run_async(main())


def test_a_callback_may_submit_again_at_once(tmp_path: Path) -> None:
    """Twisted runs callbacks synchronously with the reply, which may precede a save."""

    async def main() -> None:
        halted: list[str] = []
        stores = make_servers(tmp_path, on_halt=halted.append)
        async with running_servers(*stores):
            await stores[0].set("", "first")
            answers = 0

            def submit(server: Server, caller: int, number: int) -> None:
                def submit_next(outcome: Outcome) -> None:
                    nonlocal answers
                    assert isinstance(outcome, Chosen), outcome
                    answers += 1
                    if number < 10:
                        submit(server, caller, number + 1)

                request_id = RequestID(f"caller-{server.uid}-{caller}", number)
                server.requests.submit(request_id, ("SET", "", str(number)), submit_next)

            for store in stores:
                assert store.server is not None
                for caller in range(2 * SUBMIT_BATCH_MAX):
                    submit(store.server, caller, 1)
            target_count = 0

            def has_reached_target() -> bool:
                return bool(halted) or answers >= target_count

            # Wait in steps, because on a busy machine the total may exceed one timeout.
            while target_count < 10 * 6 * SUBMIT_BATCH_MAX and not halted:
                target_count += 6 * SUBMIT_BATCH_MAX
                await poll_until(has_reached_target)
            assert halted == []

    run_async(main())


def test_without_on_change_a_large_flush_computes_no_per_key_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a million keys, computing the changes would stall the server for seconds."""
    monkeypatch.setattr(change_log, "CHANGES_MAX", 2)
    calls: list[object] = []

    def changes_of(commands: object, *_: object) -> tuple[()]:
        calls.append(commands)
        return ()

    async def main() -> None:
        a, *_ = stores = make_servers(tmp_path, state="dictionary")
        async with running_servers(*stores):
            await a.set_many(dict.fromkeys("abc", "1"))
            await poll_until(
                lambda: all(
                    store.server and store.server.replica.snapshot.value for store in stores
                )
            )
            monkeypatch.setattr(change_log, "changes_of", changes_of)
            await a.call("FLUSHDB")
            assert await a.size() == 0
            assert calls == []

    asyncio.run(main())


def test_a_program_gets_each_change_once_and_in_order(tmp_path: Path) -> None:
    async def main() -> None:
        seen: list[Change] = []

        def listen(change: Change) -> None:
            # A server that joins late catches up, and reports the gap as a `missed` change.
            if not change.missed:
                seen.append(change)

        a, b, c = stores = make_servers(tmp_path, state="dictionary", on_change=listen)
        async with running_servers(*stores):
            for store in stores:
                await store.get("k")
            await a.set("k", "0")
            # Each server reports a change when it learns it, and B may learn last.
            await poll_until(lambda: len(seen) == 3)
            watch = b.watch("k")
            for number in range(1, 11):
                await c.increment("k")
                await a.set("other", str(number))
            watched = [(await watch.__anext__()).value for _ in range(10)]
            await watch.close()
            await poll_until(lambda: len(seen) == 3 * 21)

        assert watched == [str(number) for number in range(1, 11)]
        assert [change async for change in watch] == []
        positions = [(change.link, change.index) for change in seen]
        assert {positions.count(position) for position in positions} == {3}

    run_async(main())


def test_a_listener_that_fails_stops_nothing(tmp_path: Path) -> None:
    logged: list[LogEvent] = []
    observer = cast("ILogObserver", logged.append)

    async def main() -> None:
        seen: list[str] = []

        def listen(change: Change) -> None:
            seen.append(change.value)
            if change.value == "1":
                raise LookupError("the listener fails")

        (store,) = make_servers(tmp_path, "A", on_change=listen)
        async with running_servers(store):
            for number in range(4):
                await store.set("", str(number))
            await poll_until(lambda: len(seen) == 4)
        assert seen == ["0", "1", "2", "3"]

    globalLogPublisher.addObserver(observer)
    try:
        run_async(main())
    finally:
        globalLogPublisher.removeObserver(observer)

    assert [str(event["log_failure"].value) for event in logged if "log_failure" in event] == [
        "the listener fails"
    ]


def test_clients_from_outside_are_served_too(tmp_path: Path) -> None:
    async def main() -> None:
        stores = make_servers(tmp_path)
        address = str(stores[1].options.config.server("B").client)
        async with running_servers(*stores):
            await stores[0].set("", "hello")
            async with connect_async(address, timeout_seconds=WAIT_SECONDS_MAX) as client:
                assert await client.get() == "hello"
                await client.set("", "from outside")
            assert await stores[2].get() == "from outside"

    run_async(main())


def test_a_program_may_hold_a_lock(tmp_path: Path) -> None:
    async def main() -> None:
        stores = make_servers(tmp_path, state="dictionary")
        async with running_servers(*stores):
            async with AsyncLock(stores[0], key="lock") as first:
                assert not await AsyncLock(stores[1], key="lock").acquire(timeout_seconds=0)
            async with AsyncLock(stores[1], key="lock") as token:
                assert token > first

    run_async(main())


def test_without_a_majority_the_outcome_is_unknown(tmp_path: Path) -> None:
    async def main() -> None:
        a, b, c = stores = make_servers(tmp_path, timeout_seconds=WAIT_SECONDS_MAX)
        async with running_servers(*stores):
            await a.set("", "x")
            await b.stop()
            await c.stop()
            a.timeout_seconds = 0.3
            with pytest.raises(UnknownOutcomeError, match=r"no answer within 0\.3 seconds"):
                await a.set("", "y")
            a.timeout_seconds = WAIT_SECONDS_MAX
            waiting = asyncio.ensure_future(a.set("", "z"))
            await asyncio.sleep(0)
            await a.stop()
            with pytest.raises(UnknownOutcomeError, match="the server stopped before the answer"):
                await waiting
            with pytest.raises(NotRunningError, match="server A is not running: it was stopped"):
                await a.get()
            for store in stores:
                await store.start()
            assert await a.get() in ("x", "y", "z")

    run_async(main())


def test_a_disk_that_fails_stops_the_server_and_tells_the_program(tmp_path: Path) -> None:
    async def main() -> None:
        halt_reasons: list[str] = []
        (store,) = make_servers(tmp_path, "A", on_halt=halt_reasons.append)
        async with running_servers(store):
            await store.set("", "x")
            assert store.server is not None
            storage: Any = store.server.driver.storage

            def fail(_: object) -> None:
                raise StorageError("the disk is full")

            storage.save = fail
            watch = store.watch("k")
            with pytest.raises(UnknownOutcomeError, match="the disk is full"):
                await store.set("", "y")
            await poll_until(lambda: halt_reasons == ["the disk is full"])
            with pytest.raises(NotRunningError, match="the disk is full"):
                await store.set("", "z")
            assert [change async for change in watch] == []

    run_async(main())


def test_a_client_whose_session_was_evicted_can_keep_writing(tmp_path: Path) -> None:
    small_config = make_config("A")
    small_config = replace(
        small_config, settings=replace(small_config.settings, sessions_max=3, queue_max=2)
    )
    address = str(small_config.server("A").client)

    async def main() -> None:
        embedded = ReplicatedValue(
            "A", small_config, directory=tmp_path, timeout_seconds=WAIT_SECONDS_MAX
        )
        async with running_servers(embedded), connect_async(address) as store:
            for number in range(10):
                assert await store.set("", f"mine {number}")
                # Concurrent writes use separate sessions, which evict the client's session.
                await asyncio.gather(*(embedded.set("", "theirs") for _ in range(6)))

            assert embedded.server is not None
            has_evicted_sessions = embedded.server.replica.snapshot.forgotten_before > 0
            assert has_evicted_sessions

    run_async(main())


def test_an_unstorable_value_is_refused_before_it_is_proposed(tmp_path: Path) -> None:
    """Such a value would stop the server at its next save."""

    async def main() -> None:
        (store,) = make_servers(tmp_path, "A")
        async with running_servers(store):
            for text, reason in (("\ud800", "lone surrogates"), (TOO_LARGE, "too large")):
                with pytest.raises(RefusedError, match=reason):
                    await store.set("", text)
            with pytest.raises(CommandError, match="there is no command"):
                await store.call()
            with pytest.raises(CommandError, match="unknown command"):
                await store.call("SING")
            assert await store.get() is None

    run_async(main())


# Twisted leaves the socket that it could not bind to the garbage collector.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_failed_start_gets_a_clear_error(tmp_path: Path) -> None:
    async def main() -> None:
        cluster_config = make_config("A")
        first = ReplicatedValue("A", cluster_config, directory=tmp_path / "1")
        second = ReplicatedValue("A", cluster_config, directory=tmp_path / "2")
        async with running_servers(first):
            with pytest.raises(NotStartedError, match="cannot listen on"):
                await second.start()
            assert not second.is_running
            with pytest.raises(NotStartedError, match="is already running in this program"):
                await first.start()
        untraced = ReplicatedValue("A", cluster_config, directory=tmp_path / "1", trace=tmp_path)
        with pytest.raises(NotStartedError, match="cannot write the trace to"):
            await untraced.start()
        unknown_machine = ReplicatedValue(
            "A", cluster_config, directory=tmp_path / "1", state="list"
        )
        with pytest.raises(NotStartedError, match="there is no state machine 'list'"):
            await unknown_machine.start()
        unknown_strategy = ReplicatedValue(
            "A", cluster_config, directory=tmp_path / "1", extra=["luck"]
        )
        with pytest.raises(NotStartedError, match="there is no strategy 'luck'"):
            await unknown_strategy.start()
        await first.start()
        await first.stop()

    run_async(main())


TWISTED_PROGRAM = """
import sys
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from multipaxos import ReplicatedDict, ReplicatedValue

async def main(reactor):
    changes = []
    of_the_program = reactor.callLater(1000, print)
    a, b, c = (
        ReplicatedValue(
            uid, sys.argv[1], directory=sys.argv[2], on_change=changes.append, timeout_seconds=60
        )
        for uid in "ABC"
    )
    for value in (a, b, c):
        await value.start()
    watch = b.watch()
    await a.set("", "hello")
    print(await b.get(), (await watch.__anext__()).value, await c.compare_and_set("", "hello", "b"))
    counts = ReplicatedDict(a, "dict/", type=int)
    add = a.atomic(lambda: counts.update(n=counts.get("n", 0) + 1))
    for call in [Deferred.fromCoroutine(add()) for _ in range(5)]:
        await call
    assert await a.atomic(counts.copy)() == {"n": 5}
    for value in (a, b, c):
        await value.stop()
    of_the_program.cancel()

react(lambda reactor: Deferred.fromCoroutine(main(reactor)))
"""


def test_embedded_servers_run_under_twisted(tmp_path: Path) -> None:
    path = tmp_path / "cluster.toml"
    write_config(path, make_config(), SHORT_TIMEOUT_SETTINGS)

    result = subprocess.run(
        [sys.executable, "-c", TWISTED_PROGRAM, str(path), str(tmp_path / "state")],
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )

    assert (result.stdout, result.stderr) == ("hello hello True\n", "")


def test_the_docstring_example_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_config(tmp_path / "cluster.toml", make_config("A"), SHORT_TIMEOUT_SETTINGS)

    failed, tried = doctest.testmod(replicated_value, extraglobs={"asyncio": asyncio})

    assert (failed, tried) == (0, 2)


def test_invalid_arguments_are_refused_at_once(tmp_path: Path) -> None:
    async def main() -> None:
        (store,) = make_servers(tmp_path, "A", state="dictionary")
        async with running_servers(store):
            with pytest.raises(TypeError, match="consists of strings"):
                await store.set("k", None)  # type: ignore[arg-type]
            with pytest.raises(RefusedError, match="too large"):
                await store.set_many({"k": "v", "l": TOO_LARGE})
            await store.set("k", "v")
            assert store.is_running

    run_async(main())


def test_a_bug_stops_the_server_and_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        halt_reasons: list[str] = []
        (store,) = make_servers(tmp_path, "A", on_halt=halt_reasons.append)
        async with running_servers(store):
            assert store.server is not None
            monkeypatch.setattr(store.server.driver.replica, "take_outbox", lambda: 1 / 0)
            with pytest.raises(UnknownOutcomeError, match="there is a bug in the program"):
                await store.set("", "x")
            await poll_until(lambda: bool(halt_reasons))
            with pytest.raises(NotRunningError, match="there is a bug in the program"):
                await store.get()

    run_async(main())


def test_a_program_is_warned_where_others_cannot_reach_its_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = "multipaxos.embedding.replicated_value"
    monkeypatch.setattr(f"{module}.why_unreachable", lambda _, uid: f"{uid} is 127.0.1.1 here")

    async def main() -> None:
        (store,) = make_servers(tmp_path, "A")
        with pytest.warns(UserWarning, match="^server A: A is 127.0.1.1 here$"):
            await store.start()
        await store.stop()

    run_async(main())


def test_closing_a_watch_wakes_its_waiter(tmp_path: Path) -> None:
    async def main() -> None:
        (store,) = make_servers(tmp_path, "A")
        async with running_servers(store):
            watch = store.watch()
            waiting = asyncio.ensure_future(anext(watch, None))
            await asyncio.sleep(0)
            await watch.close()
            assert await asyncio.wait_for(waiting, WAIT_SECONDS_MAX) is None

    run_async(main())


def test_loops_that_are_closed_leave_no_descriptors(tmp_path: Path) -> None:
    async def main() -> None:
        (store,) = make_servers(tmp_path, "A")
        async with running_servers(store):
            await store.set("", "x")

    run_async(main())
    before = len(list(Path("/proc/self/fd").iterdir()))
    for _ in range(3):
        run_async(main())

    assert len(list(Path("/proc/self/fd").iterdir())) <= before


CLOCK_SET_BACK_PROGRAM = """
import asyncio, sys, time
true_time, back = time.time, [0]
time.time = lambda: true_time() - back[0]
from twisted.internet import defer, task
from multipaxos import ReplicatedValue

async def main(_=None):
    options = dict(directory=sys.argv[2], master=True, without="hand-over", timeout_seconds=100)
    values = {uid: ReplicatedValue(uid, sys.argv[1], **options) for uid in "ABC"}
    for value in values.values():
        await value.start()
    while values["A"].server.replica.master is None:
        await values["A"].set("", "before")
    back[0] = 86400
    await values.pop(values["A"].server.replica.master).stop()
    for value in values.values():
        print(await value.set("", "after"))
    for value in values.values():
        await value.stop()

if sys.argv[3] == "asyncio":
    asyncio.run(main())
else:
    task.react(lambda reactor: defer.Deferred.fromCoroutine(main()))
"""


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("loop", ["asyncio", "twisted"])
def test_a_new_master_is_elected_after_the_time_of_day_was_set_back(
    tmp_path: Path, loop: str
) -> None:
    """Twisted's own timers would wait a day."""
    path = tmp_path / "cluster.toml"
    write_config(path, make_config(), SHORT_TIMEOUT_SETTINGS)

    command = [
        sys.executable,
        "-c",
        CLOCK_SET_BACK_PROGRAM,
        str(path),
        str(tmp_path / "state"),
        loop,
    ]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)

    assert result.stdout == "True\nTrue\n", result.stderr


def test_a_bug_outside_the_protocol_stops_the_server_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The bug is in the periodic health check, where no request would notice it."""

    async def main() -> None:
        halt_reasons: list[str] = []
        (store,) = make_servers(tmp_path, "A", on_halt=halt_reasons.append)
        async with running_servers(store):
            monkeypatch.setattr(Health, "poll", lambda _: 1 / 0)
            await poll_until(lambda: bool(halt_reasons))
            assert "there is a bug" in halt_reasons[0]
            assert "ZeroDivisionError" in caplog.text

    run_async(main())


def test_an_embedded_server_logs_operational_events_through_logging(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "multipaxos")

    async def main() -> None:
        async with ReplicatedValue("A", make_config("A"), directory=tmp_path) as store:
            await store.wait_until_ready()

    run_async(main())

    events = {vars(record).get("event") for record in caplog.records}
    # "rules" reports the replicated settings.
    assert events >= {"start", "chain", "membership", "rules", "stop"}


def test_an_embedded_server_warns_that_a_changed_setting_is_ignored(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    first = make_config("A")
    changed = replace(first, settings=replace(first.settings, sessions_max=77))

    async def main() -> None:
        for cluster_config in (first, changed):
            async with ReplicatedValue("A", cluster_config, directory=tmp_path) as store:
                await store.wait_until_ready()

    run_async(main())

    assert "settings.sessions_max is 77" in caplog.text
